"""Apply and remove stacks. All possible validation happens before the first write."""

import copy
import dataclasses
import shlex
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

import msgspec

from nomadpy.api_client.client import Client, Read, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.progress import ProgressEvent
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.routes.nodes import list_nodes
from nomadpy.api_client.routes.variables import write_items
from nomadpy.api_client.views import view, views
from nomadpy.api_client.volume_replicas import describe_policy, replication_status, set_replication
from nomadpy.api_client.volumes import default_pool, finish_creation, wait_until_offered
from nomadpy.importers.jobs.csi_volumes import MAX_MEMBERS, NeededVolume
from nomadpy.importers.jobs.stack import JOB_FILE_KEY, JobText, Stack
from nomadpy.importers.jobs.tasks import Variables
from nomadpy.importers.jobs.volumes import VolumeSet
from nomadpy.importers.model import Rule
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.jobs.preview import is_preview
from nomadpy.models.nodes.host_volume import HostVolumeStub, index_of
from nomadpy.models.nodes.volume_replica import FAILOVER_COST, ReplicationPolicy
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.models.stacks.variables import inputs_path
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.cluster import check_nodes, warn_of_short_grace
from nomadpy.stacks.jobs import jobs_read, listed_jobs, stack_name, task_names
from nomadpy.stacks.release_files import release_variables
from nomadpy.stacks.releases.secrets import read_secret, secret_items, store_secret
from nomadpy.stacks.reporting.job_warnings import combined_warnings
from nomadpy.stacks.requests import Row, create_namespace, host_volumes, job_versions, tasks_of

PENDING_DIGEST = f"sha256:{'0' * 64}"
"""Stands for the digest of files that a read-only plan has not uploaded."""

Report = Callable[[ProgressEvent], object]
Preview = Callable[[list[tuple[JobText, Row]]], None]
"""Receives each job with its plan, which may be empty, after all checks and before the first change."""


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
    superseded: Collection[str] = ()
    """See `StackPlan`. Detaching these needs no warning."""

    def report_warnings(self, warn: Callable[[str], None]) -> None:
        """Report the servers' warnings, and the jobs that the files no longer define."""
        responses = ((job.id, view(JobRegisterResponse, row)) for job, row in self.registered)
        for text in combined_warnings((job_id, row.warnings) for job_id, row in responses):
            if not any(f'volume "{name}{end}' in text for name in self.superseded for end in '"/'):
                warn(text)
        for job_id in self.obsolete:
            warn(obsolete_note(job_id))


def obsolete_note(job_id: str) -> str:
    """Describe a job that keeps running although its stack's files have dropped it."""
    return one_line(f'Job "{job_id}" is no longer defined in the files. Use -prune to remove it.')


class CheckedStack(NamedTuple):
    """A stack that the servers would accept. plans: each job with theirs, which may be empty."""

    stack: Stack
    plans: list[tuple[JobText, Row]]
    new_namespaces: Sequence[str] = ()
    pruned: Sequence[JobListStub] = ()
    obsolete: Sequence[str] = ()


def check_stack(
    client: Client,
    stack: Stack,
    report: Report,
    *,
    prune: bool,
    keep: Collection[str],
    namespace: str,
) -> CheckedStack:
    """Validate a stack, and change nothing. Raises CliError.

    keep: the IDs of jobs that `stack` omits but that are not obsolete. namespace: where to prune if it has no jobs.
    """
    names = sorted({job.namespace for job in stack.jobs} or {namespace} - {""})
    reads = [Read(f"/v1/namespace/{escaped(name)}", {"namespace": name}) for name in names]
    reads += [jobs_read(name, job_filters.in_stack(stack.name)) for name in names]
    with client.read_ahead([*reads, *map(_plan_request, stack.jobs)]):
        new = [
            name for name in names if find(client, f"/v1/namespace/{escaped(name)}", name) is None
        ]
        present = [
            job for name in names if name not in new for job in _related_jobs(client, stack, name)
        ]
        left_over = _left_over(stack, views(JobListStub, present))
        remaining = [job for job in left_over if (job.parent_id or job.id) not in keep]
        pruned = remaining if prune else []
        check_secrets(client, stack)
        check_nodes(client, stack, lambda text: report(ProgressEvent(text)))
        warn_of_short_grace(client, stack)
        plans = [
            (job, {} if job.namespace in new else _plan(client, job, pruned)) for job in stack.jobs
        ]
    obsolete = [job.id for job in remaining if not prune and not job.parent_id]
    return CheckedStack(stack, plans, new, pruned, obsolete)


