"""Tracks the progress of an evaluation and its deployment as timed phases. Pure: state and times are inputs.

Job "web", version 3
  ✓ placed    6 of 6                                 0.3s
  ✓ fetched   2 allocations                          8.1s
  • started   5 of 6                                 1.2s
  • checks    3 of 4 passing                         1.1s
  • healthy   4 of 6                                 3.0s
"""

import re
from collections.abc import Iterable
from typing import Any

from nomadpy.api_client.monitoring.task_failure import failure_of
from nomadpy.cli.core.terminal import Line, Span
from nomadpy.models.statuses import DESIRED_TERMINAL
from nomadpy.runtime.printable import one_line

Row = dict[str, Any]
_PHASES = ("placed", "fetched", "started", "checks", "healthy")
_IMAGE = "Downloading image"
_ARTIFACTS = "Downloading Artifacts"
_TEXT_COLUMNS = 44
_GROUPS = 4
"""The maximum number of groups shown with what they are waiting for."""


class Phase:
    """One line of the display. Times are monotonic seconds, and `ended` is None while the phase is in progress."""

    def __init__(self, began_s: float) -> None:
        self.began_s = began_s
        self.ended_s: float | None = None
        self.text = ""
        self.done = False
        self.failed = False


class Rollout:
    """The known state of an evaluation, its allocations, and its deployment."""

    def __init__(self, now_s: float, title: str = "") -> None:
        self.title = title
        self.began_s = now_s
        self.phases: dict[str, Phase] = {}
        self.waits: list[str] = []
        self.main_tasks: dict[str, list[str]] = {}
        """By group. An allocation counts as running as soon as a prestart task does, so it is not enough to check that."""

    def evaluation(self, found: Row, now_s: float) -> None:
        """Record the evaluation's state."""
        if found["Status"] == "pending":
            self._set("placed", "waiting for a scheduler", now_s)
        if found.get("FailedTGAllocs"):
            missing = sum(
                1 + m.get("CoalescedFailures", 0) for m in found["FailedTGAllocs"].values()
            )
            self._set(
                "placed", f"no node available for {_allocations(missing)}", now_s, failed=True
            )

    def allocations(self, rows: Iterable[Row], now_s: float, desired: int | None = None) -> None:
        """Record the allocations. `desired` is the deployment's target count and defaults to all of them."""
        live = [r for r in rows if r["DesiredStatus"] not in DESIRED_TERMINAL]
        placed = self.phases.get("placed")
        unplaced = placed is not None and placed.failed
        if not live and not desired:
            if not unplaced:
                self.phases.pop("placed", None)  # nothing to place, as when a job is stopped
            return
        total = len(live) if desired is None else desired
        if not unplaced:
            self._count("placed", len(live), total, now_s)
        fetching = [text for row in live if (text := fetch_text(row))]
        if fetching:
            suffix = f" (and {len(fetching) - 1} more)" if len(fetching) > 1 else ""
            self._set("fetched", fetching[0] + suffix, now_s)
        started = sum(map(self._has_started, live))
        failed = sum(map(_failed_to_start, live))
        if not fetching and "fetched" in self.phases:
            # A download can also end with an error, so only a task's start shows that it succeeded.
            self._set("fetched", "", now_s, done=started > 0 and not failed)
        if failed and started < total:
            text = f"{started} of {total}, {failed} failed to start"
            self._set("started", text, now_s, failed=True)
        elif started or "placed" in self.phases:
            self._count("started", started, total, now_s)

    def checks(self, passing: int, total: int, now_s: float, *, of_all: bool = True) -> None:
        """Record the latest health check results. `of_all` is whether they account for every allocation."""
        if total:
            done = of_all and passing >= total
            self._set("checks", f"{passing} of {total} passing", now_s, done=done)

    def checks_passed(self, now_s: float) -> None:
        """Record that the clients have reported every check as passing."""
        if "checks" in self.phases:
            self._set("checks", "all passing", now_s, done=True)

    def deployment(self, found: Row, now_s: float) -> None:
        """Record the deployment's state."""
        groups = (found.get("TaskGroups") or {}).values()
        healthy = sum(group["HealthyAllocs"] for group in groups)
        bad = sum(group["UnhealthyAllocs"] for group in groups)
        total = wanted(found)
        text = f"{healthy} of {total}" + (f", {bad} unhealthy" if bad else "")
        status = found["Status"]
        failed = status in ("failed", "cancelled")
        self._set("healthy", text, now_s, done=status == "successful", failed=failed)
        waits = found.get("WaitsFor") or {}
        # The phases already show the count before the semicolon.
        self.waits = [
            f'group "{name}": {text.partition("; ")[2]}'
            for name, text in sorted(waits.items())
            if "; " in text
        ][:_GROUPS]

    def end(self, now_s: float) -> None:
        """Stop all timers."""
        self.waits = []
        for phase in self.phases.values():
            if phase.ended_s is None:
                phase.ended_s = now_s

    def lines(self, now_s: float, columns: int, *, symbols: bool = True) -> list[Line]:
        """Render the display. `symbols` is whether the terminal supports non-ASCII characters."""
        good, bad, open_ = ("✓", "✗", "•") if symbols else ("+", "x", "*")
        if not self.phases:
            return []
        output: list[Line] = [[Span(one_line(self.title), "bold")]]
        width = max(min(_TEXT_COLUMNS, columns - 24), 8)
        for name in _PHASES:
            phase = self.phases.get(name)
            if phase is None:
                continue
            mark = Span(f"  {open_} ", "cyan")
            if phase.failed:
                mark = Span(f"  {bad} ", "red")
            elif phase.done:
                mark = Span(f"  {good} ", "green")
            clock = clock_text((now_s if phase.ended_s is None else phase.ended_s) - phase.began_s)
            text = one_line(phase.text)
            available = width if len(text) <= width else columns - 24
            output.append(
                [mark, Span(name.ljust(10)), Span(_fit(text, available)), Span(f"  {clock}", "dim")]
            )
        output += [[Span(f"    {one_line(text)}", "dim")] for text in self.waits]
        return output

    def _has_started(self, alloc: Row) -> bool:
        states = alloc.get("TaskStates") or {}
        if _failed_to_start(alloc):
            return False
        if main := self.main_tasks.get(alloc.get("TaskGroup", "")):
            return all(_has_run(states.get(name) or {}) for name in main)
        return alloc["ClientStatus"] == "running" or any(map(_has_run, states.values()))

    def _count(self, name: str, count: int, total: int, now_s: float) -> None:
        self._set(name, f"{min(count, total)} of {total}", now_s, done=count >= total)

    def _set(
        self, name: str, text: str, now_s: float, *, done: bool = False, failed: bool = False
    ) -> None:
        phase = self.phases.setdefault(name, Phase(now_s if self.phases else self.began_s))
        if text or name != "fetched":
            phase.text = text
        phase.done, phase.failed = done, failed
        if not (done or failed):
            phase.ended_s = None
        elif phase.ended_s is None:
            phase.ended_s = now_s


