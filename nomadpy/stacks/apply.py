"""Apply and remove stacks. All possible validation happens before the first write."""

from __future__ import annotations

import dataclasses
import shlex
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.volumes import finish_creation, wait_until_offered
from nomadpy.importers.jobs.csi_volumes import MAX_MEMBERS, NeededVolume
from nomadpy.importers.jobs.stack import JOB_FILE_KEY, STACK_KEY, JobText, Stack
from nomadpy.importers.jobs.tasks import Variables
from nomadpy.importers.jobs.volumes import VolumeSet
from nomadpy.importers.model import Rule
from nomadpy.models.nodes.host_volume import index_of
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.cluster import check_nodes
from nomadpy.stacks.release_files import release_variables
from nomadpy.stacks.requests import create_namespace, find, host_volumes, job_versions

Row = dict[str, Any]
Report = Callable[[str], None]
"""Receives a line for each completed step."""
Preview = Callable[[list[tuple[JobText, Row]]], None]
"""Receives each job with its plan, which may be empty, after all checks and before the first change."""


def listed_jobs(client: Client, namespace: str = "") -> list[Row]:
    """Return the jobs in a namespace, including their metadata."""
    query = {"meta": True, **({"namespace": namespace} if namespace else {})}
    return client.get("/v1/jobs", query, doing="listing jobs") or []


def stack_name(job: Row) -> str:
    """Return a job's stack name, or ""."""
    return str((job.get("Meta") or {}).get(STACK_KEY, ""))


def supply_command(variables: Variables) -> str:
    """Return the command that stores the secrets the files reference but do not define."""
    scope = (
        ""
        if variables.namespace == "default"
        else f"-namespace={shlex.quote(variables.namespace)} "
    )
    items = " ".join(f"{key}=@FILE" for key in sorted(variables.supplied))
    return f"nomadpy var set {scope}{variables.supplied_path} {items}"


class Applied(NamedTuple):
    """Each job with the response to its registration, and the IDs of unpruned jobs that the files no longer define."""

    registered: list[tuple[JobText, Row]]
    obsolete: list[str]


def apply_stack(
    client: Client,
    stack: Stack,
    *,
    prune: bool,
    report: Report,
    preview: Preview | None = None,
    before_register: Callable[[], None] | None = None,
    keep: Collection[str] = (),
    namespace: str = "",
) -> Applied:
    """Create or update a stack. Raises CliError.

    before_register: runs once the volumes exist. keep: the IDs of jobs that `stack` omits but that are not obsolete.
    namespace: where to prune if `stack` has no jobs.
    """
    namespaces = sorted({job.namespace for job in stack.jobs} or {namespace} - {""})
    new = [
        candidate
        for candidate in namespaces
        if find(client, f"/v1/namespace/{escaped(candidate)}", candidate) is None
    ]
    present = [job for name in namespaces if name not in new for job in listed_jobs(client, name)]
    remaining = [
        job for job in _left_over(stack, present) if (job.get("ParentID") or job["ID"]) not in keep
    ]
    pruned = remaining if prune else []
    _check_secrets(client, stack, new)
    check_nodes(client, stack, report)
    plans = [
        (job, {} if job.namespace in new else _plan(client, job, pruned)) for job in stack.jobs
    ]
    if preview is not None:
        preview(plans)
    try:
        _prepare(client, stack, new, report)
        if before_register is not None:
            before_register()
        remove(client, pruned, report)
        registered = [(job, _register(client, job, report)) for job in stack.jobs]
    except CliError as error:
        raise CliError(
            f"{error}\nOnly the steps above were completed. Run the same command again to finish."
        ) from error
    return Applied(
        registered, [job["ID"] for job in remaining if not prune and not job.get("ParentID")]
    )


def remove(client: Client, jobs: list[Row], report: Report) -> None:
    """Purge jobs and their imported secrets. Remove parents first so that they launch no more children."""
    for stub in sorted(jobs, key=lambda job: bool(job.get("ParentID"))):
        path, scope = f"/v1/job/{escaped(stub['ID'])}", {"namespace": stub["Namespace"]}
        imported = not stub.get("ParentID") and JOB_FILE_KEY not in (stub.get("Meta") or {})
        variables = _imported_variables(client, stub) if imported else []
        if variables and not stub.get("Stop"):
            client.delete(path, scope, doing="stopping job")
        denial = None
        try:
            for variable in variables:
                client.delete(f"/v1/var/{variable}", scope, doing="removing secrets")
        except ApiError as error:
            if error.code != 403:
                raise
            denial = error
        # Last, because a rerun finds the secrets through the job.
        client.delete(path, {**scope, "purge": True}, doing="removing job")
        if denial:
            raise denial
        report(f'Removed job "{one_line(stub["ID"])}"')


