"""Check the network that each task really gets against the job's network policy and its namespace's rules."""

import shlex
from collections.abc import Iterator

from msgspec.structs import replace

from nomadpy.feature_state.network.node_subnets import isolates_namespaces
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.jobs.job import Job, TaskGroup, proxied_services_of
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.jobs.task import Task
from nomadpy.models.network.service_tags import private_labels
from nomadpy.state.reads import Reads
from nomadpy.state.tables.service_blocks import has_own_network

_CONTAINER_DRIVERS = ("docker", "podman")


def network_escapes(job: Job, namespace: Namespace, *, strict: bool) -> tuple[list[str], list[str]]:
    """Return errors and warnings. strict: the server setting `strict_network_policy`."""
    if job.network_policy is not None:
        rule = "the job's network_policy"
    elif not namespace.allows_host_mode:
        rule = f'the network modes that namespace "{namespace.name}" allows'
    else:
        return [], []
    problems = [f"{cause}, which bypasses {rule}: {fix}" for cause, fix in _escapes(job)]
    return (problems, []) if strict else ([], problems)


def with_own_network(group: TaskGroup) -> TaskGroup:
    """Return the group in `bridge` mode, unless it names a mode or its containers have no network."""
    if not group.networks and all(
        (task.config or {}).get("network_mode") == "none" for task in group.tasks or ()
    ):
        return group
    networks = group.networks or [NetworkResource()]
    return replace(
        group, networks=[replace(network, mode=network.mode or "bridge") for network in networks]
    )


def with_isolated_networks(job: Job, previous: Job | None, reads: Reads) -> Job:
    """Give each group of an isolated namespace its own network.

    A group that already runs in the host's network may depend on that, so it is left for `isolation_errors` to reject.
    """
    if not _is_isolated(reads.namespace(job.namespace), reads):
        return job
    running = () if previous is None or previous.stop else previous.task_groups or ()
    on_host = {group.name for group in running if with_own_network(group) != group}
    groups = [
        group if group.name in on_host else with_own_network(group)
        for group in job.task_groups or ()
    ]
    return replace(job, task_groups=groups)


def isolation_errors(job: Job, namespace: Namespace, reads: Reads) -> list[str]:
    """Return the ways in which a job in an isolated namespace would reach the other namespaces."""
    if not _is_isolated(namespace, reads):
        return []
    return [
        f'{cause}, which bypasses the isolation of namespace "{namespace.name}": {fix}, or ask an operator to run '
        f"`{network_modes_command(job)}`"
        for cause, fix in ways_out(job)
    ]


def ways_out(job: Job) -> Iterator[tuple[str, str]]:
    """Yield the cause and the fix for each task or group that is outside the cluster network."""
    yield from _escapes(job)
    for group in job.task_groups or ():
        for network in group.networks or ():
            if network.mode.startswith("cni/"):
                yield f'group "{group.name}" uses network mode "{network.mode}"', 'use "bridge"'


def network_modes_command(job: Job) -> str:
    """Return the command that lets a job's namespace use the host's network, and the job's CNI networks."""
    modes = [network.mode for group in job.task_groups or () for network in group.networks or ()]
    allowed = dict.fromkeys(filter(None, ("bridge", "none", "host", *modes)))
    return shlex.join(
        ("nomadpy", "namespace", "apply", "-network-modes", ",".join(allowed), job.namespace)
    )


def _is_isolated(namespace: Namespace | None, reads: Reads) -> bool:
    return (
        namespace is not None
        and namespace.isolated() is not namespace
        and isolates_namespaces(reads)
    )


def isolation_warnings(
    job: Job, reads: Reads, *, strict: bool, may_name_jobs: bool = False
) -> Iterator[str]:
    """Yield the paths on which other jobs can reach a job with `isolate`."""
    if job.network_policy is None or not job.network_policy.isolate:
        return
    is_proxied = any(
        service.sidecar or (service.proxy and not service.proxy.publish)
        for service in proxied_services_of(job)
    )
    if not strict and (is_proxied or any(map(private_labels, job.task_groups or ()))):
        yield (
            "network_policy: isolate does not cover this job's mapped ports or the proxy, because "
            "the servers do not set strict_network_policy"
        )
    # Only rules are consulted for other teams, so the warning reveals nothing about their jobs.
    others_allowed = any(
        namespace.allows_host_mode and not _is_isolated(namespace, reads)
        for namespace in reads.namespaces()
        if namespace.name not in (job.namespace, DEFAULT_NAMESPACE)
    )
    neighbors = (
        f'those of job "{other.id}"' if may_name_jobs else "some in this namespace"
        for other in reads.jobs(job.namespace)
        if other.id != job.id and other.status != "dead" and any(_escapes(other))
    )
    if example := next(neighbors, "those that other namespaces may run" if others_allowed else ""):
        yield (
            f"network_policy: isolate cannot block tasks that have no group network, such as {example}. "
            'To rule them out, set disabled_network_modes = ["host"] in each namespace that you do not trust'
        )


def _escapes(job: Job) -> Iterator[tuple[str, str]]:
    """Yield the cause and the fix for each task that may have network access outside a group network."""
    for group in job.task_groups or ():
        for task in group.tasks or ():
            subject = f'task "{task.name}" in group "{group.name}"'
            config = (task.config or {}) if task.driver in _CONTAINER_DRIVERS else {}
            mode = str(config.get("network_mode") or "")
            if any("${" in key for key in config):
                yield (
                    f"{subject} can set network_mode through a variable in a config key",
                    "use literal keys",
                )
            elif mode == "none" or _joins_sibling(mode, task, group):
                continue
            elif mode:
                yield (
                    f'{subject} sets network_mode = "{mode}"',
                    "remove it, so that the task joins the group's network",
                )
            elif not has_own_network(group):
                yield f"{subject} has no group network", 'add network { mode = "bridge" }'


def _joins_sibling(mode: str, task: Task, group: TaskGroup) -> bool:
    return any(
        mode == f"container:{other.name}-${{NOMAD_ALLOC_ID}}"
        or (task.driver == "podman" and mode == f"task:{other.name}")
        for other in group.tasks or ()
    )
