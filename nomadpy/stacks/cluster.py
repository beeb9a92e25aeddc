"""Check a stack against the cluster's nodes, and read what an import needs to know about the cluster."""

import json
import shlex
from collections.abc import Callable, Collection

from nomadpy.api_client.client import Client, Read, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.routes.grants import visible_grants
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.routes.nodes import node_attributes
from nomadpy.api_client.views import view, views
from nomadpy.importers.docker import MAX_KILL_TIMEOUT_S
from nomadpy.importers.jobs.stack import JOB_FILE_KEY, Stack
from nomadpy.importers.target import NEWER_OPTIONS, Cluster
from nomadpy.jobspec.docker_needs import (
    ALLOW_LISTS,
    ALLOWED_PATHS,
    CAPS,
    PRIVILEGED,
    VOLUMES,
    Need,
    explain_grants,
    needs_of,
)
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.models.access.grant import (
    GRANTS_ATTRIBUTE,
    access_error,
    granted_to,
)
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.preview import is_preview
from nomadpy.models.network.overlay import NO_TUNNEL, NOT_JOINED
from nomadpy.models.nodes.node import (
    DOCKER_OPTIONS_ATTRIBUTE,
    KILL_TIMEOUT_ATTRIBUTE,
    DriverInfo,
    NodeListStub,
)
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.requests import Row

_REJOIN_WAIT_S = 30


def has_network(client: Client) -> bool | None:
    """Return whether new allocations can join the cluster network, or None if the token cannot tell. Raises CliError."""
    for _ in poll(_REJOIN_WAIT_S):
        status = readable(client, "/v1/network/status")
        if status is None:
            return None
        if _is_usable(status):
            return True
        # A restarted node is ready before it reports its tunnels. Deploying then would drop a stack's isolation.
        if not any(
            node.get("Subnet") and node.get("Problem") == NOT_JOINED
            for node in status["Nodes"] or ()
        ):
            return False
    return True


def _is_usable(status: Row) -> bool:
    backends = [node["Backend"] for node in status["Nodes"] or () if node["Status"] != "retired"]
    # Nodes keep their tunnels after `network disable`, for the allocations that still use them.
    return bool(status["Config"]["Enabled"]) and any(
        backend and (backend != NO_TUNNEL or len(backends) == 1) for backend in backends
    )


def describe(client: Client, namespace: str, report: Callable[[str], None]) -> Cluster:
    """Return the cluster's abilities. What the token cannot read counts as absent. Raises CliError."""
    network = has_network(client)
    if not network:
        cause = (
            "The cluster network is disabled or has no nodes (see `nomadpy network enable`)"
            if network is not None
            else "This token cannot read the cluster network's status"
        )
        report(
            f"{cause}, so services connect through upstreams: only on known TCP ports, "
            "and without network isolation. 127.0.0.11 does not resolve their names, and ping may fail."
        )
    path = f"/v1/namespace/{escaped(namespace)}"
    reads = [Read("/v1/nodes", {"resources": True}), Read("/v1/grants", {"namespace": namespace})]
    with client.read_ahead([Read(path), *reads]):
        namespace_row = readable(client, path)
        nodes = docker_nodes(client) or []
        grants = tuple(visible_grants(client, namespace))
    sizes = [node.node_resources.memory.memory_mb for node in nodes if node.node_resources]
    drivers = [_docker(node).attributes or {} for node in nodes]
    paths = frozenset(
        path for row in drivers for path in row.get(ALLOWED_PATHS, "").split(",") if path
    )
    offered = [row.get(DOCKER_OPTIONS_ATTRIBUTE, "").split(",") for row in drivers]
    missing = frozenset(name for name in NEWER_OPTIONS for row in offered if name not in row)
    # Quotas do not count borrowed memory, and teams cannot borrow.
    if (
        namespace_row is None
        or namespace_row.get("Quota")
        or namespace_row.get("Team")
        or not sizes
    ):
        return Cluster(bool(network), allowed_paths=paths, grants=grants, missing_options=missing)
    former_mb = 1 << max(0, min(sizes).bit_length() - 2)
    return Cluster(bool(network), half_of(min(sizes)), paths, former_mb, grants, missing)


