"""A checker's verdict."""

from typing import Any

import msgspec

from nomadpy.faults.history import Call

VERDICTS = {True: "valid", False: "invalid", None: "unknown"}

Fault = tuple[str, list[Call]]
"""A violation's description, and a minimal set of operations that demonstrates it."""


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """A verdict. `valid` is None if it is undecided, and `offending` lists a minimal set of violating operations.

    `moments` are their times in nanoseconds, for the charts, and `facts` are statistics.
    """

    checker: str
    valid: bool | None
    summary: str
    offending: list[str] = []
    moments: list[int] = []
    facts: dict[str, Any] = {}


def refuted(checker: str, where: str, fault: Fault, facts: dict[str, Any] | None = None) -> Result:
    """Return the verdict for an invalid history. where: the key, or ""."""
    reason, offending = fault
    return Result(
        checker=checker,
        valid=False,
        summary=f"{where}: {reason}" if where else reason,
        offending=[c.describe() for c in offending],
        moments=[c.start_ns for c in offending],
        facts=facts or {},
    )


def worst(results: list[Result]) -> bool | None:
    """Combine verdicts. Invalid takes precedence over unknown, and unknown over valid."""
    if any(r.valid is False for r in results):
        return False
    return None if any(r.valid is None for r in results) else True
