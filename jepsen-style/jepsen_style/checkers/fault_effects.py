"""Check that every requested fault was injected and took effect."""

import collections
from collections.abc import Mapping, Sequence

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import NEMESIS, History

ANY = ("any fault", "combined")
"""Requests that match every fault."""

UNVERIFIED = "unverified"
"""The event for an operation that failed or had no effect. Its value is the reason."""

TOO_SHORT = "the run was too short"


def meets(request: str, nemesis: str) -> bool:
    """Whether a fault matches a request. `kill` matches any target, and `kill-leader` only that one."""
    return request in ANY or nemesis == request or nemesis.startswith(f"{request}-")


def check_fault_effects(
    history: History, requested: Sequence[str], off: Mapping[str, str], too_short: str = TOO_SHORT
) -> Result:
    """Return invalid if an operation failed verification, and unknown if a requested fault was never injected.

    off: disabled faults, with the reason. too_short: the message for faults that did not fit in the time limit.
    """
    events = history.events(NEMESIS)
    injected = collections.Counter(op.key for op in events if op.f == "start")
    missed = {op.key: str(op.value) for op in events if op.f == "missed"}
    facts = {"struck": dict(sorted(injected.items())), "off": dict(off)}
    if failed := [op for op in events if op.f == UNVERIFIED]:
        return Result(
            checker="faults",
            valid=False,
            summary=f"{failed[0].key} failed verification",
            offending=[f"{op.time / 1e9:.2f} s: {op.value}" for op in failed],
            moments=[op.time for op in failed],
            facts=facts,
        )
    absent = [r for r in requested if not any(meets(r, nemesis) for nemesis in injected)]
    if absent:
        reasons = [
            f"{request} was never injected ({_reason(request, off, missed) or too_short})"
            for request in absent
        ]
        return Result(checker="faults", valid=None, summary="; ".join(reasons), facts=facts)
    details = ", ".join(f"{nemesis} {count}x" for nemesis, count in sorted(injected.items()))
    suffix = f"; unavailable: {', '.join(sorted(off))}" if off else ""
    return Result(
        checker="faults",
        valid=True,
        summary=f"injected: {details}{suffix}" if requested else "no faults were requested",
        facts=facts,
    )


def _reason(request: str, off: Mapping[str, str], missed: Mapping[str, str]) -> str:
    for reasons in (missed, off):
        matching = [reason for nemesis, reason in reasons.items() if meets(request, nemesis)]
        if matching:
            return matching[0]
    return ""
