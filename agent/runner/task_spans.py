"""Emit the client's spans: a task's preparation, its downloads and its start."""

from collections.abc import Callable

import msgspec

from nomadpy.agent.runner.observers import TaskChange
from nomadpy.agent.runner.task_machine import Phase
from nomadpy.agent.runner.task_messages import LaunchFailed, Note, PrepareFailed
from nomadpy.models.allocations.download_status import ARTIFACTS, IMAGE, fetched
from nomadpy.runtime.clock import Clock
from nomadpy.tracing.spans import Emit, JobTrace, alloc_attributes

MAX_RESTARTS = 5
"""Later restarts are not traced, so that a crash loop does not grow its trace forever."""

_PHASE_SPANS = {Phase.PREPARING: "task.prepare", Phase.LAUNCHING: "task.start"}
_DOWNLOAD_SPANS = {IMAGE: "image.pull", ARTIFACTS: "artifact.download"}


class _Step(msgspec.Struct):
    """A phase in progress. `downloads` maps span names to their start times, in order."""

    name: str
    start_ns: int
    restarts: int
    downloads: dict[str, int] = {}


class TaskSpans:
    """A TaskObserver that adds spans below the placement of each task's allocation."""

    def __init__(
        self, emit: Emit, clock: Clock, is_enabled: Callable[[], bool] = lambda: True
    ) -> None:
        self._emit = emit
        self._is_enabled = is_enabled
        self._clock = clock
        self._steps: dict[tuple[str, str], _Step] = {}

    def task_changed(self, change: TaskChange) -> None:
        """See TaskObserver."""
        if not self._is_enabled():
            self._steps.clear()
            return
        key, now_ns = (change.alloc.id, change.task.name), self._clock.now_ns()
        restarts = change.record.state.restarts
        step = self._steps.get(key)
        if change.phase is change.phase_before and restarts == change.before.state.restarts:
            if (
                step
                and isinstance(change.event, Note)
                and (download := fetched(change.event.event))
            ):
                step.downloads.setdefault(_DOWNLOAD_SPANS[download], change.event.event.time)
            return
        if step is not None:
            self._finish(self._steps.pop(key), change, now_ns)
        if change.phase in _PHASE_SPANS and restarts <= MAX_RESTARTS:
            self._steps[key] = _Step(_PHASE_SPANS[change.phase], now_ns, restarts)

    def _finish(self, step: _Step, change: TaskChange, end_ns: int) -> None:
        alloc, task = change.alloc, change.task
        if alloc.job is None:
            return
        trace = JobTrace(alloc.job)
        attributes = {
            **alloc_attributes(alloc),
            "nomad.task.name": task.name,
            "nomad.task.driver": task.driver,
            "nomad.task.restarts": step.restarts,
        }
        failed = isinstance(change.event, PrepareFailed | LaunchFailed)
        error = "failed; see the task's events in `nomadpy alloc status`" if failed else ""
        step_id = trace.span_id(step.name, alloc.id, task.name, step.start_ns)
        self._emit(
            trace.span(
                step.name,
                span_id=step_id,
                parent_id=trace.placement_id(alloc),
                start_ns=step.start_ns,
                end_ns=end_ns,
                attributes=attributes,
                error=error,
            )
        )
        # Task events mark only the start of a download, so each one lasts until the next.
        for name, start_ns in reversed(step.downloads.items()):
            self._emit(
                trace.span(
                    name,
                    span_id=trace.span_id(name, step_id),
                    parent_id=step_id,
                    start_ns=start_ns,
                    end_ns=end_ns,
                    attributes=attributes,
                    error=error,
                )
            )
            end_ns, error = start_ns, ""
