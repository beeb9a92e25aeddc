"""Name the running jobs that this version treats differently from the previous release."""

from collections.abc import Callable, Iterable, Iterator

from nomadpy.api_client.client import Client
from nomadpy.api_client.routes.jobs import job_document, job_stubs
from nomadpy.api_client.views import view
from nomadpy.doctor.job_exceptions import Needed, needed_exceptions
from nomadpy.jobspec.bound_volumes import bound_requests
from nomadpy.jobspec.children import is_parent
from nomadpy.jobspec.dependencies import BATCH_TYPES
from nomadpy.jobspec.migrations import migrations_of
from nomadpy.jobspec.validation.ineffective import ineffective_settings
from nomadpy.jobspec.validation.writers import writer_errors
from nomadpy.models.allocations.interruptions import RECOVER
from nomadpy.models.allocations.lease import stop_after_s
from nomadpy.models.allocations.task_failure import TOLERATE_OOM_KEY
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.preview import is_preview_job
from nomadpy.models.jobs.stack_meta import STACK_KEY, is_converted, keeps_container_files
from nomadpy.models.network.perimeter import dynamic_labels
from nomadpy.models.network.secret_tags import secret_in
from nomadpy.models.network.service_tags import (
    PRIVATE_PORTS_KEY,
    PUBLIC_PORTS_KEY,
    private_dynamic_labels,
)
from nomadpy.provisioning.maintenance import job_name
from nomadpy.runtime.printable import one_line
from nomadpy.server.workloads.job_admission.resource_settings import needs_oversubscription
from nomadpy.server.workloads.job_admission.task_networks import network_modes_command, ways_out
from nomadpy.state.tables.service_blocks import has_own_network

_ROUTE_TAGS = ("traefik.", "urlprefix-")


def _groups(job: Job) -> list[TaskGroup]:
    return job.task_groups or []


def _limits_runs(job: Job) -> bool:
    periodic, rules = job.periodic, job.parameterized_job
    is_limited = (periodic and (periodic.prohibit_overlap or periodic.max_running)) or (
        rules and rules.max_running
    )
    has_no_rules = any(not (group.disconnect or stop_after_s(group)) for group in _groups(job))
    return job.type == "batch" and bool(is_limited) and has_no_rules


def _was_moved_by_drains(job: Job) -> bool:
    return is_parent(job) and any(group.on_interruption == RECOVER for group in _groups(job))


def _keeps_containers(job: Job) -> bool:
    drivers = (task.driver for group in _groups(job) for task in group.tasks or ())
    return keeps_container_files(job.meta) and "docker" in drivers


def _is_bound_to_volumes(job: Job) -> bool:
    return any(bound_requests(job, group) for group in _groups(job))


def _has_memory_max(job: Job) -> bool:
    return any(needs_oversubscription(task) for group in _groups(job) for task in group.tasks or ())


def _has_routes(job: Job) -> bool:
    owners = [owner for group in _groups(job) for owner in (group, *(group.tasks or ()))]
    return any(
        service.ingress or any(tag.startswith(_ROUTE_TAGS) for tag in service.tags or ())
        for owner in owners
        for service in owner.services or ()
    )


def _has_secret_tags(job: Job) -> bool:
    owners = [owner for group in _groups(job) for owner in (group, *(group.tasks or ()))]
    return any(
        secret_in(tag)
        for owner in owners
        for service in owner.services or ()
        for tag in (*(service.tags or ()), *(service.canary_tags or ()))
    )


def _has_pod_volumes(job: Job) -> bool:
    pods = (group.tasks for group in _groups(job) if group.tasks and len(group.tasks) > 1)
    binds = (
        bind
        for tasks in pods
        for task in tasks
        for bind in (task.config or {}).get("volumes") or ()
    )
    return is_converted(job.meta) and any(str(bind).startswith("../alloc/") for bind in binds)


def _is_internal_preview(job: Job) -> bool:
    policy = job.network_policy
    return is_preview_job(job.id) and policy is not None and policy.egress is not None


def _has_open_dynamic_ports(job: Job) -> bool:
    return any(
        dynamic_labels(group)
        and (private_dynamic_labels(group) or not group.networks)
        and PRIVATE_PORTS_KEY not in (group.meta or {})
        for group in _groups(job)
    )