def half_of(memory_mb: int) -> int:
    """Return about half of a node's memory, in steps, so that small differences between nodes do not change the jobs.

    A host reports less than its nominal size, which is a power of two or halfway between two.
    """
    nominal_mb = memory_mb * 6 // 5
    step = max(0, nominal_mb.bit_length() - 2)
    return (nominal_mb >> step << step) * 15 // 32


def may_mount(client: Client, namespace: str, volumes: Collection[str]) -> bool:
    """Whether the token may mount these host volumes.

    Only a registration checks that, so this submits a job without tasks, which the servers always reject.
    """
    requests = {name: {"Name": name, "Type": "host", "Source": name} for name in sorted(volumes)}
    groups = [{"Name": "probe", "Volumes": requests}]
    job = {"ID": "nomadpy-probe", "Namespace": namespace, "TaskGroups": groups}
    try:
        client.put("/v1/jobs", {"Job": job}, {"namespace": namespace})
    except ApiError as error:
        return error.code != 403
    return True


def node_architecture(client: Client) -> str:
    """Return the CPU architecture of a node that runs Docker, or amd64 if the token cannot tell."""
    nodes = docker_nodes(client)
    return (node_attributes(client, nodes[0].id) if nodes else {}).get("cpu.arch", "amd64")


def warn_of_short_grace(client: Client, stack: Stack) -> None:
    """Warn if a node would kill an imported job's task before its grace period ends. Raises CliError."""
    graces = {
        job.id: max((task.kill_timeout for _, task in job_tasks(job.job)), default=0) / 1e9
        for job in stack.jobs
        if JOB_FILE_KEY not in (job.job.get("Meta") or {})
    }
    if max(graces.values(), default=0) <= MAX_KILL_TIMEOUT_S:
        return
    for stub in docker_nodes(client) or ():
        limit_s = float(node_attributes(client, stub.id).get(KILL_TIMEOUT_ATTRIBUTE, "inf"))
        if jobs := [job for job, grace_s in graces.items() if grace_s > limit_s]:
            client.warn(
                one_line(
                    f'Node "{stub.name}" may kill {", ".join(jobs)} after {limit_s:g}s, before the grace period '
                    f"ends. Raise its client.max_kill_timeout."
                )
            )
            return


def check_nodes(client: Client, stack: Stack, report: Callable[[str], object]) -> None:
    """Raise CliError, with the grants or settings that would help, if no node allows what a group's containers need."""
    by_namespace: dict[str, list[tuple[str, list[Need]]]] = {}
    for job in stack.jobs:
        for needs in filter(None, map(_needs, view(Job, job.job).task_groups or ())):
            by_namespace.setdefault(job.namespace, []).append((job.id, needs))
    if not by_namespace:
        return
    if (stubs := docker_nodes(client)) is None:
        report("This token cannot list nodes, so their Docker settings were not checked.")
        return
    nodes = [_docker(node).attributes or {} for node in stubs]
    for namespace, groups in by_namespace.items():
        granted = granted_to(stack.name, visible_grants(client, namespace))
        wanted = [
            (job, [Need(n.what, GRANTS_ATTRIBUTE) if n.access in granted else n for n in needs])
            for job, needs in groups
        ]
        if _missing(wanted, nodes):
            advice = _grant_advice(client, namespace, stack.name, wanted, nodes)
            advice += [
                one_line(
                    f"The stack's grant {need.access}:ro is read-only. To use it instead, add :ro to the mount."
                )
                for _, need in _missing(wanted, nodes)
                if advice and f"{need.access}:ro" in granted
            ]
            raise CliError(unmet(wanted, nodes, advice))


def _grant_advice(
    client: Client,
    namespace: str,
    stack: str,
    wanted: list[tuple[str, list[Need]]],
    nodes: list[dict[str, str]],
) -> list[str]:
    """Return how to get the missing grants, or nothing if only a node's settings can help."""
    if is_preview(stack):
        return ["A preview gets no grants. Remove these options in an override file for previews."]
    if (readable(client, f"/v1/namespace/{escaped(namespace)}") or {}).get("Team"):
        return ["A team namespace gets no grants. Remove these options, or use another namespace."]
    rejected = [group for group in wanted if _missing([group], nodes)]
    willing = [node for node in nodes if node.get(GRANTS_ATTRIBUTE) == "true"]
    if not willing and any(n.attribute == GRANTS_ATTRIBUTE for _, n in _missing(wanted, nodes)):
        return [
            "The stack has grants, but every node is too old for them or sets allow_grants = false."
        ]
    accesses = sorted({need.access for _, need in _missing(rejected, willing)})
    if not accesses or any(map(access_error, accesses)):
        return []
    return [
        "To allow it for this stack only, run this with a management token, and deploy again:",
        f"  nomadpy stack grant {shlex.join([f'-namespace={namespace}', stack, *accesses])}",
        *explain_grants(namespace, accesses),
    ]


