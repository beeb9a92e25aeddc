"""The kit's commands: run, test-all, analyze, serve, sim and heal.

Exit codes: 0 valid, 1 invalid, 2 unknown, 3 no verdict because the kit failed or was interrupted.
"""

import argparse
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from types import FrameType
from typing import NamedTuple

import msgspec

from jepsen_style import undo
from jepsen_style.arguments import Parser, available, run_parser
from jepsen_style.cluster import Cluster, GivenCluster, OwnCluster
from jepsen_style.fixtures.managed_cluster import ManagedCa
from jepsen_style.fixtures.registry import AGENTS, all_missing
from jepsen_style.nemesis.combined import COMBINED
from jepsen_style.nemesis.registry import NEMESES, conflict, expand, may_overlap, of_agents
from jepsen_style.packages import install
from jepsen_style.reports import report
from jepsen_style.reports.analysis import analyze
from jepsen_style.reports.serve import Store
from jepsen_style.runner import (
    Options,
    Run,
    Runner,
    agents_for,
    enough_s,
    needs,
    own_cluster,
    workload_of,
)
from jepsen_style.suites import (
    FAILED,
    INVALID,
    SUITES,
    UNKNOWN,
    VALID,
    Outcome,
    check_mutation,
    check_reads,
    proof_of,
    table,
)
from jepsen_style.workload.registry import WORKLOADS
from nomadpy import __version__
from nomadpy.faults.checkers.result import Result, worst
from nomadpy.faults.workloads.client import tls_from_environment
from nomadpy.faults.workloads.workers import remove_written
from nomadpy.runtime.clock import SystemClock

SECONDS = 30.0


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; return the exit code."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    if threading.current_thread() is threading.main_thread():
        for number in _INTERRUPTS:
            signal.signal(number, _interrupted)
    try:
        return _command(words)
    except KeyboardInterrupt:
        _say("interrupted; all processes were stopped and cleaned up")
        return FAILED
    except ValueError as error:
        sys.stderr.write(f"{error}\n")
        return FAILED
    except OSError, RuntimeError, ExceptionGroup, msgspec.MsgspecError:
        traceback.print_exc()
        return FAILED


_INTERRUPTS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def _interrupted(_signal: int, _frame: FrameType | None) -> None:
    # A second signal would interrupt the cleanup.
    for number in _INTERRUPTS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def _command(words: list[str]) -> int:
    command, rest = (words[0], words[1:]) if words[:1] and words[0] in COMMANDS else ("", words)
    if command:
        return COMMANDS[command](rest)
    chosen = run_parser().parse_args(rest)
    if chosen.list:
        for line in available():
            _say(line)
        return VALID
    if chosen.time_limit is None:
        chosen.time_limit = SECONDS
    proof = proof_of(chosen.mutation) if chosen.mutation and not chosen.address else None
    workloads = (chosen.workload or (proof.workload if proof else "register")).split(",")
    nemesis = chosen.nemesis or (proof.nemeses if proof else "none")
    for workload in workloads:
        _check(chosen, workload, chosen.mutation)
        check_reads(chosen.reads, workload)
    codes = [run_one(chosen, workload, nemesis).code for workload in workloads]
    return max(codes, key=_severity)


def _check(chosen: argparse.Namespace, workload: str, mutation: str) -> None:
    """Raise ValueError for invalid options before any run starts."""
    if workload not in WORKLOADS:
        raise ValueError(f"unknown workload {workload!r}; see --list")
    check_mutation(mutation, given=bool(chosen.address))


def _heal(words: list[str]) -> int:
    _reject_arguments(words, "heal")
    healed = undo.heal(report=_say, remove_written=_remove_written)
    for entry in healed:
        _say(f"{entry.kind} {entry.name}")
    _say(f"cleaned up {len(healed)} resources")
    return VALID


def _remove_written(name: str) -> bool:
    """Remove a killed run's data from an external cluster, or print instructions if that fails."""
    workload, run_id, addresses = name.split(" ", 2)
    written = workload_of(workload, run_id)
    try:
        remove_written(_external_cluster(addresses), written)
    except (ValueError, OSError) as error:
        _say(
            f"variables and jobs named {written.prefix}... are still in the cluster at {addresses}: {error}"
        )
        _say(
            "  set NOMAD_CACERT, NOMAD_CLIENT_CERT and NOMAD_CLIENT_KEY as for the original run and rerun heal, "
            "or remove them with `nomadpy var purge` and `nomadpy job stop -purge`"
        )
        return False
    return True


def _analyze(words: list[str]) -> int:
    if len(words) != 1:
        raise ValueError("usage: run.py analyze DIR")
    return _code(analyze(Path(words[0]), _say))


def _serve(words: list[str]) -> int:
    parser = Parser(prog="run.py serve", description="Serve run results on the loopback interface.")
    parser.add_argument("--port", type=int, default=8080, help="port to listen on, or 0 for any")
    parser.add_argument("--out", type=Path, default=Path("store"), help="results directory")
    chosen = parser.parse_args(words)
    if not chosen.out.is_dir():
        raise ValueError(f"no runs found: {chosen.out} is not a directory; see --out")
    report.write_index(chosen.out)
    with Store(chosen.out, chosen.port) as store:
        _say(store.address)
        store.serve_forever()
    return VALID


