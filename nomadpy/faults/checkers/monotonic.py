"""Check that reads from one node never return an older version of a key, even if they are stale reads.

A node's applied state only moves forward. A restarted node may initially be behind, so a restart resets the check.
"""

import bisect

from nomadpy.faults.checkers import timeline
from nomadpy.faults.checkers.result import Result, refuted
from nomadpy.faults.history import NEMESIS, Call, History

RESTARTS = "restarted"


def check_monotonic(history: History) -> Result:
    """Check successful reads per node, process lifetime and key."""
    restarts: dict[str, list[int]] = {}
    for op in history.events(NEMESIS):
        if op.f == RESTARTS:
            restarts.setdefault(op.node, []).append(op.time)
    reads_by_lifetime: dict[tuple[str, int, str], list[Call]] = {}
    total = 0
    for call in history.calls("read"):
        done = call.done
        if done.type != "ok" or done.version is None:
            continue
        total += 1
        times = restarts.get(done.node, [])
        generation = bisect.bisect_right(times, call.start_ns)
        if generation == bisect.bisect_right(times, call.end_ns):
            reads_by_lifetime.setdefault((done.node, generation, done.key), []).append(call)
    for (node, _, key), calls in reads_by_lifetime.items():
        contradiction = timeline.contradiction(
            timeline.state(c.done.version or 0, c) for c in calls
        )
        if contradiction is not None:
            earlier, later = (item.call for item in contradiction)
            reason = (
                f"went back from version {earlier.done.version} to {later.done.version} at {node}"
            )
            return refuted("monotonic", key, (reason, [earlier, later]))
    return Result(
        checker="monotonic",
        valid=True if total else None,
        summary=f"{total} reads never went back" if total else "no read succeeded",
        facts={"reads": total},
    )
