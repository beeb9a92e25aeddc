"""Check that every deployment finishes on time, exactly once, and that a broken version never succeeds."""

import msgspec

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import Call, History

ENDED = ("successful", "failed", "cancelled")

Fault = tuple[str, list[str], list[int]]


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """A deployment. `version` is the JobModifyIndex that it deploys."""

    id: str
    job: str
    version: int
    status: str
    description: str = ""


class Deployments(msgspec.Struct, frozen=True, kw_only=True):
    """All deployments. `seconds` is the time spent waiting for them to finish."""

    rows: list[Row]
    seconds: float = 0.0


def check_deployments(history: History) -> Result:
    """`run` (value: {"good": whether its tasks can run}, version: JobModifyIndex) by job, `look`, `settle` (values: Deployments)."""
    runs = {
        c.done.version: c
        for c in history.calls("run")
        if c.done.type == "ok" and c.done.version is not None
    }
    seen = [c for c in history.calls("look", "settle") if c.done.type == "ok"]
    final_states: dict[str, tuple[Row, Call]] = {}
    fault: Fault | None = None
    for call in seen:
        for row in msgspec.convert(call.done.value, Deployments).rows:
            fault = fault or _check_final_state(row, call, final_states, runs)
    settled = [c for c in seen if c.invoke.f == "settle"]
    if settled and fault is None:
        fault = _open(settled[0], runs)
    statuses = [row.status for row, _ in final_states.values()]
    facts = {status: statuses.count(status) for status in ENDED}
    if fault is not None:
        reason, offending, moments = fault
        return Result(
            checker="deploy", valid=False, summary=reason, offending=offending, moments=moments, facts=facts
        )  # fmt: skip
    if not settled or not facts["successful"]:
        return Result(
            checker="deploy", valid=None, summary="no deployment was successful", facts=facts
        )
    details = ", ".join(f"{count} {status}" for status, count in facts.items())
    return Result(
        checker="deploy",
        valid=True,
        summary=f"every deployment finished exactly once: {details}",
        facts=facts,
    )


def _describe(row: Row, call: Call) -> str:
    interval = f"{call.start_ns / 1e9:9.4f} .. {call.done.time / 1e9:9.4f} s"
    return f"{interval}  deployment {row.id[:8]} of {row.job} at {row.version}: {row.status} ({row.description})"


def _check_final_state(
    row: Row, call: Call, ends: dict[str, tuple[Row, Call]], runs: dict[int, Call]
) -> Fault | None:
    known = ends.get(row.id)
    if (
        known is not None
        and known[0].status != row.status
        # Concurrent reads can observe states in either order.
        and (known[1].end_ns < call.start_ns or row.status in ENDED)
    ):
        details = [_describe(*known), _describe(row, call)]
        return (
            "a finished deployment changed its status",
            details,
            [known[1].start_ns, call.start_ns],
        )
    if row.status not in ENDED:
        return None
    if known is None or call.end_ns < known[1].end_ns:
        ends[row.id] = (row, call)
    run = runs.get(row.version)
    if row.status == "successful" and run is not None and not run.invoke.value["good"]:
        details = [run.describe(), _describe(row, call)]
        return "a deployment of a broken version succeeded", details, [run.start_ns, call.start_ns]
    return None


def _open(settle: Call, runs: dict[int, Call]) -> Fault | None:
    observed = msgspec.convert(settle.done.value, Deployments)
    for row in observed.rows:
        if row.status not in ENDED:
            reason = f"a deployment is still {row.status} {observed.seconds:.0f} s after the run"
            return reason, [_describe(row, settle)], [settle.start_ns]
        run = runs.get(row.version)
        # Only deployments that started after the faults must succeed.
        after_faults = run is not None and run.invoke.phase == "liveness"
        if run is not None and after_faults and run.invoke.value["good"] and row.status == "failed":
            details = [run.describe(), _describe(row, settle)]
            return "a deployment of healthy tasks failed without a fault", details, [run.start_ns]
    return None
