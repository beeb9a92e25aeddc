"""Decide from a dependency's readings whether it has failed. Pure: times are inputs, in monotonic seconds."""

from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.models.nodes.dependencies import FAILED, FAILING, RESTARTED, DependencyFailure

FAILING_S = 15.0
"""Longer than a restart usually takes."""
FAILED_S = 60.0
"""Longer than a restart during a package upgrade, with containers that ignore their stop signal."""
LOOP_INTERRUPTIONS, LOOP_WINDOW_S = 3, 300.0
"""This many interruptions within this time are a crash loop."""
STABLE_S = 45.0
"""How long a dependency must work for its crash loop to be over."""
REPORT_EXIT_S = 600.0
_BLIP_S = 1.0
"""A probe can fail for a moment without an outage, such as during a reload."""
_MAX_DETAIL = 300


class History:
    """One dependency's recent readings."""

    def __init__(self, dependency: Dependency) -> None:
        self._dependency = dependency
        self._last = Reading()
        self._down_since_s: float | None = None
        self._interruptions_s: list[float] = []
        self._is_outage_counted = False
        """An outage is one interruption, however many probes and exits it spans."""
        self._exited_s: float | None = None

    def record(self, reading: Reading, started_s: float, now_s: float) -> None:
        """Add the result of a probe that ran from `started_s` until `now_s`."""
        has_exited = reading.exits > self._last.exits
        if has_exited:
            self._exited_s = started_s
        if not reading.problem:
            self._down_since_s = None
        elif self._down_since_s is None:
            self._down_since_s = started_s
        is_interrupted = has_exited or self.down_s(now_s) >= _BLIP_S
        if is_interrupted and not self._is_outage_counted:
            self._interruptions_s = [*self._recent_interruptions_s(started_s), started_s]
        self._is_outage_counted = bool(reading.problem) and (
            is_interrupted or self._is_outage_counted
        )
        self._last = reading

    def down_s(self, now_s: float) -> float:
        """Return how long every probe has failed."""
        return 0.0 if self._down_since_s is None else now_s - self._down_since_s

    def failure(self, now_s: float) -> DependencyFailure | None:
        """Return what the node should report, if anything."""
        title, down_s = self._dependency.title, self.down_s(now_s)
        recent_s = self._recent_interruptions_s(now_s)
        has_looped = len(recent_s) >= LOOP_INTERRUPTIONS
        is_looping = has_looped and now_s - recent_s[-1] < STABLE_S
        if down_s >= FAILING_S:
            # systemd gives up on a crash loop, and the outage that follows continues it.
            lasted_s = max(down_s, now_s - recent_s[0]) if has_looped else down_s
            return self._report(_stage_after(lasted_s), self._last.problem, self._last)
        if is_looping:
            stage = _stage_after(recent_s[-1] - recent_s[0])
            return self._report(stage, f"{title} keeps {self._dependency.verb}")
        has_exited = self._exited_s is not None and now_s - self._exited_s < REPORT_EXIT_S
        if has_exited and self._dependency.is_ours:
            return self._report(RESTARTED, f"{title} exited unexpectedly or hung")
        if has_looped:
            return self._report(RESTARTED, f"{title} was interrupted several times")
        return None

    def _recent_interruptions_s(self, now_s: float) -> list[float]:
        return [time_s for time_s in self._interruptions_s if now_s - time_s < LOOP_WINDOW_S]

    def _report(
        self, stage: str, summary: str, reading: Reading | None = None
    ) -> DependencyFailure:
        dependency = self._dependency
        return DependencyFailure(
            name=dependency.name,
            stage=stage,
            summary=summary,
            detail=reading.detail[:_MAX_DETAIL] if reading else "",
            fix=dependency.fix,
            drivers=dependency.drivers,
            alloc_ids=reading.alloc_ids if reading else (),
            scopes=dependency.scopes,
        )


def _stage_after(lasted_s: float) -> str:
    return FAILED if lasted_s >= FAILED_S else FAILING