def write_stack(
    client: Client,
    checked: CheckedStack,
    report: Report,
    before_register: Callable[[], None] | None,
    register: Callable[[], list[tuple[JobText, Row]]] | None = None,
) -> Applied:
    """Create or update a stack. Raises CliError.

    before_register: runs once the volumes exist. register: submits the jobs, instead of registering them one by one.
    """
    try:
        _prepare(client, checked.stack, checked.new_namespaces, report)
        if before_register is not None:
            before_register()
        remove(client, checked.pruned, report)
        if register is None:
            registered = [(job, register_job(client, job, report)) for job in checked.stack.jobs]
        else:
            registered = register()
    except CliError as error:
        raise CliError(
            f"{error}\nOnly the steps above were completed. Run the same command again to finish."
        ) from error
    return Applied(registered, list(checked.obsolete))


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
    """Check and write a stack that may span namespaces, without recording a release. Raises CliError."""
    checked = check_stack(client, stack, report, prune=prune, keep=keep, namespace=namespace)
    if preview is not None:
        preview(checked.plans)
    return write_stack(client, checked, report, before_register)


def remove(client: Client, jobs: Sequence[JobListStub | Row], report: Report) -> None:
    """Purge jobs and their imported secrets. Remove parents first so that they launch no more children."""
    for stub in sorted(views(JobListStub, jobs), key=lambda job: bool(job.parent_id)):
        path, scope = f"/v1/job/{escaped(stub.id)}", {"namespace": stub.namespace}
        imported = not stub.parent_id and JOB_FILE_KEY not in (stub.meta or {})
        variables = _imported_variables(client, stub) if imported else []
        if variables and not stub.stop:
            client.delete(path, scope, doing="stopping job")
        denial = None
        try:
            for variable in variables:
                write_items(client, variable, {}, stub.namespace)
        except ApiError as error:
            if error.code != 403:
                raise
            denial = error
        # Last, because a rerun finds the secrets through the job.
        client.delete(path, {**scope, "purge": True}, doing="removing job")
        if denial:
            raise denial
        report(ProgressEvent(f'Removed job "{one_line(stub.id)}"', "job", stub.id))


def add_instance_volumes(
    client: Client, job: Job | Row, group_name: str, count: int, report: Report
) -> None:
    """Create the per-instance volumes that an imported job needs to run `count` instances. Raises CliError."""
    job = view(Job, job)
    if not stack_name(job) or JOB_FILE_KEY in (job.meta or {}):
        return
    for group in (group for group in job.task_groups or () if group.name == group_name):
        requests = [request for request in (group.volumes or {}).values() if request.type == "host"]
        per_alloc = [request.source for request in requests if request.per_alloc]
        if not per_alloc or count > ((group.scaling and group.scaling.max) or count):
            return
        if count > MAX_MEMBERS:
            raise CliError(
                f"Cannot create the volumes of {count} instances. Scale to at most {MAX_MEMBERS}."
            )
        existing = {volume["Name"] for volume in host_volumes(client, job.namespace)}
        shared = existing & {request.source for request in requests}
        rules = frozenset(
            Rule(rule.l_target[2:-1], rule.operand, rule.r_target)
            for rule in group.constraints or ()
            if rule.l_target.startswith("${") and "distinct" not in rule.operand
        ) | {Rule(f"attr.driver.{task.driver}", "is_set") for task in group.tasks or ()}
        # A gap is a lost volume, which must not silently become an empty one.
        indexes = [index_of(name) for name in existing if name.partition("[")[0] in per_alloc]
        first_new = max(indexes, default=-1) + 1
        for index in range(first_new, count):
            names = frozenset({*shared, *(f"{name}[{index}]" for name in per_alloc)})
            _create_volumes(
                client,
                VolumeSet(
                    job.namespace, names, rules, False, is_disposable=is_preview(stack_name(job))
                ),
                report,
            )


def _imported_variables(client: Client, stub: JobListStub) -> list[str]:
    versions = views(Job, job_versions(client, stub.namespace, stub.id))
    paths = {
        variable["Path"] for job in versions[:1] for variable in release_variables(client, job)
    }
    for group in (group for job in versions for group in job.task_groups or ()):
        path = Variables(stub.namespace, stub.id, group.name).imported_path
        if path in msgspec.json.encode(group.tasks).decode():
            paths.add(path)
    if read_secret(client, inputs_path(stub.id), stub.namespace, optional=True):
        paths.add(inputs_path(stub.id))
    return sorted(paths)


