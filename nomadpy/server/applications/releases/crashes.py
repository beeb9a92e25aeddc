"""Notice that a service which a release has changed keeps crashing. Pure."""

import itertools
from collections import defaultdict
from collections.abc import Callable, Iterator

from nomadpy.models.allocations.allocation import Allocation, TaskEvent
from nomadpy.models.allocations.task_failure import HOST_SHORTAGE, last_failure
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.release import ReleaseFailure, StoredRelease
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.progress import current_allocations
from nomadpy.state.engine.snapshot import Snapshot

MAX_CRASHES = 3
_RECENT_NS = 600 * SECOND
_STOP_SIGNALS = (9, 15)
"""Someone else sends these. A container's exit code is 128 plus the signal."""
_STOP_REQUESTS = ("Killing", "Restart Signaled")


def is_steady(state: Snapshot, job: Job, now_ns: int) -> bool:
    """Whether a job has a running instance, and has not crashed lately."""
    allocs = current_allocations(state, job)
    has_crashed = any(time > now_ns - _RECENT_NS for alloc in allocs for time in _crashes(alloc))
    return not has_crashed and any(alloc.client_status == "running" for alloc in allocs)


class CrashCounter:
    """Counts each instance's crashes from a given time, because a task keeps only its last few events."""

    def __init__(self, since_ns: int) -> None:
        self._since_ns = since_ns
        self._times: dict[str, set[int]] = defaultdict(set)

    def failure(
        self, row: StoredRelease, state: Snapshot, health_of: Callable[[Job], states.JobHealth]
    ) -> ReleaseFailure | None:
        """Return the failure of a job whose instance has crashed repeatedly, or for good."""
        namespace = row.release.namespace
        jobs = filter(None, (state.job(namespace, job_id) for job_id in row.baseline.steady_jobs))
        for job in jobs:
            for alloc in current_allocations(state, job):
                times = self._times[alloc.name]
                times.update(time for time in _crashes(alloc) if time > self._since_ns)
                if not times:
                    continue
                health = health_of(job)
                if len(times) >= MAX_CRASHES or health.state == states.FAILED:
                    reason = _describe(alloc, len(times))
                    return ReleaseFailure(
                        cause="service", reason=reason, job_id=job.id, health=health
                    )
        return None


def _crashes(alloc: Allocation) -> Iterator[int]:
    """Yield the times at which a task failed on its own. Many workers exit with code 0 regularly, to free memory."""
    for task in (alloc.task_states or {}).values():
        for before, event in itertools.pairwise(task.events or ()):
            if (
                event.type == "Terminated"
                and before.type not in _STOP_REQUESTS
                and _is_crash(event)
            ):
                yield event.time


def _is_crash(event: TaskEvent) -> bool:
    if (event.details or {}).get("oom_killed") == "true":
        return HOST_SHORTAGE not in event.message
    signal = event.signal or event.exit_code - 128
    return bool(event.exit_code or event.signal) and signal not in _STOP_SIGNALS


def _describe(alloc: Allocation, crashes: int) -> str:
    text = f'Job "{alloc.job_id}" crashed' + (f" {crashes} times" if crashes > 1 else "")
    for name, task in (alloc.task_states or {}).items():
        if failure := last_failure(task):
            return f'{text}: task "{name}" {failure.text}'
    return text
