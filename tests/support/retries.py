"""Record the tests that CI retried, and find those that always need their retry.

A test that passed on its retry runs again in fresh processes, until it passes at the first attempt. The earlier tests
of its file run before it, because it may depend on them, or fail only because of them. If they would take too long, it runs alone.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

import pytest

LOG_VARIABLE = "NOMADPY_RETRY_LOG"
ROUNDS = 3
"""With the original failure, a test that fails one time in ten is blamed in one of 10,000 runs."""
_SELECTING = ("NOMADPY_LONG", "NOMADPY_TURN")
"""These decide which parameters a test has."""
_CLEANUP_S = 30


class Retry(NamedTuple):
    """steps: the tests of its file that ran in its process, ending with this one. seconds: how long those took."""

    test: str
    cause: list[str]
    passed: bool
    steps: list[str]
    seconds: float
    python: str
    directory: str
    environment: dict[str, str]


def record(stats, directory):
    """Append a session's retries to the log, if there is one. stats: the terminal reporter's."""
    if not (path := os.environ.get(LOG_VARIABLE)) or not stats.get("rerun"):
        return
    by_file = defaultdict(list)
    reports = [r for group in stats.values() for r in group if isinstance(r, pytest.TestReport)]
    for report in sorted(reports, key=lambda report: report.start):
        by_file[_place(report)].append(report)
    with open(path, "a") as log:
        for failure in {report.nodeid: report for report in reversed(stats["rerun"])}.values():
            in_file = by_file[_place(failure)]
            own = [report for report in in_file if report.nodeid == failure.nodeid]
            steps = [report for report in in_file if report.start <= own[-1].start]
            lines = failure.longreprtext.splitlines()
            retry = Retry(
                test=failure.nodeid,
                cause=[line[:300] for line in lines if line.startswith((">", "E "))][:8],
                passed=not any(report.failed for report in own),
                steps=list(dict.fromkeys(report.nodeid for report in steps)),
                seconds=sum(report.duration for report in steps),
                python=sys.executable,
                directory=str(directory),
                environment={name: os.environ.get(name, "") for name in _SELECTING},
            )
            print(json.dumps(retry._asdict()), file=log)


def _place(report):
    return getattr(report, "worker_id", ""), report.nodeid.partition("::")[0]


def read(path):
    return [Retry(**json.loads(line)) for line in Path(path).read_text().splitlines()]


def repeat(retry, remaining_s):
    """Run the test in a fresh process. Return "passed" or "retried", or "unknown" if this run shows neither."""
    if remaining_s <= 0:
        return "unknown"
    steps = retry.steps if retry.seconds < remaining_s else [retry.test]
    print(f"Running {retry.test} again, after {len(steps) - 1} earlier tests", flush=True)
    with tempfile.NamedTemporaryFile() as log:
        environment = os.environ | retry.environment | {"CI": "1", LOG_VARIABLE: log.name}
        command = [retry.python, "-m", "pytest", "--tb=short", *steps]
        with subprocess.Popen(command, cwd=retry.directory, env=environment) as process:
            try:
                process.wait(remaining_s)
            except subprocess.TimeoutExpired:
                _interrupt(process)
        if process.returncode != 0:
            return "unknown"
        return "retried" if any(again.test == retry.test for again in read(log.name)) else "passed"


def _interrupt(process):
    """Let the fixtures stop their clusters."""
    process.send_signal(signal.SIGINT)
    try:
        process.wait(_CLEANUP_S)
    except subprocess.TimeoutExpired:
        process.kill()


def check(retries, limit_s):
    """Print a verdict for each test that passed on its retry, and return whether none always needs it."""
    deadline_s = time.monotonic() + limit_s
    suspects = [(retry, []) for retry in retries if retry.passed]
    for _ in range(ROUNDS):
        for retry, outcomes in suspects:
            if "passed" not in outcomes:
                outcomes.append(repeat(retry, deadline_s - time.monotonic()))
    is_ok = True
    for retry, outcomes in suspects:
        if "passed" in outcomes:
            print(f"Flaky: {retry.test} passed without a retry in a fresh process.")
        elif outcomes.count("retried") == ROUNDS:
            print(f"FAILED: {retry.test} also needed its retry in {ROUNDS} fresh processes.")
            is_ok = False
        else:
            print(
                f"Undecided: {retry.test} needed its retry in {outcomes.count('retried')} fresh processes. "
                "The others failed or ran out of time. Run its file to find out whether it always does."
            )
    return is_ok


def main(arguments):
    parser = argparse.ArgumentParser(prog="./run test-retried", description=__doc__)
    parser.add_argument("log", type=Path, help=f"the file that {LOG_VARIABLE} named")
    parser.add_argument("--seconds", type=float, default=3600, help="the time limit for all tests")
    parser.add_argument("--list", action="store_true", help="only print the first failures")
    options = parser.parse_args(arguments)
    if not options.log.is_file():
        parser.error(f"{options.log} does not exist")
    retries = read(options.log)
    if not options.list:
        return 0 if check(retries, options.seconds) else 1
    for retry in retries:
        print(retry.test, *retry.cause, sep="\n    ")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
