"""Show when a new or changed schedule runs, so that a misread expression is noticed. Pure."""

from collections.abc import Iterator
from datetime import datetime
from zoneinfo import ZoneInfo

from nomadpy.api_client.views import view
from nomadpy.jobspec.schedules.cron import CronError
from nomadpy.jobspec.schedules.periodic import is_launched, launch_after
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.requests import Row

_SHOWN_RUNS = 3


def schedule_notes(old: Job, submitted: Row, now_ns: int) -> Iterator[str]:
    """Yield a plan's line about a job's schedule, unless that is unchanged."""
    new = _with_defaults(submitted) if submitted.get("Periodic") else Job()
    if new.periodic is None or _schedule(new) in (None, _schedule(old)):
        return
    zone = new.periodic.time_zone or "UTC"
    try:
        times = [_format(launch_ns, zone) for launch_ns in _next_launches(new, now_ns)]
    except CronError as error:
        yield f"schedule: {error}"
        return
    yield (
        f"schedule: next runs on {', '.join(times)} ({zone})"
        if times
        else "schedule: no runs are left"
    )


def _with_defaults(job: Row) -> Job:
    """The servers enable a schedule and run one instance unless the job says otherwise."""
    periodic = job["Periodic"] | {"Enabled": job["Periodic"].get("Enabled") is not False}
    groups = [{"Count": 0 if group.get("Count") == 0 else 1} for group in job["TaskGroups"] or ()]
    return view(Job, job | {"Periodic": periodic, "TaskGroups": groups})


def _schedule(job: Job) -> tuple[list[str], str] | None:
    if job.periodic is None or not is_launched(job):
        return None
    return job.periodic.specs or [job.periodic.spec], job.periodic.time_zone or "UTC"


def _next_launches(job: Job, after_ns: int) -> Iterator[int]:
    for _ in range(_SHOWN_RUNS):
        if (launch_ns := launch_after(job, after_ns)) is None:
            return
        yield launch_ns
        after_ns = launch_ns


def _format(time_ns: int, zone: str) -> str:
    local = datetime.fromtimestamp(time_ns // SECOND, ZoneInfo(zone))
    return f"{local:%a %Y-%m-%d %H:%M:%S}".removesuffix(":00")
