"""Compute a periodic job's next launch time."""

from nomadpy.jobspec.schedules.cron import next_launch
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job


def launch_after(job: Job, after_ns: int) -> int | None:
    """Return the first launch strictly after `after_ns` (Unix ns), or None if there is none."""
    periodic = job.periodic
    if periodic is None or not periodic.enabled:
        return None
    specs = periodic.specs or [periodic.spec]
    launches = (next_launch(spec, after_ns, periodic.time_zone or "UTC") for spec in specs)
    return min((launch for launch in launches if launch is not None), default=None)


def is_launched(job: Job) -> bool:
    """Whether a job launches on a schedule: it is periodic, and not stopped, paused or parameterized."""
    template = job.parameterized_job is not None and not job.dispatched
    if job.stop or template or is_paused(job):
        return False
    return job.periodic is not None and job.periodic.enabled


def is_paused(job: Job) -> bool:
    """Whether a stack's job is scaled to zero. As in Nomad, other jobs keep launching children that run nothing."""
    return owning_stack(job) is not None and not any(group.count for group in job.task_groups or ())


def is_periodic(job: Job) -> bool:
    """Whether a job runs only as launches, even while its schedule is disabled. Other types may have only a disabled one."""
    return job.periodic is not None and job.type in ("batch", "sysbatch")
