"""Find the crashes of a release's instances in their tasks' events. Pure."""

import itertools
from collections.abc import Callable, Iterator

from nomadpy.models.allocations.allocation import Allocation, TaskEvent
from nomadpy.models.allocations.task_failure import HOST_SHORTAGE, last_failure
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.observations import Crash
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.progress import current_allocations
from nomadpy.state.engine.snapshot import Snapshot

_RECENT_NS = 600 * SECOND
_STOP_SIGNALS = (9, 15)
"""Someone else sends these. A container's exit code is 128 plus the signal."""
_STOP_REQUESTS = ("Killing", "Restart Signaled")


def is_steady(state: Snapshot, job: Job, now_ns: int) -> bool:
    """Whether a job has a running instance, and has not crashed lately."""
    allocs = current_allocations(state, job)
    has_crashed = any(time > now_ns - _RECENT_NS for alloc in allocs for time in _times(alloc))
    return not has_crashed and any(alloc.client_status == "running" for alloc in allocs)


def crashes_of(
    state: Snapshot, job: Job, since_ns: int, health_of: Callable[[Job], states.JobHealth]
) -> Iterator[Crash]:
    """Yield the crashes since then that a job's tasks still have events for."""
    for alloc in current_allocations(state, job):
        for time in (time for time in _times(alloc) if time > since_ns):
            failures = ((name, last_failure(t)) for name, t in (alloc.task_states or {}).items())
            texts = (f'task "{name}" {failure.text}' for name, failure in failures if failure)
            yield Crash(
                job_id=job.id,
                instance=alloc.name,
                time=time,
                description=next(texts, "a task failed"),
                is_final=health_of(job).state == states.FAILED,
            )


def _times(alloc: Allocation) -> Iterator[int]:
    """Yield the times at which a task failed on its own. Many workers exit with code 0 regularly, to free memory."""
    for task in (alloc.task_states or {}).values():
        for before, event in itertools.pairwise(task.events or ()):
            is_unrequested = event.type == "Terminated" and before.type not in _STOP_REQUESTS
            if is_unrequested and _is_crash(event):
                yield event.time


def _is_crash(event: TaskEvent) -> bool:
    if (event.details or {}).get("oom_killed") == "true":
        return HOST_SHORTAGE not in event.message
    signal = event.signal or event.exit_code - 128
    return bool(event.exit_code or event.signal) and signal not in _STOP_SIGNALS