def add_instance_volumes(
    client: Client, job: Row, group_name: str, count: int, report: Report
) -> None:
    """Create the per-instance volumes that an imported job needs to run `count` instances. Raises CliError."""
    if not stack_name(job) or JOB_FILE_KEY in job["Meta"]:
        return
    for group in (group for group in job["TaskGroups"] if group["Name"] == group_name):
        requests = [
            request
            for request in (group.get("Volumes") or {}).values()
            if request["Type"] == "host"
        ]
        per_alloc = [request["Source"] for request in requests if request["PerAlloc"]]
        if not per_alloc or count > min(
            MAX_MEMBERS, (group.get("Scaling") or {}).get("Max") or count
        ):
            return
        existing = {volume["Name"] for volume in host_volumes(client, job["Namespace"])}
        shared = existing & {request["Source"] for request in requests}
        rules = frozenset(
            Rule(rule["LTarget"][2:-1], rule["Operand"], rule["RTarget"])
            for rule in group.get("Constraints") or ()
            if rule["LTarget"].startswith("${") and "distinct" not in rule["Operand"]
        ) | {Rule(f"attr.driver.{task['Driver']}", "is_set") for task in group["Tasks"]}
        # A gap is a lost volume, which must not silently become an empty one.
        indexes = [index_of(name) for name in existing if name.partition("[")[0] in per_alloc]
        first_new = max(indexes, default=-1) + 1
        for index in range(first_new, count):
            names = frozenset({*shared, *(f"{name}[{index}]" for name in per_alloc)})
            _create_volumes(client, VolumeSet(job["Namespace"], names, rules, False), report)


def _imported_variables(client: Client, stub: Row) -> list[str]:
    versions = job_versions(client, stub["Namespace"], stub["ID"])
    paths = {
        variable["Path"] for job in versions[:1] for variable in release_variables(client, job)
    }
    for group in (group for job in versions for group in job["TaskGroups"]):
        path = Variables(stub["Namespace"], stub["ID"], group["Name"]).imported_path
        if path in str(group["Tasks"]):
            paths.add(path)
    return sorted(paths)


def _left_over(stack: Stack, present: list[Row]) -> list[Row]:
    """Return the stack's jobs that are no longer in the files. Raises CliError if a job name is taken outside the stack."""
    desired = {(job.namespace, job.id) for job in stack.jobs}
    for job in present:
        if (
            (job["Namespace"], job["ID"]) in desired
            and stack_name(job) != stack.name
            and not job["Stop"]
        ):
            owner = f'stack "{stack_name(job)}"' if stack_name(job) else "no stack"
            raise CliError(
                f'No changes were made: job "{job["ID"]}" already exists and belongs to {owner}, not to '
                f'"{stack.name}". Stop it, or use a different name or namespace.'
            )
    stack_jobs = [job for job in present if stack_name(job) == stack.name]
    return [
        job
        for job in stack_jobs
        if (job["Namespace"], job.get("ParentID") or job["ID"]) not in desired
    ]


def _check_secrets(client: Client, stack: Stack, new_namespaces: list[str]) -> None:
    commands = []
    for variable in (variable for variable in stack.variables if variable.supplied):
        stored = find(client, f"/v1/var/{variable.supplied_path}", variable.namespace)
        if stored is None or not variable.supplied <= set(stored["Items"]):
            if variable.namespace in new_namespaces:
                commands.append(f"nomadpy namespace apply {shlex.quote(variable.namespace)}")
            missing = dataclasses.replace(
                variable, supplied=variable.supplied - set((stored or {}).get("Items", ()))
            )
            commands.append(supply_command(missing))
    if commands:
        head = (
            "No changes were made: the files reference secrets that they do not define. "
            "Store the secrets, then try again:"
        )
        raise CliError("\n  ".join([head, *dict.fromkeys(commands)]))