def _missing(
    wanted: list[tuple[str, list[Need]]], nodes: list[dict[str, str]]
) -> list[tuple[str, Need]]:
    """Return what each job lacks on the node that suits it best."""
    missing: list[tuple[str, Need]] = []
    for job, needs in wanted:
        unmet = ([need for need in needs if not need.is_met(node)] for node in nodes)
        missing += [(job, need) for need in min(unmet, key=len, default=[])]
    return missing


def unmet(
    wanted: list[tuple[str, list[Need]]], nodes: list[dict[str, str]], advice: Collection[str] = ()
) -> str:
    """Return the error for the jobs whose needs no node meets, or "". nodes: their Docker attributes. advice: replaces the settings to add."""
    if not (missing := _missing(wanted, nodes)):
        return ""
    jobs: dict[str, dict[str, None]] = {}
    for job, need in missing:
        jobs.setdefault(need.what, {})[job] = None
    # The settings are for the node that needs the fewest, and cover everything that these jobs lack there.
    rejected = {job for job, _ in missing}
    needs = [need for job, listed in wanted if job in rejected for need in listed]
    closest = max(nodes, key=lambda node: sum(need.is_met(node) for need in needs))
    settings = _settings([need for need in needs if not need.is_met(closest)], closest)
    advice = advice or [
        "To allow it for every job on a node, add this to the client's configuration and restart it:",
        '  plugin "docker" {',
        "    config {",
        *(f"      {line}" for line in settings),
        "    }",
        "  }",
    ]
    return "\n".join(
        [
            "No changes were made, because no node allows the following:",
            *(
                one_line(f"  {', '.join(names)}: {requirement}")
                for requirement, names in jobs.items()
            ),
            *advice,
        ]
    )


def _settings(needs: list[Need], node: dict[str, str]) -> list[str]:
    def extended(attribute: str, values: list[str]) -> str:
        allowed = {*node.get(attribute, "").split(","), *values} - {""}
        return f"{attribute.rpartition('.')[2]} = {json.dumps(sorted(allowed))}"

    is_privileged = any(need.attribute == PRIVILEGED for need in needs)
    settings = ["allow_privileged = true"] if is_privileged else []
    for attribute in (CAPS, *ALLOW_LISTS):
        values = [need.value for need in needs if need.attribute == attribute]
        if values:
            settings.append(extended(attribute, values))
    if paths := [need.path for need in needs if need.attribute == VOLUMES]:
        # System paths are often symlinks, which `allowed_paths` does not follow.
        needs_all = any(
            not path or why_not_data(path, "") or set(path) & set(",*$") for path in paths
        )
        setting = "enabled = true" if needs_all else extended(ALLOWED_PATHS, paths)
        settings += ["volumes {", f"  {setting}", "}"]
    return settings


def _needs(group: TaskGroup) -> list[Need]:
    tasks = (task for task in group.tasks or () if task.driver == "docker")
    return [need for task in tasks for need in needs_of(task.config or {})]


def docker_nodes(client: Client) -> list[NodeListStub] | None:
    """Return the ready nodes that run Docker, or None if the token cannot list them."""
    nodes = readable(client, "/v1/nodes", resources=True)
    if nodes is None:
        return None
    ready = (node for node in views(NodeListStub, nodes) if node.status == "ready")
    return [node for node in ready if _docker(node).healthy]


def may_run_docker(client: Client) -> bool:
    """Return False only if no node has Docker at all, whether it is ready or not."""
    nodes = readable(client, "/v1/nodes", resources=True)
    return nodes is None or any(
        "docker" in (node.drivers or {}) for node in views(NodeListStub, nodes)
    )


def _docker(node: NodeListStub) -> DriverInfo:
    return (node.drivers or {}).get("docker") or DriverInfo()