def _related_jobs(client: Client, stack: Stack, namespace: str) -> list[Row]:
    """Return a stack's jobs in a namespace, and the other jobs that may have an ID which it wants."""
    members = listed_jobs(client, namespace, job_filters.in_stack(stack.name))
    known = {member["ID"] for member in members}
    # If a job has exactly this ID, it is the first with the prefix.
    reads = [
        Read("/v1/jobs", {"namespace": namespace, "meta": True, "prefix": job.id, "per_page": 1})
        for job in stack.jobs
        if job.namespace == namespace and job.id not in known
    ]
    with client.read_ahead(reads):
        pages = [client.get(read.path, read.query, doing="listing jobs") or () for read in reads]
    return members + [job for page in pages for job in page if job["ID"] not in known]


def _left_over(stack: Stack, present: list[JobListStub]) -> list[JobListStub]:
    """Return the stack's jobs that are no longer in the files. Raises CliError if a job name is taken outside the stack."""
    desired = {(job.namespace, job.id) for job in stack.jobs}
    for job in present:
        if (job.namespace, job.id) in desired and stack_name(job) != stack.name and not job.stop:
            owner = f'stack "{stack_name(job)}"' if stack_name(job) else "no stack"
            raise CliError(
                f'No changes were made: job "{job.id}" already exists and belongs to {owner}, not to '
                f'"{stack.name}". Stop it, or use a different name or namespace.'
            )
    stack_jobs = [job for job in present if stack_name(job) == stack.name]
    return [job for job in stack_jobs if (job.namespace, job.parent_id or job.id) not in desired]


def check_secrets(client: Client, stack: Stack) -> None:
    """Raise CliError if the files refer to secrets that they do not define, and that the cluster lacks."""
    commands = []
    for variable in (variable for variable in stack.variables if variable.supplied):
        stored = set(secret_items(client, variable.supplied_path, variable.namespace))
        stored |= _provided_later(stack, variable)
        if not variable.supplied <= stored:
            if (
                find(client, f"/v1/namespace/{escaped(variable.namespace)}", variable.namespace)
                is None
            ):
                commands.append(f"nomadpy namespace apply {shlex.quote(variable.namespace)}")
            missing = dataclasses.replace(variable, supplied=variable.supplied - stored)
            commands.append(supply_command(missing))
    if commands:
        head = (
            "No changes were made: the files reference secrets that they do not define. "
            "Store the secrets, then try again:"
        )
        raise CliError("\n  ".join([head, *dict.fromkeys(commands)]))


def _provided_later(stack: Stack, variable: Variables) -> set[str]:
    """Return the items that will be stored before the jobs start."""
    if (storage := stack.storage) is None:
        return set()
    items = set(storage.pending_items.get(variable.supplied_path, ()))
    if storage.is_live and (database := storage.database):
        jobs = (job for job in stack.jobs if job.id == variable.job)
        if any(task_names(job.job) & database.tasks for job in jobs):
            items.add(database.item)
    return items


def has_pending_uploads(job: Row) -> bool:
    """Whether a job mounts files that are not in the cluster yet."""
    return any(
        PENDING_DIGEST in str((task.get("Config") or {}).get("image_mount"))
        for _, task in tasks_of(job)
    )


def _without_pending_uploads(job: Row) -> Row:
    """The servers do not plan a job whose images they lack."""
    if not has_pending_uploads(job):
        return job
    job = copy.deepcopy(job)
    for config in (task["Config"] for _, task in tasks_of(job)):
        if blocks := [
            row for row in config.pop("image_mount", ()) if PENDING_DIGEST not in row["image"]
        ]:
            config["image_mount"] = blocks
    return job


def _plan_request(job: JobText) -> Read:
    body = {"Job": _without_pending_uploads(job.job), "Diff": True}
    return Read(f"/v1/job/{escaped(job.id)}/plan", {"namespace": job.namespace}, body)


def _plan(client: Client, job: JobText, pruned: list[JobListStub]) -> Row:
    path, query, body = _plan_request(job)
    try:
        plan: Row = client.put(path, body, query, doing=f'checking job "{job.id}"')
    except ApiError as error:
        # A renamed service requests the same port as the job that is about to be removed.
        names_pruned_job = any(f'"{stub.id}"' in error.body for stub in pruned)
        if not (error.has_code("claim-conflict") and names_pruned_job):
            raise CliError(f"{error}\nNo changes were made.") from error
        return {}
    return plan