def _plan(client: Client, job: JobText, pruned: list[Row]) -> Row:
    try:
        plan: Row = client.put(
            f"/v1/job/{escaped(job.id)}/plan",
            {"Job": job.job, "Diff": True},
            {"namespace": job.namespace},
            doing=f'checking job "{job.id}"',
        )
    except ApiError as error:
        # A renamed service requests the same port as the job that is about to be removed.
        if not any(f'of job "{stub["ID"]}"' in error.body for stub in pruned):
            raise CliError(f"{error}\nNo changes were made.") from error
        return {}
    return plan


def _prepare(client: Client, stack: Stack, new_namespaces: list[str], report: Report) -> None:
    for name in new_namespaces:
        if create_namespace(client, name):
            report(f'Created namespace "{name}"')
    for volume_set in stack.volumes:
        _create_volumes(client, volume_set, report)
    for needed in stack.csi_volumes:
        _create_csi_volume(client, needed, report)
    for variable in stack.variables:
        if variable.imported:
            client.put(
                f"/v1/var/{variable.imported_path}",
                {"Items": variable.imported},
                {"namespace": variable.namespace},
                doing="storing secrets",
            )
            report(f'Stored variable "{variable.imported_path}"')


def _create_volumes(client: Client, volume_set: VolumeSet, report: Report) -> None:
    scope = {"namespace": volume_set.namespace}
    listed = client.get("/v1/volumes", {**scope, "type": "host"}, doing="listing volumes") or []
    present = [
        (volume["Name"], volume["NodeID"])
        for volume in listed
        if volume["Name"] in volume_set.names
    ]
    if volume_set.everywhere:
        nodes = [
            stub["ID"]
            for stub in client.get("/v1/nodes", doing="listing nodes")
            if stub["Status"] == "ready"
        ]
    else:
        nodes = [present[0][1] if present else ""]
    for volume in listed:
        if volume["Name"] in volume_set.names and volume["NodeID"] in nodes:
            finish_creation(client, volume)
    for node in nodes:
        # A second volume with the same name would let a task start without its data.
        existing = {
            name
            for name, volume_node in present
            if volume_node == node or not volume_set.everywhere
        }
        for name in sorted(volume_set.names - existing):
            location = (
                {"NodeID": node} if node else {"NodePool": _pool_of(client, volume_set.namespace)}
            )
            body = {"Volume": {**volume_set.request(name), **location}}
            created = client.put(
                "/v1/volume/host/create", body, scope, doing=f'creating volume "{name}"'
            )
            node = created["Volume"]["NodeID"]
            wait_until_offered(client, created["Volume"])
            report(f'Created volume "{name}" on node {node[:8]}')


def _create_csi_volume(client: Client, needed: NeededVolume, report: Report) -> None:
    path = f"/v1/volume/csi/{escaped(needed.id)}"
    if find(client, path, needed.namespace) is None:
        client.put(
            path if needed.volume.external_id else f"{path}/create",
            {"Volumes": [needed.request()]},
            {"namespace": needed.namespace},
            doing=f'creating volume "{needed.id}"',
        )
        report(f'Created CSI volume "{needed.id}"')


def _pool_of(client: Client, namespace: str) -> str:
    """Return the node pool for imported jobs, which do not specify one."""
    namespace_row = find(client, f"/v1/namespace/{escaped(namespace)}", namespace) or {}
    return str((namespace_row.get("NodePoolConfiguration") or {}).get("Default") or "default")


def _register(client: Client, job: JobText, report: Report) -> Row:
    generated = {"Source": job.text, "Format": "hcl2"} if job.text else None
    body = {"Job": job.job, "Submission": job.submission or generated}
    response = client.put(
        "/v1/jobs", body, {"namespace": job.namespace}, doing=f'registering job "{job.id}"'
    )
    report(f'Registered job "{job.id}"')
    return dict(response)


def deployment_after(client: Client, job: JobText, response: Row) -> str:
    """Return the deployment that a job with dependencies gained after its first evaluation, which only waits, or ""."""
    if any(group.get("DependsOn") for group in job.job["TaskGroups"]):
        latest = find(client, f"/v1/job/{job.id}/deployment", job.namespace)
        if latest and latest["CreateIndex"] > response["EvalCreateIndex"]:
            return str(latest["ID"])
    return ""
