"""Restore a ledger's database to random times, and compare each copy with the rows that were committed by then."""

import contextlib
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.faults.checkers.result import Result
from nomadpy.postgres import catalog, control, job, lifecycle, sessions
from nomadpy.postgres.changes import Changes, restore_time
from nomadpy.postgres.members import Member
from nomadpy.runtime.entropy import SystemEntropy

RESTORES = 5
_CHECKER = "point-in-time"
_COMMITTED = "pg_xact_commit_timestamp(xmin)"


def runner(api: Client) -> control.Runner:
    """Return a runner that discards the output, and raises CliError instead of returning an exit code."""

    def run(member: Member, command: list[str]) -> int:
        list(sessions.stream(api, member.alloc_id, job.TASK, command))
        return 0

    return run


def restore_samples(api: Client, name: str) -> dict[str, Any]:
    """Return the restorable periods, and each restore's differences from the ledger. Raises CliError."""
    database = control.require(api, name)
    lifecycle.archive_latest(api, database, runner(api))
    periods = [(row.start, row.end) for row in catalog.read(api, database).periods]
    bounds = [[int(datetime.fromisoformat(text).timestamp()) for text in row] for row in periods]
    # Times outside the workload would all give the same rows.
    first, last = (
        float(_select(api, name, f"extract(epoch FROM {edge}({_COMMITTED}))")[0])
        for edge in ("min", "max")
    )
    seconds = [s for start, end in bounds for s in range(start, end) if first < s < last]
    entropy, samples = SystemEntropy(), []
    for number in range(RESTORES if seconds else 0):
        time = datetime.fromtimestamp(entropy.choice(seconds) + entropy.uniform(0, 1), UTC)
        samples.append(_sample(api, name, f"copy-{number}", restore_time(time.isoformat())))
    return {"periods": periods, "samples": samples}


def check_restores(reports: Sequence[dict[str, Any]]) -> Result:
    """Check the results of `restore_samples`."""
    if not reports or not (samples := reports[-1]["samples"]):
        return Result(checker=_CHECKER, valid=False, summary="no time could be restored")
    for sample in samples:
        if sample["error"]:
            summary = f"the restore to {sample['time']} failed: {sample['error']}"
            return Result(checker=_CHECKER, valid=False, summary=summary)
    rows, periods = ", ".join(str(row["rows"]) for row in samples), len(reports[-1]["periods"])
    summary = f"{len(samples)} restores have exactly the ledger's rows ({rows}); restorable periods: {periods}"
    return Result(checker=_CHECKER, valid=True, summary=summary)


def differences(expected: Sequence[str], restored: Sequence[str]) -> str:
    """Describe how a copy's rows differ, or return ""."""
    wanted, actual = Counter(expected), Counter(restored)
    if wanted == actual:
        return ""
    return f"it lacks {list(wanted - actual)[:10]}, and has the extra rows {list(actual - wanted)[:10]}"


def _sample(api: Client, source: str, copy: str, time: str) -> dict[str, Any]:
    expected = _select(api, source, "number", f"{_COMMITTED} <= '{time}'")
    try:
        plan = lifecycle.plan_restore(api, source, copy, time, Changes(members=1))
        lifecycle.start(api, plan, runner(api))
        error = differences(expected, _select(api, copy, "number"))
    except CliError as cause:
        error = str(cause)
    with contextlib.suppress(CliError):
        api.delete(f"/v1/job/{copy}")
    return {"time": time, "rows": len(expected), "error": error}


def _select(api: Client, name: str, column: str, condition: str = "true") -> list[str]:
    command = ["psql", "-XAtc", f"SELECT {column} FROM entries WHERE {condition}", "app"]  # noqa: S608
    output = sessions.stream(api, control.primary(api, name).alloc_id, job.TASK, command)
    return b"".join(output).decode().split()