def _simulate(words: list[str]) -> int:
    """Run the simulator, passing all options through."""
    command = [sys.executable, "-m", "nomadpy.simulator", *words]
    failing: list[str] = []
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stdout is not None
        try:
            for line in process.stdout:
                _say(line.rstrip("\n"))
                if match := re.match(r"seed (\S+): ", line):
                    failing.append(match[1])
        except KeyboardInterrupt:
            process.terminate()
            raise
    if failing:
        _say(f"failing seeds: {' '.join(failing)}")
        return INVALID
    return VALID if process.returncode == 0 else FAILED


def _reject_arguments(words: list[str], command: str) -> None:
    if words:
        raise ValueError(f"usage: run.py {command}")


def _severity(code: int) -> int:
    return {VALID: 0, UNKNOWN: 1, INVALID: 2, FAILED: 3}[code]


def _test_all(words: list[str]) -> int:
    parser = run_parser()
    parser.add_argument(
        "--suite", choices=list(SUITES), default="ci", help="the suite to run (default: ci)"
    )
    chosen = parser.parse_args(words)
    limit, concurrency = chosen.time_limit, chosen.concurrency
    reads, mutation, liveness = chosen.reads, chosen.mutation, chosen.liveness
    plans = SUITES[chosen.suite]
    for plan in plans:
        _check(chosen, plan.workload, plan.mutation or mutation)
    outcomes: list[Outcome] = []
    try:
        for plan in plans:
            chosen.time_limit = plan.seconds if limit is None else limit
            chosen.concurrency = plan.clients or concurrency
            chosen.liveness = max(liveness, plan.liveness_s)
            chosen.reads = plan.reads if plan.reads != "default" else reads
            chosen.mutation = plan.mutation or mutation
            code, directory = run_one(chosen, plan.workload, plan.nemeses)
            outcomes.append(Outcome(plan, code, directory))
    finally:
        # Print the table even if the suite was interrupted.
        _say("")
        for line in table(outcomes):
            _say(line)
        if len(outcomes) < len(plans):
            _say(f"{len(plans) - len(outcomes)} of {len(plans)} runs did not finish")
    return max((o.code for o in outcomes), key=_severity)


class Done(NamedTuple):
    """A run's exit code and directory."""

    code: int
    folder: Path | None = None


def run_one(chosen: argparse.Namespace, workload: str, nemesis: str) -> Done:
    """Execute one run and write its report. A failure in the kit does not stop other runs."""
    requested = [n for n in nemesis.split(",") if n != COMBINED]
    combined = COMBINED in nemesis.split(",")
    agents = bool(chosen.agents) or AGENTS in WORKLOADS[workload].needs
    if combined and not requested:
        requested = [n for n in NEMESES if may_overlap(n) and (agents or not of_agents(n))]
    expanded = expand(requested, agents=agents)
    if not chosen.address:
        install(workload, needs(workload, expanded))
    missing = all_missing(WORKLOADS[workload].needs)
    if not missing and chosen.address and WORKLOADS[workload].needs:
        missing = "not supported with --address"
    if missing:
        _say(f"unavailable ({missing}): {workload}")
        return Done(UNKNOWN)
    off = _unavailable_faults(expanded, given=bool(chosen.address), combined=combined)
    for reason in sorted(set(off.values())):
        _say(f"unavailable ({reason}): {', '.join(n for n in off if off[n] == reason)}")
    nemeses = [n for n in expanded if n not in off]
    managed = [n for n in nemeses if ManagedCa.need in NEMESES[n].needs]
    managed += [workload] if ManagedCa.need in WORKLOADS[workload].needs else []
    if chosen.mutation and managed:
        raise ValueError(
            f"--mutation requires the kit's own CA, so it cannot be combined with {managed[0]}"
        )
    options = Options(
        workload=workload,
        nemeses=nemeses,
        requested=[n for n in dict.fromkeys(nemesis.split(",")) if n != "none"],
        off=off,
        combined=combined,
        time_limit_s=chosen.time_limit,
        liveness_s=chosen.liveness,
        concurrency=chosen.concurrency,
        rate=chosen.rate,
        seed=chosen.seed,
        nodes=chosen.nodes,
        agents=agents_for(chosen.agents, workload, nemeses),
        reads=chosen.reads,
        mutation=chosen.mutation,
        command=_command_of(chosen, workload, nemesis),
    )
    external = _external_cluster(chosen.address) if chosen.address else None
    now = datetime.fromtimestamp(SystemClock().now_ns() / 1e9, UTC)
    run_id = now.strftime("%Y%m%dT%H%M%S-%f")[:-3]
    directory: Path = chosen.out / workload / run_id
    directory.mkdir(parents=True)
    _say(f"{workload} with {nemesis if nemeses else 'no faults'}, seed {options.seed}: {directory}")
    if (required_s := enough_s(options)) > options.time_limit_s:
        _say(
            f"--time-limit {options.time_limit_s:g} is too short for all requested faults, so the run cannot be valid; "
            f"use --time-limit {required_s} or more"
        )
    try:
        if external is not None:
            notes = undo.UndoList(run_id=run_id)
            notes.note("written", f"{workload} {run_id} {chosen.address}")
            _run_on(external, options, directory, run_id, notes)
        else:
            with own_cluster(options, _say, directory) as cluster:
                _run_on(cluster, options, directory, run_id)
    except KeyboardInterrupt:
        if (directory / "history.jsonl").exists():
            _say(
                f"the history was saved; to check it, run: ./run jepsen analyze {shlex.quote(str(directory))}"
            )
        raise
    except OSError, RuntimeError, ExceptionGroup:
        traceback.print_exc()
        return Done(FAILED, directory)
    results = analyze(directory, _say)
    report.write_index(chosen.out)
    latest = chosen.out / "latest"
    latest.unlink(missing_ok=True)
    latest.symlink_to(Path(workload) / run_id)
    return Done(_code(results), directory)


