"""Run programs on the host and report their progress."""

from __future__ import annotations

import collections
import contextlib
import os
import shutil
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Self

Report = Callable[[str], None]

_SYSTEM_PATH = (
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin:/root/.cargo/bin"
)
_SHOWN_LINES = 15


class Detail(str):
    """Progress that is too frequent to print by default. fraction: how much of a transfer is done."""

    fraction: float | None

    def __new__(cls, text: str, fraction: float | None = None) -> Self:
        detail = super().__new__(cls, text)
        detail.fraction = fraction
        return detail


class HostError(Exception):
    """An operation failed. The message is for the user."""


def is_installed(program: str) -> bool:
    """Return whether a program exists, given its name or absolute path."""
    return shutil.which(program, path=_environment()["PATH"]) is not None


def attempt(
    *command: str | Path, stdin: str = "", timeout_s: float = 600
) -> subprocess.CompletedProcess[str]:
    """Run a program and return the result. If it cannot start or times out, the exit code is -1."""
    try:
        return subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            text=True,
            errors="replace",
            env=_environment(),
            cwd="/",
            timeout=timeout_s,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return subprocess.CompletedProcess(command, -1, "", f"timed out after {timeout_s:.0f}s")
    except OSError as error:
        return subprocess.CompletedProcess(command, -1, "", str(error))


def run(*command: str | Path, doing: str, stdin: str = "", timeout_s: float = 600) -> str:
    """Return a program's output. Raises HostError, in which `doing` completes "Error ..."."""
    result = attempt(*command, stdin=stdin, timeout_s=timeout_s)
    if result.returncode:
        lines = (result.stderr or result.stdout).strip().splitlines()[-_SHOWN_LINES:]
        raise HostError(f"Error {doing}: " + "\n".join(lines))
    return result.stdout


def stream(
    *command: str | Path,
    doing: str,
    report: Report,
    shown: tuple[str, ...] = ("",),
    stdin: str = "",
    variables: Mapping[str, str] | None = None,
    log: Path | None = None,
) -> None:
    """Run a program, and report the lines of its output that start with one of `shown`. Raises HostError.

    log: a file to which all of the output is appended.
    """
    hidden = collections.deque[str](maxlen=_SHOWN_LINES)
    with subprocess.Popen(
        command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        env={**_environment(), **(variables or {})},
        cwd="/",
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        with contextlib.suppress(BrokenPipeError), process.stdin:
            process.stdin.write(stdin)
        for line in filter(None, map(str.rstrip, process.stdout)):
            (report if line.startswith(shown) else hidden.append)(line)
            if log:
                # A full disk is for the program to report.
                with contextlib.suppress(OSError), log.open("a", encoding="utf-8") as file:
                    file.write(f"{line}\n")
    if process.returncode:
        hidden.extend([f"The full output is in {log} on the host."] if log else [])
        raise HostError("\n".join([f"Error {doing} (exit code {process.returncode}).", *hidden]))


def _environment() -> dict[str, str]:
    path = ":".join(filter(None, (os.environ.get("PATH"), _SYSTEM_PATH)))
    return {**os.environ, "PATH": path, "LC_ALL": "C.UTF-8"}