def _has_run(state: Row) -> bool:
    # Go's zero time is in the year 1.
    return state.get("State") == "running" or (state.get("StartedAt") or "0001") > "0002"


def _failed_to_start(alloc: Row) -> bool:
    """Return whether a task's last attempt ended with an error before it ran."""
    return any(
        failure is not None and failure.text.startswith("failed to start")
        for state in (alloc.get("TaskStates") or {}).values()
        if state.get("State") != "running"
        for failure in [failure_of(state)]
    )


def wanted(deployment: Row) -> int:
    """Return a deployment's current target count, which is the canary count until promotion."""
    return sum(
        group["DesiredCanaries"]
        if group["DesiredCanaries"] and not group["Promoted"]
        else group["DesiredTotal"]
        for group in (deployment.get("TaskGroups") or {}).values()
    )


def fetch_text(alloc: Row) -> str:
    """Describe an allocation's download in progress, from its latest task event. Returns "" if there is none."""
    for state in (alloc.get("TaskStates") or {}).values():
        events = state.get("Events") or []
        if state["State"] != "pending" or not events:
            continue
        newest = events[-1]
        if newest["Type"] == _ARTIFACTS:
            return "artifacts"
        message = str(newest.get("DriverMessage") or newest.get("DisplayMessage") or "")
        if newest["Type"] == "Driver" and message.startswith(_IMAGE):
            return re.sub(r"^Downloading image\s+", "", message)
    return ""


def clock_text(seconds: float) -> str:
    """Format elapsed seconds, such as 4.2s or 1m15s."""
    if seconds < 60:
        return f"{max(seconds, 0):.1f}s"
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}h{minutes}m{rest}s" if hours else f"{minutes}m{rest}s"


def _allocations(count: int) -> str:
    return f"{count} allocation{'' if count == 1 else 's'}"


def _fit(text: str, columns: int) -> str:
    return text.ljust(columns) if len(text) <= columns else f"{text[: max(columns - 1, 0)]}…"