def _may_use_metadata(job: Job) -> bool:
    return any(
        has_own_network(group)
        or any(task.driver in ("docker", "podman") for task in group.tasks or ())
        for group in _groups(job)
    )


def _exceptions(job: Job) -> Iterator[Needed]:
    yield from needed_exceptions(job)
    if job.namespace != DEFAULT_NAMESPACE and any(ways_out(job)):
        cause = "If namespaces are isolated, its next submission is rejected for using the host's network"
        yield Needed(cause, f"Run: {network_modes_command(job)}")


CHANGES: dict[str, Callable[[Job], bool]] = {
    "A container keeps its files when it restarts": _keeps_containers,
    "It stays with the volumes that it writes to, even if another node has one with the same name": _is_bound_to_volumes,
    "memory_max takes effect in new allocations outside team namespaces, unless you have changed the scheduler's settings": _has_memory_max,
    "Browsers get HTTP/1.1 from hosts whose HAProxy is older than 3.0": _has_routes,
    "Its tags have secrets, so grant read-job-secrets to a Traefik that you run before the upgrade is finalized": _has_secret_tags,
    'Hosts that joined with a pool\'s token stop serving its sites, unless the pool sets meta { nomadpy_ingress = "true" }': _has_routes,
    "Its next change is rejected, because two instances write to a database's files": lambda job: (
        bool(writer_errors(job, None))
    ),
    "Its next submission is rejected for a setting that has no effect; see `nomadpy job validate`": lambda job: (
        bool(ineffective_settings(job))
    ),
    "A rollback or a revert skips the old version of the migration that it waits for": lambda job: (
        STACK_KEY in (job.meta or ()) and bool(migrations_of(job))
    ),
    "It cannot use the KV store without an attached policy": lambda job: is_converted(job.meta),
    "From its next start, a container sees an emptyDir only where it mounts it": _has_pod_volumes,
    f'Its dynamic ports close to other namespaces and to machines outside the cluster, unless its group sets meta {{ {PUBLIC_PORTS_KEY} = "LABEL" }}': _has_open_dynamic_ports,
    "It cannot reach a cloud's metadata service, unless the client option network.metadata_allow lists it": _may_use_metadata,
    "A preview's service on an internal network reaches only the jobs that it is connected to": _is_internal_preview,
    "A run on a host that stops responding waits for that host, or for `nomadpy node lost`": _limits_runs,
    "A drain or a reboot lets a run finish": _was_moved_by_drains,
    "A launch that has not started takes the job's new version": lambda job: (
        job.periodic is not None
    ),
    "A start that fails for a temporary reason is retried": lambda job: job.type in BATCH_TYPES,
    f"A task fails if one of its processes runs out of memory, unless its meta sets {TOLERATE_OOM_KEY}": (
        lambda job: job.type in BATCH_TYPES
    ),
    "An idempotency token lasts as long as its run's result": lambda job: (
        job.parameterized_job is not None
    ),
}
"""Each change, and whether it affects a job that the previous release stored."""


def running_jobs(client: Client) -> Iterator[Job]:
    """Yield the jobs of all namespaces that run or can start work. Children behave as their parents do."""
    for stub in job_stubs(client, "*"):
        if stub.parent_id or stub.stop or stub.status == "dead":
            continue
        if document := job_document(client, stub.id, stub.namespace):
            yield view(Job, document)


def describe_changes(jobs: Iterable[Job]) -> list[str]:
    """Return a line for each change that affects a job, followed by one with those jobs. Pure."""
    jobs = list(jobs)
    lines = []
    for change, affects in CHANGES.items():
        if names := sorted(job_name((job.namespace, job.id)) for job in jobs if affects(job)):
            lines += [f"  {change}:", f"    {one_line(', '.join(names))}"]
    changes = ["These jobs will behave differently:", *lines] if lines else []
    return changes + _describe_exceptions(jobs)


def _describe_exceptions(jobs: list[Job]) -> list[str]:
    names: dict[Needed, list[str]] = {}
    for job in jobs:
        for needed in _exceptions(job):
            names.setdefault(needed, []).append(job_name((job.namespace, job.id)))
    lines = [
        line
        for needed, affected in sorted(names.items())
        for line in (f"  {one_line(str(needed))}", f"    {one_line(', '.join(sorted(affected)))}")
    ]
    heading = "These jobs need an exception from a safeguard. Unless they have it, grant it before you continue:"
    return [heading, *lines] if lines else []
