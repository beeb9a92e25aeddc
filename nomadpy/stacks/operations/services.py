"""Find a stack's deployed services, and run one-off commands with their settings. All raise CliError."""

import contextlib
from collections.abc import Iterator

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring.task_failure import troubles
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.routes.instances import job_instances
from nomadpy.api_client.routes.jobs import job_document, read_health
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import NO_MANUAL_RUNS_KEY
from nomadpy.importers.model import slug
from nomadpy.jobspec.validation.hazards import has_database_volume
from nomadpy.jobspec.validation.writers import SHARING_HINT
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.jobs.job import Job, JobListStub, TaskGroup
from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY, is_converted
from nomadpy.models.nodes.host_volume import index_of
from nomadpy.models.scheduling.precedence import AWAITS_RUNS
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.jobs import job_tasks, listed_jobs, stack_name
from nomadpy.stacks.one_off import Overrides, Service, exclusive_mounts, one_off_job
from nomadpy.stacks.operations.status import require_jobs
from nomadpy.stacks.releases.monitoring import watch_job
from nomadpy.stacks.requests import Row, tasks_of

_STOP_WAIT_NS = 120_000_000_000
_LIVE = ("pending", "running", "unknown")
_QUIET_NS = 5 * 10**9
_PLACEMENT_NS = 15 * 10**9
_RESULT_NS = 10 * 10**9
_CLEANUP_NS = 30 * 10**9


class NoServiceError(CliError):
    """The stack has no deployed service of that name."""


def list_services(client: Client, stack: str) -> list[Service]:
    """Return every task of a stack's jobs."""
    if client.settings.namespace == "*":
        raise UsageError("Specify a single namespace instead of *")
    stubs = (stub for stub in require_jobs(client, stack) if not stub.parent_id)
    jobs = [job_document(client, stub.id, stub.namespace) for stub in stubs]
    if not any(jobs):
        raise CliError(f'Stack "{stack}" has no services. Deploy it again.')
    return [Service(job, group, task) for job in jobs if job for group, task in tasks_of(job)]


def find_service(client: Client, stack: str, name: str) -> Service:
    """Return the one service that a name matches."""
    matches = matching_services(list_services(client, stack), name)
    matches = [service for service in matches if not service.task["Lifecycle"]] or matches
    if len(matches) > 1:
        raise CliError(
            f'"{name}" matches several tasks. Use one of: {", ".join(map(_path, matches))}'
        )
    return matches[0]


def matching_services(services: list[Service], name: str) -> list[Service]:
    """Match a task name, which is the service's name in Compose, or else a job ID or JOB/GROUP/TASK."""
    matches = [service for service in services if service.task["Name"] in (name, slug(name))] or [
        service for service in services if name in (service.job["ID"], _path(service))
    ]
    if not matches:
        names = sorted({service.task["Name"] for service in services})
        raise NoServiceError(
            f'No service "{name}" is deployed. The services are: {", ".join(names)}.'
        )
    return matches


def _path(service: Service) -> str:
    return f"{service.job['ID']}/{service.group['Name']}/{service.task['Name']}"


def running_instances(client: Client, service: Service, index: int | None = None) -> list[Row]:
    """Return a service's running allocations, by index. Those that are being stopped come last."""
    job, group, task = service
    running = [
        alloc
        for alloc in job_instances(client, job["ID"], job["Namespace"])
        if alloc["TaskGroup"] == group["Name"]
        and alloc["ClientStatus"] in ("pending", "running")
        and (alloc["TaskStates"] or {}).get(task["Name"], {}).get("State") == "running"
        and index in (None, index_of(alloc["Name"]))
    ]
    if not running:
        flags = ["-read-only"] if exclusive_mounts(service) else []
        name = _path(service) if JOB_FILE_KEY in job["Meta"] else task["Name"]
        words = [*flags, stack_name(job), name, "COMMAND"]
        hint = format_command(client.settings, "stack run", words, namespace=job["Namespace"])
        raise CliError(
            f'Service "{name}" has no running instance'
            f"{'' if index is None else f' with index {index}'}. To use a new container, run: {hint}"
        )
    return sorted(
        running,
        key=lambda row: (row["DesiredStatus"] != "run", index_of(row["Name"]), row["CreateIndex"]),
    )


def plan_one_off(
    client: Client, service: Service, overrides: Overrides, *, share_volumes: bool
) -> Row:
    """Return the job for a one-off command, unless it would be a second writer without consent."""
    job, group = view(Job, service.job), view(TaskGroup, service.group)
    if NO_MANUAL_RUNS_KEY in (group.meta or {}):
        raise CliError(
            f'Job "{group.name}" has `triggers.manual: false`. To run it by hand, remove that and deploy it again.'
        )
    listed = find(client, f"/v1/job/{escaped(job.id)}/allocations", job.namespace) or ()
    allocs = [row for row in listed if row["TaskGroup"] == group.name]
    planned = one_off_job(service, overrides, SystemEntropy().uuid()[:8], allocs)
    if not (overrides.read_only or share_volumes) and (mounts := exclusive_mounts(service)):
        _check_no_writer(client, job, group, mounts, views(AllocationListStub, allocs))
    is_exclusive = job.periodic and (job.periodic.prohibit_overlap or job.periodic.max_running == 1)
    if is_exclusive and not overrides.command:
        stubs = views(
            JobListStub, listed_jobs(client, job.namespace, job_filters.children_of(job.id))
        )
        if any(stub.parent_id == job.id and stub.status != "dead" for stub in stubs):
            raise CliError("An earlier run has not finished. To run next to it, specify a command.")
    if others := [task.name for task in group.tasks or () if task.name != service.task["Name"]]:
        client.warn(one_line(f"The other tasks of its group are not started: {', '.join(others)}"))
    return planned


