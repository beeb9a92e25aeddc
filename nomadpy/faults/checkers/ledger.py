"""Check an application's ledger: every acknowledged write is stored, and no write twice. Pure."""

from collections import Counter
from collections.abc import Iterable, Sequence

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import Call

_CHECKER = "ledger"
_MAX_EXAMPLES = 10


def check_ledger(writes: Sequence[Call], stored: Iterable[int]) -> Result:
    """Compare writes, whose value is a unique ID, with the IDs read afterward. A failed write may still be stored."""
    counts = Counter(stored)
    acknowledged = [call for call in writes if call.outcome == "ok"]
    lost = [call for call in acknowledged if not counts[call.invoke.value]]
    duplicated = [call for call in writes if counts[call.invoke.value] > 1]
    facts = {"acknowledged": len(acknowledged), "lost": len(lost), "duplicated": len(duplicated)}
    if lost:
        reason = f"{len(lost)} of {len(acknowledged)} acknowledged writes were lost"
        return _refuted(reason, lost, counts, facts)
    if duplicated:
        reason = f"{len(duplicated)} of {len(writes)} writes were stored more than once"
        return _refuted(reason, duplicated, counts, facts)
    if not acknowledged:
        return Result(checker=_CHECKER, valid=None, summary="no write was acknowledged")
    summary = f"all {len(acknowledged)} acknowledged writes are stored once"
    return Result(checker=_CHECKER, valid=True, summary=summary, facts=facts)


def _refuted(
    summary: str, writes: Sequence[Call], counts: Counter[int], facts: dict[str, int]
) -> Result:
    lines = [_describe(call, counts[call.invoke.value]) for call in writes[:_MAX_EXAMPLES]]
    if len(writes) > _MAX_EXAMPLES:
        lines.append(f"and {len(writes) - _MAX_EXAMPLES} more")
    moments = [call.start_ns for call in writes]
    return Result(
        checker=_CHECKER,
        valid=False,
        summary=summary,
        offending=lines,
        moments=moments,
        facts=facts,
    )


def _describe(write: Call, copies: int) -> str:
    response = "was acknowledged" if write.outcome == "ok" else f"failed ({write.done.error})"
    stored = f"is stored {copies} times" if copies else "is missing"
    return f"ID {write.invoke.value} was sent at {write.start_ns / 1e9:.1f} s, {response}, and {stored}"
