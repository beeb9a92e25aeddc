"""Produce verdicts, results.json and the report from the files in a run directory."""

from pathlib import Path

import msgspec

from jepsen_style.checkers.fault_effects import TOO_SHORT, check_fault_effects
from jepsen_style.checkers.logs import check_logs
from jepsen_style.checkers.performance import check_liveness, check_perf, failures
from jepsen_style.checkers.recovery import check_recovery
from jepsen_style.checkers.stalls import check_stalls
from jepsen_style.reports import overview, report
from jepsen_style.runner import Run, Say, enough_s
from jepsen_style.suites import proof_of
from jepsen_style.workload.registry import WORKLOADS
from jepsen_style.workload.soak import Soak
from nomadpy.faults.checkers.result import VERDICTS, Result, worst
from nomadpy.faults.history import History, read_history
from nomadpy.faults.reports.statistics import faults


def judge(run: Run, history: History, logs: dict[str, str]) -> list[Result]:
    """All verdicts of a run."""
    options = run.options
    workload = WORKLOADS[options.workload]("", options.reads)
    results = [
        *workload.check(history),
        check_fault_effects(history, _requested(run), options.off, _too_short(run)),
        check_liveness(history, run.nodes),
        check_recovery(history),
        check_perf(history),
    ]
    if logs:
        starved = any(description.startswith("cgroup-") for _, _, description in faults(history))
        results.append(check_logs(logs, starved=starved))
        if isinstance(workload, Soak):
            results.append(check_stalls(logs))
    if options.mutation and all(result.valid is not False for result in results):
        results.append(_not_found(options.mutation))
    return results


def _not_found(mutation: str) -> Result:
    """A passing run on mutated nodes is inconclusive, because it may not have triggered the bug."""
    proof = proof_of(mutation)
    return Result(
        checker="mutation",
        valid=None,
        summary=f"no checker detected the mutation {mutation}; try --workload {proof.workload} "
        f"--nemesis {proof.nemeses}",
    )


def _too_short(run: Run) -> str:
    required_s = enough_s(run.options)
    return (
        f"{TOO_SHORT}; it needs {required_s} s"
        if required_s > run.options.time_limit_s
        else TOO_SHORT
    )


def _requested(run: Run) -> list[str]:
    """Return the requested faults. Runs from earlier versions record only whether there were any."""
    options = run.options
    if options.requested is None:
        return ["any fault"] if options.nemeses else []
    return options.requested


def analyze(folder: Path, say: Say) -> list[Result]:
    """Check a run, write results.json and report.html to its directory, and print the verdicts.

    Raises ValueError if the directory does not contain a run.
    """
    for name in ("run.json", "history.jsonl"):
        if not (folder / name).is_file():
            raise ValueError(
                f"{folder} is not a run directory: {name} is missing; runs are stored in store/WORKLOAD/TIME"
            )
    folder = folder.resolve()
    try:
        run = msgspec.json.decode((folder / "run.json").read_bytes(), type=Run)
    except msgspec.MsgspecError as cause:
        raise ValueError(f"{folder / 'run.json'} is not a valid run file: {cause}") from cause
    history = read_history(folder / "history.jsonl")
    logs = {f.stem: f.read_text(encoding="utf-8") for f in sorted(folder.glob("*.log"))}
    results = judge(run, history, logs)
    verdicts = report.Verdicts(worst(results), results)
    (folder / "results.json").write_bytes(msgspec.json.format(msgspec.json.encode(verdicts)))
    file = report.write_report(folder, run, history, results, logs)
    for result in results:
        say(f"  {VERDICTS[result.valid]:8} {result.checker:10} {result.summary}")
        for line in result.offending:
            say(f"             {line}")
    say(f"  {file}")
    say(report.headline(run, verdicts.valid))
    say(overview.sentence(results, failures(history)))
    return results
