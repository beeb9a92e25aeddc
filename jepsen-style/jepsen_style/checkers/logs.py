"""Check that node logs contain no internal errors or secrets."""

import itertools
from collections.abc import Mapping, Sequence

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.workloads.base import CANARY

ACCEPT_RACE_VERSION = "0.1.0"
TRACEBACK = "Traceback (most recent call last)"
SIGNS = (
    TRACEBACK,
    "AssertionError",
    "raft cannot continue",
    "raft cannot go on",  # The same message in older releases.
    "Task exception was never retrieved",
    "This is a bug in nomadpy",
    "a server's state has diverged",
)

# Resource exhaustion errors. Other checkers verify that the node recovers.
REFUSED = ("Cannot allocate memory", "Too many open files", "MemoryError")


def check_logs(texts: Mapping[str, str], *, starved: bool = False) -> Result:
    """texts: logs by node name. starved: memory or processes were limited on purpose. Otherwise, exhaustion is a leak."""
    for node, log_text in sorted(texts.items()):
        lines = log_text.splitlines()
        version = ""
        for number, line in enumerate(lines):
            if line.lstrip().startswith("Version: "):
                version = line.split()[-1]
            if (
                version == ACCEPT_RACE_VERSION
                and TRACEBACK in line
                and _is_accept_race(lines[number + 1 :])
            ):
                continue
            if starved and TRACEBACK in line and _is_resource_exhaustion(lines[number + 1 :]):
                continue
            if any(sign in line for sign in SIGNS):
                return Result(
                    checker="logs",
                    valid=False,
                    summary=f"{node} logged an internal error",
                    offending=[
                        f"{node}: {text}" for text in lines[max(0, number - 1) : number + 30]
                    ],
                )
            if CANARY in line:
                return Result(
                    checker="logs",
                    valid=False,
                    summary=f"{node} logged a secret",
                    # Keep the secret out of the report too.
                    offending=[f"{node}: {line.replace(CANARY, '(redacted)')}"],
                )
    return Result(
        checker="logs",
        valid=True if texts else None,
        summary=f"{len(texts)} logs contain no internal errors or secrets",
    )


def _is_accept_race(after: Sequence[str]) -> bool:
    """Whether a traceback is the harmless one that ACCEPT_RACE_VERSION logs if a connection arrives as it exits."""
    frames = list(itertools.takewhile(lambda line: line.startswith("    "), after))
    return any(line.endswith("in _sock_accept") for line in frames)


def _is_resource_exhaustion(after: Sequence[str]) -> bool:
    """Whether an indented traceback ends with a resource exhaustion error."""
    end = next((line for line in after if line and not line.startswith(" ")), "")
    return any(rejected in end for rejected in REFUSED)