@contextlib.contextmanager
def running_one_off(client: Client, planned: Row) -> Iterator[str]:
    """Start the job, yield the ID of the allocation to attach to, and then remove it."""
    job = view(Job, planned)
    try:
        query = {"namespace": job.namespace}
        client.put("/v1/jobs", {"Job": planned}, query, doing="starting the command")
        yield _wait_until_ready(client, job)
        _wait_for_result(client, job)
    finally:
        client.close()  # An interrupt can leave a response unread.
        _remove(client, job, max(task.kill_timeout for _, task in job_tasks(job)))


def _watch(client: Client, job: Job) -> Iterator[tuple[list[AllocationListStub], int]]:
    """Yield the job's allocations and the elapsed nanoseconds, at least once a second."""
    start_ns = SystemClock.now_ns()
    for allocs in watch_job(client, AllocationListStub, job, "allocations"):
        yield allocs, SystemClock.now_ns() - start_ns


def _check_no_writer(
    client: Client, job: Job, group: TaskGroup, mounts: list[str], allocs: list[AllocationListStub]
) -> None:
    """Two database processes on one data directory corrupt it, and containers defeat their PID locks."""
    job_id, namespace = job.id, job.namespace
    # A crashed service that is not dead will be restarted.
    is_active = job.status != "dead" and group.count > 0
    if not is_active and _are_stopping(allocs):
        client.warn(one_line(f'Waiting for job "{job_id}" to stop'))
        for latest, elapsed_ns in _watch(client, job):
            allocs = [alloc for alloc in latest if alloc.task_group == group.name]
            if not _are_stopping(allocs):
                break
            if elapsed_ns > _STOP_WAIT_NS:
                reason = f'job "{one_line(job_id)}" is still stopping. Retry once it has stopped.'
                raise CliError(f"The command did not run: {reason}")
    if (is_active and job.type == "service") or any(
        alloc.client_status in _LIVE for alloc in allocs
    ):
        writer = job_id
    else:
        listed = views(JobListStub, listed_jobs(client, namespace, job_filters.children_of(job_id)))
        children = (stub for stub in listed if stub.parent_id == job_id)
        writer = next((stub.id for stub in children if stub.status != "dead"), "")
    if writer:
        stop = format_command(client.settings, "job stop", [writer], namespace=namespace)
        raise CliError(
            one_line(f'The command did not run: job "{writer}" can write to {", ".join(mounts)}.')
            + "\nAdd -read-only, or -share-volumes if two writers are safe (as for uploads, but not "
            f"for a database's files), or first run: {stop}"
            + (
                f"\n{SHARING_HINT}"
                if is_converted(job.meta) and not has_database_volume(job)
                else ""
            )
        )


def _are_stopping(allocs: list[AllocationListStub]) -> bool:
    return any(alloc.client_status in _LIVE and alloc.desired_status != "run" for alloc in allocs)


def _wait_until_ready(client: Client, job: Job) -> str:
    """Return the allocation's ID once its container waits for a session. Raises CliError."""
    reported = ""
    for allocs, elapsed_ns in _watch(client, job):
        for alloc in allocs:
            if any(task.state == "running" for task in (alloc.task_states or {}).values()):
                return alloc.id
        if any(alloc.client_status not in ("pending", "running") for alloc in allocs):
            reason = (
                "; ".join(troubles(msgspec.to_builtins(allocs))) or allocs[0].client_description
            )
            break
        if elapsed_ns > _QUIET_NS:
            health = read_health(client, job.id, job.namespace)
            reason = health.reason if health else "its job was removed"
            if not allocs and elapsed_ns > _PLACEMENT_NS and reason != AWAITS_RUNS:
                break
            if reason and reason != reported:
                client.warn(one_line(f"Waiting for the container: {reason}"))
                reported = reason
    raise CliError(one_line(f"The command did not run: {reason or 'it was not scheduled in time'}"))


def _wait_for_result(client: Client, job: Job) -> None:
    """Let the node report the exit. Stopping the job before that would record a failed run as canceled."""
    with contextlib.suppress(CliError):
        for allocs, elapsed_ns in _watch(client, job):
            if elapsed_ns > _RESULT_NS or not any(alloc.client_status in _LIVE for alloc in allocs):
                return


def _remove(client: Client, job: Job, kill_timeout_ns: int) -> None:
    """Wait for the container to release its volumes, then purge the job. A failure never hides the exit code."""
    path, query = f"/v1/job/{escaped(job.id)}", {"namespace": job.namespace}
    try:
        if find(client, path, job.namespace) is None:
            return
        client.delete(path, query, doing="stopping the command")
        for allocs, elapsed_ns in _watch(client, job):
            if not any(alloc.client_status in _LIVE for alloc in allocs):
                break
            if elapsed_ns > kill_timeout_ns + _CLEANUP_NS:
                client.warn(f'The node has not confirmed that job "{job.id}" stopped.')
                return
        client.delete(path, {**query, "purge": True}, doing="removing the command's job")
    except CliError as error:
        client.warn(f'{error}\nJob "{job.id}" stops on its own, and is then garbage collected.')
