"""Derive the controls of an experiment: one instance of the last good version of each changed service. Pure.

A control is a child job. It has its parent's identity, network policy and service names, so it gets a share of the requests,
while the service's own job, and everything that reads it, stays as it is.
"""

from msgspec.structs import replace

from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.jobspec.releases import without_bookkeeping
from nomadpy.models.jobs.job import Job, all_services
from nomadpy.models.stacks.release import StackRelease, StoredRelease
from nomadpy.server.applications.releases.observing.trials import overlaps
from nomadpy.server.applications.releases.ordering import has_instances
from nomadpy.server.applications.releases.reverting import version_for_control
from nomadpy.server.applications.releases.roles import own_data, workers_among
from nomadpy.server.workloads.deployments.replaced_secrets import ReadVariable
from nomadpy.state.engine.snapshot import Snapshot


def controls_for(
    row: StoredRelease, state: Snapshot, read_variable: ReadVariable
) -> list[Job] | None:
    """Return the controls to register, or None if a changed service cannot run alongside its last good version."""
    release = row.release
    if not row.fallback.number:
        return None
    jobs = stack_jobs(state, release.namespace, release.stack)
    workers = workers_among(jobs)
    # Other services can call one that declares no port.
    listening = {job_id for job_id, ports in row.baseline.open_ports.items() if ports}
    suspects = row.fallback.digests.keys() - (workers - listening)
    changed = {step.job_id for step in release.services if step.changed}
    controls = []
    is_complete = True
    for job in jobs:
        if job.id not in suspects or job.type in ("batch", "sysbatch") or not has_instances(job):
            continue
        old = version_for_control(row, job, state, read_variable)
        if old and overlaps(job) and not own_data(job) and _exposure(old) == _exposure(job):
            controls.append(_control(release, old))
        elif job.id in workers or (old is None and job.id not in changed):
            # What an earlier failure has left in place would also stay after this one.
            is_complete = False
        else:
            return None
    return controls if controls or is_complete else None


def running_controls(release: StackRelease, state: Snapshot) -> list[Job]:
    """Return the controls of a release that are registered."""
    job_ids = (_control_id(release, step.job_id) for step in release.services)
    return [job for job_id in job_ids if (job := state.job(release.namespace, job_id))]


def _control(release: StackRelease, old: Job) -> Job:
    groups = [
        replace(group, count=1, update=None, scaling=None, depends_on=None, availability=None)
        for group in old.task_groups or ()
    ]
    job_id = _control_id(release, old.id)
    return replace(
        without_bookkeeping(old),
        id=job_id,
        name=job_id,
        parent_id=old.id,
        stop=False,
        depends_on=None,
        task_groups=groups,
    )


def _control_id(release: StackRelease, job_id: str) -> str:
    return f"{job_id}/control-{release.id[:8]}"


def _exposure(job: Job) -> list[object]:
    """Two versions share requests only if they have the same service names, routes and published ports."""
    services = (service for group in job.task_groups or () for service in all_services(group))
    return [(service.name, service.tags, service.ingress, service.proxy) for service in services]
