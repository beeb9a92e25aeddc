"""Check that every read of a job reflects all previously acknowledged writes.

Each job has one worker, so its requests are ordered. A write with an unknown outcome may take effect at any later
time. A finished job may be garbage collected KEPT_S after its registration.
"""

from collections.abc import Sequence
from typing import Any

from nomadpy.faults.checkers.result import Fault, Result, refuted
from nomadpy.faults.history import Call, History, by_key

KEPT_S = 60
"""The servers' job_gc_threshold."""
WRITES = ("run", "scale", "stop", "purge", "dispatch")
FINISHING = ("batch", "sysbatch")


def check_job_writes(history: History) -> Result:
    """A `read` has None for an absent job, else its mark, count, stop and children."""
    calls = [call for call in history.calls("read", *WRITES) if call.done.type != "fail"]
    facts = {f: len(_acknowledged(calls, f)) for f in (*WRITES, "read")}
    for key, job_calls in by_key(calls):
        writes: list[Call] = []
        for call in job_calls:
            if call.invoke.f != "read":
                writes.append(call)
            elif call.done.type == "ok" and (fault := _find_violation(writes, call)):
                return refuted("job-writes", key, fault, facts)
    details = ", ".join(f"{f} {facts[f]}x" for f in WRITES)
    return Result(
        checker="job-writes",
        valid=True if facts["run"] and facts["read"] else None,
        summary=f"{facts['read']} reads reflected all acknowledged writes: {details}",
        facts=facts,
    )


def _find_violation(writes: Sequence[Call], read: Call) -> Fault | None:
    observed = read.done.value
    if observed is None:
        return _lost_job(writes, read)
    for field in ("mark", "count", "stop"):
        setters = [write for write in writes if field in _effect(write)]
        last = _acknowledged(setters, *WRITES)[-1:]
        possible = [*last, *(write for write in setters if write.done.type == "info")]
        if observed[field] not in [_effect(write)[field] for write in possible]:
            return f"{field} is {observed[field]}, which does not match the last write", [
                *last,
                read,
            ]
    for dispatch in _acknowledged(writes, "dispatch"):
        if dispatch.done.value not in observed["children"] and not _is_old(dispatch, read):
            return "a dispatched job was lost", [dispatch, read]
    return None


def _lost_job(writes: Sequence[Call], read: Call) -> Fault | None:
    runs = _acknowledged(writes, "run")
    if not runs:
        return None
    run = runs[-1]
    since = {write.invoke.f for write in writes if write.end_ns > run.end_ns}
    finishes = "stop" in since or run.invoke.value["kind"] in FINISHING
    if "purge" in since or (finishes and _is_old(run, read)):
        return None
    return "the job was lost", [run, read]


def _effect(write: Call) -> dict[str, Any]:
    """The fields that a write sets."""
    implied: dict[str, dict[str, Any]] = {
        "run": {"stop": False},
        "stop": {"stop": True},
        "purge": {"mark": None},
    }
    return {**(write.invoke.value or {}), **implied.get(write.invoke.f, {})}


def _acknowledged(calls: Sequence[Call], *functions: str) -> list[Call]:
    return [call for call in calls if call.done.type == "ok" and call.invoke.f in functions]


def _is_old(write: Call, read: Call) -> bool:
    return read.end_ns - write.start_ns >= KEPT_S * 1e9
