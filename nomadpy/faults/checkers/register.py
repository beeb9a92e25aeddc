"""Check that check-and-set registers are linearizable per key, including their ModifyIndex.

Every response includes a version, so the order of operations is known. The checker verifies that each version has one value and
one writer, that each write directly follows the version it required, and that the order is consistent with real time. Written
values are unique, so an indeterminate write happened if its value was read. A failed check-and-set counts as a read of the
value that it found.
"""

from typing import Any

import msgspec

from nomadpy.faults.checkers import timeline
from nomadpy.faults.checkers.result import Fault, Result, refuted
from nomadpy.faults.history import Call, History, by_key

NOTHING = "null"
"""The value of a missing object."""


class Operation(msgspec.Struct, frozen=True):
    """A read of (version, value) if `expected` is None. Otherwise, a write that required the version `expected`."""

    expected: int | None
    version: int
    value: str
    call: Call


def check_register(history: History) -> Result:
    """Check every key; reads are `read`, writes are `cas`."""
    total = unknown = written = 0
    for key, calls in by_key(history.calls("read", "cas")):
        ops = operations(calls)
        total += len(ops)
        written += sum(c.done.type == "ok" and c.invoke.f == "cas" for c in calls)
        unknown += sum(c.done.type == "info" and c.invoke.f == "cas" for c in calls)
        fault = _check_rejections(calls) or _check_versions(ops) or _check_real_time(ops)
        if fault is not None:
            return refuted("register", f"{key} is not linearizable", fault, {"key": key})
    facts = {"operations": total, "unknown_writes": unknown}
    if written == 0:
        return Result(checker="register", valid=None, summary="no write succeeded", facts=facts)
    return Result(
        checker="register",
        valid=True,
        summary=f"linearizable: {total} operations, {unknown} writes of unknown outcome",
        facts=facts,
    )


def operations(calls: list[Call]) -> list[Operation]:
    """Return the operations known to have happened, including indeterminate writes whose value was read."""
    ops: list[Operation] = []
    seen: dict[str, int] = {}
    for call in calls:
        done = call.done
        if done.version is None or done.type != ("ok" if call.invoke.f == "read" else "fail"):
            continue
        value = text(done.value)
        seen.setdefault(value, done.version)
        ops.append(Operation(None, done.version, value, call))
    for call in calls:
        if call.invoke.f != "cas" or call.done.type == "fail":
            continue
        value = text(call.invoke.value)
        version = call.done.version if call.done.type == "ok" else seen.get(value)
        if version is not None:
            ops.append(Operation(call.invoke.cas or 0, version, value, call))
    return ops + _unseen(ops, [c for c in calls if text(c.invoke.value) not in seen])


def _unseen(ops: list[Operation], calls: list[Call]) -> list[Operation]:
    """Return unread indeterminate writes that must have happened, because a later write required their version."""
    waiting: dict[int, Call] = {}
    for call in calls:
        if call.invoke.f == "cas" and call.done.type == "info":
            waiting.setdefault(call.invoke.cas or 0, call)
    added = []
    previous = 0
    for op in sorted((o for o in ops if o.expected is not None), key=lambda o: o.version):
        demanded = op.expected or 0
        if previous < demanded < op.version and previous in waiting:
            call = waiting[previous]
            added.append(Operation(previous, demanded, text(call.invoke.value), call))
        previous = op.version
    return added


def text(value: Any) -> str:
    """Encode a value so that it can be compared and hashed."""
    return msgspec.json.encode(value).decode()


def _check_rejections(calls: list[Call]) -> Fault | None:
    for call in calls:
        done = call.done
        if call.invoke.f == "cas" and done.type == "fail" and done.version is not None:
            if done.version == (call.invoke.cas or 0):
                return "a write was rejected although its version was current", [call]
            if text(done.value) == text(call.invoke.value):
                return "a write was rejected but its value is present", [call]
    return None


def _check_versions(ops: list[Operation]) -> Fault | None:
    """Check that each version has one value and one writer, and that each write follows the version it required."""
    values: dict[int, Operation] = {}
    writers: dict[int, Operation] = {}
    for op in ops:
        other = values.setdefault(op.version, op)
        if other.value != op.value:
            return f"version {op.version} had two values", [other.call, op.call]
        if op.version == 0 and op.value != NOTHING:
            return "an object without a version had a value", [op.call]
        if op.expected is not None:
            first_writer = writers.setdefault(op.version, op)
            if first_writer is not op:
                return f"version {op.version} was written twice", [first_writer.call, op.call]
    for version, op in values.items():
        if version and version not in writers:
            return f"nobody wrote what was read at version {version}", [op.call]
    previous = 0
    for version in sorted(writers):
        op = writers[version]
        if op.expected != previous:
            intervening = [writers[previous].call] if previous in writers else []
            return (
                f"a write that required version {op.expected} was accepted at version {previous}",
                [*intervening, op.call],
            )
        previous = version
    return None


def _check_real_time(ops: list[Operation]) -> Fault | None:
    placed = [
        timeline.state(op.version, op.call)
        if op.expected is None
        else timeline.change(op.version, op.call)
        for op in ops
    ]
    contradiction = timeline.contradiction(placed)
    if contradiction is None:
        return None
    earlier, later = contradiction
    new, old = earlier.position // 2, later.position // 2
    if new == old:
        return "a value was read before it was written", [earlier.call, later.call]
    reason = f"version {old} was returned to a request that began after version {new} was known"
    return reason, [earlier.call, later.call]
