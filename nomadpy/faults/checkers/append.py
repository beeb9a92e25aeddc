"""Check append-only lists for lost, duplicated and reordered elements.

The longest list that was read defines each element's position, and every shorter read must be a prefix of it. That puts all
appends and reads in a known order, which must be consistent with real time.
"""

from nomadpy.faults.checkers import timeline
from nomadpy.faults.checkers.result import Fault, Result, refuted
from nomadpy.faults.history import Call, History, by_key


def check_append(history: History) -> Result:
    """`append` of unique elements, `read` of the list, per key; versions are checked where they are known."""
    appended = indeterminate = reads = 0
    for key, calls in by_key(history.calls("append", "read")):
        fault = _find_violation(calls)
        if fault is not None:
            return refuted("append", key, fault)
        for call in calls:
            ok = call.done.type == "ok"
            reads += call.invoke.f == "read" and ok
            appended += call.invoke.f == "append" and ok
            indeterminate += call.invoke.f == "append" and call.done.type == "info"
    facts = {"appended": appended, "perhaps": indeterminate, "reads": reads}
    if not (appended and reads):
        return Result(
            checker="append", valid=None, summary="nothing was appended and read", facts=facts
        )
    return Result(
        checker="append",
        valid=True,
        summary=f"{appended} elements, none lost, duplicated or reordered; {reads} reads",
        facts=facts,
    )


def _find_violation(calls: list[Call]) -> Fault | None:
    reads = [c for c in calls if c.invoke.f == "read" and c.done.type == "ok"]
    appends = {str(c.invoke.value): c for c in calls if c.invoke.f == "append"}
    longest = max(reads, key=lambda c: len(c.done.value), default=None)
    positions: dict[str, int] = {}
    if longest is not None:
        fault = _same_order(reads, longest, appends)
        if fault is not None:
            return fault
        positions = {
            str(element): position for position, element in enumerate(longest.done.value, 1)
        }
    all_positions = {**positions, **_unseen(appends, positions)}
    is_order = len(set(all_positions.values())) == len(all_positions)
    return _check_real_time(reads, appends, all_positions, len(positions)) or _check_versions(
        reads, appends, all_positions if is_order else positions
    )


def _same_order(reads: list[Call], longest: Call, appends: dict[str, Call]) -> Fault | None:
    """Check that every element was appended once, and that every read is a prefix of the longest."""
    order = [str(e) for e in longest.done.value]
    positions = {element: position for position, element in enumerate(order, 1)}
    if len(positions) < len(order):
        duplicate = next(e for position, e in enumerate(order, 1) if positions[e] != position)
        return f"{duplicate} appears twice", [*_known(appends, duplicate), longest]
    for element in order:
        call = appends.get(element)
        if call is None or call.done.type == "fail":
            problem = "was never appended" if call is None else "was rejected"
            return f"{element} {problem} but is present", [*_known(appends, element), longest]
    for read in reads:
        if read.done.value != longest.done.value[: len(read.done.value)]:
            return "two reads disagree about the order", [read, longest]
    return None


def _known(appends: dict[str, Call], element: str) -> list[Call]:
    return [appends[element]] if element in appends else []


def _unseen(appends: dict[str, Call], positions: dict[str, int]) -> dict[str, int]:
    """Position acknowledged but unread elements after all others, in version order if known."""
    remaining = [e for e, call in appends.items() if call.done.type == "ok" and e not in positions]
    if any(appends[element].done.version is None for element in remaining):
        return dict.fromkeys(remaining, len(positions) + 1)
    remaining.sort(key=lambda element: appends[element].done.version or 0)
    return {element: position for position, element in enumerate(remaining, len(positions) + 1)}


def _check_real_time(
    reads: list[Call], appends: dict[str, Call], positions: dict[str, int], seen: int
) -> Fault | None:
    """seen: how many elements the longest list had."""
    placed = [timeline.state(len(read.done.value), read) for read in reads]
    placed += [
        timeline.change(position, appends[element]) for element, position in positions.items()
    ]
    contradiction = timeline.contradiction(placed)
    if contradiction is None:
        return None
    earlier, later = (item.call for item in contradiction)
    involved = [earlier, later]
    if earlier.invoke.f == "read":
        if later.invoke.f == "read":
            missing = earlier.done.value[len(later.done.value)]
            return f"{missing} was read before a later read that lacks it", involved
        return f"{later.invoke.value} was read before it was appended", involved
    element = earlier.invoke.value
    if later.invoke.f == "append":
        return (
            f"{later.invoke.value} precedes {element}, which was acknowledged before it was appended",
            involved,
        )
    if positions[str(element)] > seen:
        return f"{element} was acknowledged and is lost", involved
    return f"{element} was acknowledged before a read that lacks it", involved


def _check_versions(
    reads: list[Call], appends: dict[str, Call], positions: dict[str, int]
) -> Fault | None:
    """Check that each list length has one version, and that longer lists have higher versions."""
    known: dict[int, Call] = {}
    lengths = [(len(c.done.value), c) for c in reads if c.done.value]
    lengths += [
        (position, appends[e]) for e, position in positions.items() if appends[e].done.type == "ok"
    ]
    for position, call in lengths:
        if call.done.version is not None:
            other = known.setdefault(position, call)
            if other.done.version != call.done.version:
                return f"the list of {position} elements has two versions", [other, call]
    before: Call | None = None
    for _, call in sorted(known.items()):
        if before is not None and (before.done.version or 0) >= (call.done.version or 0):
            return "a longer list has no higher version", [before, call]
        before = call
    return None
