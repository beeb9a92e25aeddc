"""Command-line options and the output of --list."""

import argparse
import math
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NoReturn

from jepsen_style.fixtures.registry import all_missing
from jepsen_style.mutations import MUTATIONS
from jepsen_style.nemesis.combined import COMBINED
from jepsen_style.nemesis.pairs import PAIRS, PROCEDURES
from jepsen_style.nemesis.registry import NEMESES
from jepsen_style.workload.registry import WORKLOADS


class Parser(argparse.ArgumentParser):
    """Raises ValueError for usage errors, because argparse's exit code 2 would mean "unknown"."""

    def error(self, message: str) -> NoReturn:
        rephrased = re.sub(r"^argument (\S+): must", r"\1 must", message)
        raise ValueError(f"{rephrased}; see --help")


def _seconds(text: str) -> float:
    """Parse a duration in seconds."""
    return _number(text, "seconds")


def _rate(text: str) -> float:
    """Parse a rate in requests per second."""
    return _number(text, "requests per second")


def _number(text: str, unit: str) -> float:
    try:
        number = float(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"must be a number of {unit}, not {text!r}") from None
    if not 0 <= number < math.inf:
        raise argparse.ArgumentTypeError(f"must be finite and not negative, got {text}")
    return number


def _count(text: str) -> int:
    """Parse a non-negative integer."""
    try:
        number = int(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"must be a whole number, not {text!r}") from None
    if number < 0:
        raise argparse.ArgumentTypeError(f"must not be negative, got {text}")
    return number


def _positive_count(text: str) -> int:
    """Parse a positive integer."""
    if _count(text) == 0:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def run_parser() -> argparse.ArgumentParser:
    """The options of a run."""
    parser = Parser(
        prog="run.py",
        description="Run a workload against a real cluster, inject faults, and check the recorded history. "
        "Other commands: test-all, analyze DIR, serve, sim, heal.",
        epilog="Exit codes: 0 valid, 1 invalid, 2 unknown, 3 no verdict because the kit failed or was interrupted.",
    )
    add = parser.add_argument
    add("--list", action="store_true", help="list the workloads, nemeses and mutations")
    add(
        "--workload",
        help="comma-separated workloads (default: register, or the one that detects --mutation)",
    )
    add(
        "--nemesis",
        help="comma-separated faults, or none; omit the target to use all targets; add `combined` to overlap faults",
    )
    add(
        "--time-limit",
        type=_seconds,
        metavar="S",
        help="how long to run the workload under faults (default: 30)",
    )
    add(
        "--liveness",
        type=_seconds,
        default=10.0,
        metavar="S",
        help="how long to keep it running after the faults (default: 10)",
    )
    add(
        "--concurrency",
        type=_positive_count,
        default=9,
        metavar="N",
        help="number of workers (default: 9)",
    )
    add("--rate", type=_rate, default=0.0, help="total requests per second (default: 0, unlimited)")
    add("--seed", type=int, default=1, help="random seed for requests and faults (default: 1)")
    add("--nodes", type=_positive_count, default=3, help="number of servers (default: 3)")
    add(
        "--agents",
        type=_count,
        default=0,
        help="number of client nodes (default: 2 if the run needs any)",
    )
    add(
        "--reads",
        choices=("default", "stale"),
        default="default",
        help="read consistency; stale reads should make the run invalid",
    )
    add(
        "--mutation",
        choices=("", *MUTATIONS),
        default="",
        help="inject a deliberate bug to test the checkers",
    )
    add(
        "--address",
        default="",
        help="use an existing cluster: comma-separated [https://]HOST:PORT",
    )
    add("--out", type=Path, default=Path("store"), help="results directory (default: store)")
    return parser


def available() -> Iterator[str]:
    """Yield the lines of --list, marking what is unavailable on this machine."""
    yield "workloads"
    for name, workload in WORKLOADS.items():
        yield f"  {name:22} {workload.about}{_unavailable_note(workload.needs)}"
    yield "nemeses"
    yield f"  {COMBINED:22} overlap the other requested faults, or all compatible faults if used alone"
    for name, kind in NEMESES.items():
        if name not in PAIRS:
            yield f"  {name:22} {kind.about}{_unavailable_note(kind.needs)}"
    pair = NEMESES[next(iter(PAIRS))]
    yield f"  {'pair-A-during-B':22} {pair.about}: {', '.join(PROCEDURES)}{_unavailable_note(pair.needs)}"
    yield "mutations"
    for name, description in MUTATIONS.items():
        yield f"  {name:22} {description}"


def _unavailable_note(needs: Iterable[str]) -> str:
    missing = all_missing(needs)
    return f"   (unavailable: {missing})" if missing else ""