def _prepare(client: Client, stack: Stack, new_namespaces: Sequence[str], report: Report) -> None:
    for name in new_namespaces:
        if create_namespace(client, name):
            report(ProgressEvent(f'Created namespace "{name}"', "namespace", name))
    for volume_set in stack.volumes:
        _create_volumes(client, volume_set, report)
    for needed in stack.csi_volumes:
        _create_csi_volume(client, needed, report)
    for variable in stack.variables:
        if variable.imported:
            store_secret(client, variable.imported_path, variable.imported, variable.namespace)
            report(
                ProgressEvent(
                    f'Stored variable "{variable.imported_path}"',
                    "variable",
                    variable.imported_path,
                )
            )


def _create_volumes(client: Client, volume_set: VolumeSet, report: Report) -> None:
    scope = {"namespace": volume_set.namespace}
    listed = client.get("/v1/volumes", {**scope, "type": "host"}, doing="listing volumes") or []
    stubs = views(HostVolumeStub, listed)
    present = [(stub.name, stub.node_id) for stub in stubs if stub.name in volume_set.names]
    nodes = [present[0][1] if present else volume_set.node_id]
    if volume_set.everywhere:
        nodes = [stub.id for stub in list_nodes(client) if stub.status == "ready"]
    for stub, volume in zip(stubs, listed, strict=True):
        if stub.name in volume_set.names and stub.node_id in nodes:
            finish_creation(client, volume)
            if policy := volume_set.declared_policy(stub.name):
                _update_replication(client, stub, policy, report)
    for node in nodes:
        # A second volume with the same name would let a task start without its data.
        existing = {
            name
            for name, volume_node in present
            if volume_node == node or not volume_set.everywhere
        }
        for name in sorted(volume_set.names - existing):
            location = (
                {"NodeID": node}
                if node
                else {"NodePool": default_pool(client, volume_set.namespace)}
            )
            body = {"Volume": {**volume_set.request(name), **location}}
            created = client.put(
                "/v1/volume/host/create", body, scope, doing=f'creating volume "{name}"'
            )
            node = created["Volume"]["NodeID"]
            wait_until_offered(client, created["Volume"])
            report(ProgressEvent(f'Created volume "{name}" on node {node[:8]}', "volume", name))
            if volume_set.declared_policy(name) and (warnings := created.get("Warnings")):
                client.warn(f'Warning: volume "{name}": {warnings}')


def _update_replication(
    client: Client, stub: HostVolumeStub, policy: ReplicationPolicy, report: Report
) -> None:
    if replication_status(client, stub).policy != policy:
        set_replication(client, stub, policy)
        report(
            ProgressEvent(f'Volume "{stub.name}" is {describe_policy(policy)}', "volume", stub.name)
        )
        if policy.failover_max_age:
            client.warn(FAILOVER_COST)


def _create_csi_volume(client: Client, needed: NeededVolume, report: Report) -> None:
    path = f"/v1/volume/csi/{escaped(needed.id)}"
    if find(client, path, needed.namespace) is None:
        client.put(
            path if needed.volume.external_id else f"{path}/create",
            {"Volumes": [needed.request()]},
            {"namespace": needed.namespace},
            doing=f'creating volume "{needed.id}"',
        )
        report(ProgressEvent(f'Created CSI volume "{needed.id}"', "volume", needed.id))


def registration(job: JobText) -> Row:
    """Return a job with its source, as the API takes them."""
    generated = {"Source": job.text, "Format": "hcl2"} if job.text else None
    return {"Job": job.job, "Submission": job.submission or generated}


def register_job(client: Client, job: JobText, report: Report) -> Row:
    """Register one job, and return the response. Raises CliError."""
    response = client.put(
        "/v1/jobs",
        registration(job),
        {"namespace": job.namespace},
        doing=f'registering job "{job.id}"',
    )
    report(ProgressEvent(f'Registered job "{job.id}"', "job", job.id))
    return dict(response)


def deployment_after(client: Client, job: JobText, response: Row) -> str:
    """Return the deployment that a job with dependencies gained after its first evaluation, which only waits, or ""."""
    if any(group.depends_on for group in view(Job, job.job).task_groups or ()):
        latest = find(client, f"/v1/job/{job.id}/deployment", job.namespace)
        if latest and latest["CreateIndex"] > response["EvalCreateIndex"]:
            return str(latest["ID"])
    return ""
