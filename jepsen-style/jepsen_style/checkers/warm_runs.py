"""Check that each idempotency key has one run, and that run one result, which a worker really produced. Pure.

The evidence is what the callers were told, each server's final list of runs, and the ledger that the workers write before they
respond. A run may execute more than once, so every execution has its own response.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from nomadpy.faults.checkers.result import Fault, Result, refuted
from nomadpy.faults.history import Call, History, by_key

_CHECKER = "warm-runs"


class Listed(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A run in a list. key: the idempotency key, which its caller also passed as a parameter."""

    key: str
    id: str
    state: str
    is_finished: bool
    finish_ns: int


class Seen(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a `submit` or a `read`. `run` is None if the server did not find it."""

    run: Listed | None
    response: str = ""


class Execution(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A line of the workers' ledger."""

    key: str
    run_id: str
    response: str


class _Answer(NamedTuple):
    call: Call
    seen: Seen


class _Listing(NamedTuple):
    call: Call
    runs: Mapping[str, list[Listed]]


def check_warm_runs(history: History) -> Result:
    """Return the verdict. `rows` operations have the final lists, and the last `look` has the ledger."""
    calls = [call for call in history.calls() if call.outcome == "ok"]
    requests = dict(by_key(call for call in calls if call.invoke.f in ("submit", "read")))
    listings = [_listing(call) for call in calls if call.invoke.f == "rows"]
    ledgers = [call for call in calls if call.invoke.f == "look"]
    if not (requests and listings and ledgers):
        summary = "no run was acknowledged, or the final list or the ledger was not read"
        return Result(checker=_CHECKER, valid=None, summary=summary)
    executions: dict[str, list[Execution]] = {}
    for execution in msgspec.convert(ledgers[-1].done.value, list[Execution]):
        executions.setdefault(execution.key, []).append(execution)
    facts = _facts(requests, executions)

    unread = []
    # A key that was never acknowledged may have a run too, and the same rules apply to it.
    for key in sorted(set(requests).union(executions, *(listing.runs for listing in listings))):
        answers = [
            _Answer(call, msgspec.convert(call.done.value, Seen)) for call in requests.get(key, [])
        ]
        if fault := next(_faults(key, answers, listings, executions.get(key, [])), None):
            return refuted(_CHECKER, key, fault, facts)
        if answers and not any(map(_is_result, answers)):
            unread.append(key)
    if unread:
        summary = f"the results of {len(unread)} runs were never read, such as that of {unread[0]}"
        return Result(checker=_CHECKER, valid=None, summary=summary, facts=facts)
    summary = (
        f"each of {facts['runs']} runs has one result from the workers' ledger; "
        f"{facts['executed_again']} executed more than once"
    )
    return Result(checker=_CHECKER, valid=True, summary=summary, facts=facts)


def _listing(call: Call) -> _Listing:
    runs: dict[str, list[Listed]] = {}
    for run in msgspec.convert(call.done.value, list[Listed]):
        runs.setdefault(run.key, []).append(run)
    return _Listing(call, runs)


def _facts(
    requests: Mapping[str, list[Call]], executions: Mapping[str, list[Execution]]
) -> dict[str, int]:
    counts = Counter(call.invoke.f for calls in requests.values() for call in calls)
    return {
        "runs": len(requests),
        "submissions": counts["submit"],
        "reads": counts["read"],
        "executions": sum(map(len, executions.values())),
        "executed_again": sum(len(lines) > 1 for lines in executions.values()),
    }


def _is_result(answer: _Answer) -> bool:
    return answer.seen.run is not None and answer.seen.run.is_finished


def _faults(
    key: str,
    answers: Sequence[_Answer],
    listings: Sequence[_Listing],
    executions: Sequence[Execution],
) -> Iterator[Fault]:
    yield from _identity_faults(key, answers, listings, executions)
    results = list(filter(_is_result, answers))
    first = min(results, key=lambda answer: answer.call.end_ns, default=None)
    if first is not None:
        yield from _result_faults(first, answers, executions)
    for listing in listings:
        for run in listing.runs.get(key, []):
            if first is not None and _contradicts(first, listing.call, run):
                yield "the final list differs from its result", [first.call, listing.call]
            if not run.is_finished:
                yield f"run {run.id} is still {run.state} after healing", [listing.call]


def _identity_faults(
    key: str,
    answers: Sequence[_Answer],
    listings: Sequence[_Listing],
    executions: Sequence[Execution],
) -> Iterator[Fault]:
    """Yield the evidence that a key has more than one run, or that its run was lost."""
    witnesses: dict[str, list[Call]] = {}
    for call, seen in answers:
        if seen.run is None:
            yield "its run is lost", [answers[0].call, call]
        elif seen.run.key != key:
            yield f"it was given the run of {seen.run.key}", [call]
        else:
            witnesses.setdefault(seen.run.id, [call])
    for listing in listings:
        if answers and key not in listing.runs:
            yield "its run is lost", [answers[0].call, listing.call]
        for run in listing.runs.get(key, []):
            witnesses.setdefault(run.id, [listing.call])
        if len(listing.runs.get(key, [])) > len(witnesses):
            yield "its run is listed twice", [listing.call]
    for execution in executions:
        witnesses.setdefault(execution.run_id, [])
    if len(witnesses) > 1:
        calls = [call for evidence in witnesses.values() for call in evidence]
        yield f"it has {len(witnesses)} runs: {', '.join(witnesses)}", calls


def _result_faults(
    first: _Answer, answers: Sequence[_Answer], executions: Sequence[Execution]
) -> Iterator[Fault]:
    """Yield the evidence that the first result that a caller got is not the only one, or is not a worker's."""
    for answer in answers:
        has_other_response = _is_result(answer) and answer.seen.response != first.seen.response
        if has_other_response or _contradicts(first, answer.call, answer.seen.run):
            yield "its result changed", [first.call, answer.call]
    run = first.seen.run
    if run is not None and run.state != "succeeded":
        yield f"its run ended as {run.state}, although no worker returns an error", [first.call]
    if first.seen.response not in {execution.response for execution in executions}:
        yield "no execution of its run produced its result", [first.call]


def _contradicts(first: _Answer, call: Call, run: Listed | None) -> bool:
    """Whether a call's view of a run conflicts with its first result. Only an earlier call may find it unfinished."""
    is_unfinished = run is not None and not run.is_finished
    if is_unfinished and call.start_ns <= first.call.end_ns:
        return False
    return run != first.seen.run
