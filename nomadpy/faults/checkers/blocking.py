"""Check that blocking queries never go backward and never miss a change.

Each response is checked against the writes to the same key:
- X-Nomad-Index never decreases for one client at one node.
- A response that arrives before the timeout has a higher index than the one requested.
- A body matches its version, and includes every write up to its index.
- A body includes everything that was acknowledged or observed before the query began.
- A query does not time out long after a change was acknowledged, except during a fault, when its node may be partitioned.
"""

import bisect

import msgspec

from nomadpy.faults.checkers import timeline
from nomadpy.faults.checkers.result import Fault, Result, refuted
from nomadpy.faults.history import OBSERVER, Call, History, by_key
from nomadpy.faults.reports.statistics import faults
from nomadpy.runtime.units import SECOND

S = SECOND
LATE_S = 1.5
"""The maximum wakeup delay on a busy machine."""
AFTERMATH_S = 6.0
"""The time that nodes need to reconnect after a fault."""


class Wait(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a `wait`. `index` is the requested index (0 returns immediately), and `found` is X-Nomad-Index.

    `version` and `element` identify the write whose body was returned, and are 0 and None if there was none.
    """

    index: int
    wait_s: float
    found: int = 0
    version: int = 0
    element: int | None = None


class _Writes:
    """A key's writes with known versions, in version order."""

    def __init__(self, calls: list[Call]) -> None:
        done = [c for c in calls if c.done.type == "ok" and c.done.version]
        done.sort(key=lambda c: c.done.version or 0)
        self._versions = [c.done.version or 0 for c in done]
        # The earliest end among a version and all later ones.
        self._earliest: list[Call] = []
        for call in reversed(done):
            best = self._earliest[-1] if self._earliest else call
            self._earliest.append(call if call.end_ns < best.end_ns else best)
        self._earliest.reverse()

    def first_after(self, index: int) -> Call | None:
        """The write of a version above `index` that was acknowledged first."""
        position = bisect.bisect_right(self._versions, index)
        return self._earliest[position] if position < len(self._earliest) else None


def check_blocking(history: History) -> Result:
    """`write` (version: as acknowledged, value: {"element": n}) and `wait` (value: as Wait), per key."""
    quiet_periods = _QuietPeriods(history)
    waits = wakeups = 0
    for key, calls in by_key(history.calls("write", "wait")):
        writes = [c for c in calls if c.invoke.f == "write"]
        succeeded = [c for c in calls if c.invoke.f == "wait" and c.done.type == "ok"]
        fault = (
            _check_monotonic(succeeded)
            or _indexes(succeeded)
            or _bodies(writes, succeeded)
            or _check_wakeups(succeeded, _Writes(writes), quiet_periods)
        )
        if fault is not None:
            return refuted("blocking", key, fault)
        waits += len(succeeded)
        wakeups += sum(0 < _wait(c).index < _wait(c).found for c in succeeded)
    facts = {"waits": waits, "woken": wakeups}
    if not wakeups:
        return Result(checker="blocking", valid=None, summary="no query was woken", facts=facts)
    return Result(
        checker="blocking",
        valid=True,
        summary=f"{wakeups} of {waits} queries were woken, and none missed a change or saw stale data",
        facts=facts,
    )


def _wait(call: Call) -> Wait:
    return msgspec.convert(call.done.value, Wait)


def _check_monotonic(succeeded: list[Call]) -> Fault | None:
    newest: dict[tuple[int, str], Call] = {}
    for call in succeeded:
        session = (call.done.process, call.done.node)
        before = newest.get(session)
        if before is not None and _wait(call).found < _wait(before).found:
            previous_index, current_index = _wait(before).found, _wait(call).found
            return f"the index went back from {previous_index} to {current_index}", [before, call]
        newest[session] = call
    return None


def _indexes(succeeded: list[Call]) -> Fault | None:
    for call in succeeded:
        result = _wait(call)
        early = (call.end_ns - call.start_ns) / S < result.wait_s
        if result.index and early and result.found <= result.index:
            return "a query was woken without a newer index", [call]
        if result.found < result.version:
            return "the index is older than the body", [call]
    return None


def _bodies(writes: list[Call], succeeded: list[Call]) -> Fault | None:
    """Check each body against its version, its index and real time."""
    writers = {c.invoke.value["element"]: c for c in writes}
    versions: dict[int, tuple[int, Call]] = {}
    elements: dict[int, tuple[int, Call]] = {}
    observed = [(c.done.version or 0, c.invoke.value["element"], c) for c in writes if c.done.type == "ok"]  # fmt: skip
    observed += [
        (w.version, w.element, c) for w, c in ((_wait(c), c) for c in succeeded) if w.version
    ]
    for version, element, call in observed:
        known = versions.setdefault(version, (element, call))
        if known[0] != element:
            return "the body does not match what was written at its version", [known[1], call]
        other = elements.setdefault(element, (version, call))
        if other[0] != version:
            return f"{element} was written once and has two versions", [other[1], call]
        writer = writers.get(element)
        if writer is None or writer.done.type == "fail":
            rejected = [writer] if writer is not None else []
            return f"{element} is present but was never written", [*rejected, call]
    ordered = sorted(versions)
    for call in succeeded:
        result = _wait(call)
        position = bisect.bisect_right(ordered, result.version)
        if position < len(ordered) and ordered[position] <= result.found:
            reason = (
                f"the body of index {result.found} lacks the write of version {ordered[position]}"
            )
            return reason, [versions[ordered[position]][1], call]
    contradiction = timeline.contradiction(
        [
            *(timeline.change(elements[e][0], c) for e, c in writers.items() if e in elements),
            *(timeline.state(_wait(c).version, c) for c in succeeded),
        ]
    )
    if contradiction is None:
        return None
    earlier, later = (item.call for item in contradiction)
    if later.invoke.f == "wait":
        return "the body is older than what was known before the query", [earlier, later]
    return "a write has an older version than what was known before it", [earlier, later]


def _check_wakeups(
    succeeded: list[Call], writes: _Writes, quiet_periods: _QuietPeriods
) -> Fault | None:
    for call in succeeded:
        result = _wait(call)
        if not result.index or (call.end_ns - call.start_ns) / S < result.wait_s:
            continue
        change = writes.first_after(result.index)
        if change is None:
            continue
        since = max(change.end_ns, call.start_ns)
        if call.end_ns - since > LATE_S * S and quiet_periods.throughout(
            change.start_ns, call.end_ns
        ):
            return "a query slept through a change", [change, call]
    return None


class _QuietPeriods:
    """The periods without a fault, a recovery or a leader change."""

    def __init__(self, history: History) -> None:
        after = int(AFTERMATH_S * S)
        self._fault_windows = [(start, end + after) for start, end, _ in faults(history)]
        seen: set[str] = set()
        for op in history.events(OBSERVER):
            # A node's first report is not a change.
            if op.node in seen or op.value in ("", "?"):
                self._fault_windows.append((op.time, op.time + after))
            seen.add(op.node)

    def throughout(self, start_ns: int, end_ns: int) -> bool:
        """Whether the entire interval was undisturbed."""
        return not any(start < end_ns and start_ns < end for start, end in self._fault_windows)