def _unavailable_faults(nemeses: list[str], *, given: bool, combined: bool) -> dict[str, str]:
    """Return the faults that are unavailable in this run, with the reason."""
    reasons: dict[str, str] = {}
    for nemesis in nemeses:
        reason = "not supported with --address" if given else all_missing(NEMESES[nemesis].needs)
        if not reason and combined and not may_overlap(nemesis):
            reason = "cannot overlap with other faults"
        if reason:
            reasons[nemesis] = reason
    possible = [nemesis for nemesis in nemeses if nemesis not in reasons]
    return reasons | {n: reason for n in possible if (reason := conflict(n, possible))}


def _command_of(chosen: argparse.Namespace, workload: str, nemesis: str) -> str:
    words = ["./run", "jepsen", "--workload", workload]
    words += ["--nemesis", nemesis]
    words += ["--time-limit", f"{chosen.time_limit:g}", "--concurrency", str(chosen.concurrency)]
    words += ["--seed", str(chosen.seed), "--nodes", str(chosen.nodes)]
    for flag, value, default in (
        ("--liveness", f"{chosen.liveness:g}", "10"),
        ("--rate", f"{chosen.rate:g}", "0"),
        ("--agents", str(chosen.agents), "0"),
        ("--reads", chosen.reads, "default"),
        ("--mutation", chosen.mutation, ""),
        ("--address", chosen.address, ""),
    ):
        words += [flag, value] if value != default else []
    return shlex.join(words)


def _external_cluster(text: str) -> GivenCluster:
    """Parse --address. TLS settings come from the environment unless it starts with http://.

    Raises ValueError if an address is invalid or unreachable.
    """
    is_plaintext = text.startswith("http://")
    addresses = [a.removeprefix("http://").removeprefix("https://") for a in text.split(",")]
    for address in addresses:
        host, _, port = address.rpartition(":")
        if not host or not port.isdecimal():
            raise ValueError(f"--address: {address!r} is not host:port")
    cluster = GivenCluster(addresses, None if is_plaintext else tls_from_environment())
    cluster.check()
    return cluster


def _run_on(
    cluster: Cluster,
    options: Options,
    directory: Path,
    run_id: str,
    notes: undo.UndoList | None = None,
) -> None:
    """`notes` tracks the data written to an external cluster, which is removed at the end."""
    run = Run(
        options=options,
        nodes=cluster.names,
        agents=cluster.agent_names if isinstance(cluster, OwnCluster) else [],
        began_ns=SystemClock().now_ns(),
        version=f"{__version__} {_commit()}".strip(),
    )
    (directory / "run.json").write_bytes(msgspec.json.format(msgspec.json.encode(run)))
    runner = Runner(options, cluster, directory, run_id)
    try:
        runner.run(_say)
    finally:
        if notes is not None:
            _say("removing this run's data")
            try:
                runner.clean()
                notes.forget()
            except TimeoutError as error:
                _say(f"cleanup is incomplete: {error}; run `./run jepsen heal` to retry")


def _commit() -> str:
    done = subprocess.run(
        ["git", "-C", str(Path(__file__).parent), "rev-parse", "--short", "HEAD"],
        capture_output=True,
        text=True,
    )
    return done.stdout.strip()


COMMANDS: dict[str, Callable[[list[str]], int]] = {
    "test-all": _test_all,
    "analyze": _analyze,
    "serve": _serve,
    "sim": _simulate,
    "heal": _heal,
}


def _code(results: list[Result]) -> int:
    return {True: VALID, False: INVALID, None: UNKNOWN}[worst(results)]


def _say(line: str) -> None:
    try:
        sys.stdout.write(f"{line}\n")
        sys.stdout.flush()
    except BrokenPipeError:
        # The reader exited, as `head` does. The run continues and saves its results.
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, sys.stdout.fileno())
        os.close(devnull)
