"""Run a mapper, combiner or reducer, and collect its counters.

Input and output are files instead of pipes, so a program can safely stop reading early or write before it reads.
"""

from __future__ import annotations

import os
import re
import subprocess
import threading
from collections import Counter, deque
from collections.abc import Callable
from pathlib import Path
from typing import IO

from .protocol import AttemptError, Recipe

MAX_COUNTERS = 120
_POLL_INTERVAL_S = 0.5
_COUNTER = re.compile(r"reporter:counter:([^,]{1,128}),([^,]{1,128}),\s*([-+]?[0-9]{1,19})")


class Programs:
    """Runs an attempt's programs. `counters` holds what they reported, keyed by "GROUP,NAME"."""

    def __init__(self, recipe: Recipe, folder: Path, environment: dict[str, str]) -> None:
        self._recipe = recipe
        self._directory = folder
        self._environment = environment
        self._last_lines: deque[str] = deque(maxlen=20)
        self._reports = 0
        self.counters: Counter[str] = Counter()

    def run(self, role: str, command: str, source: Path) -> Path:
        """Run a program, delete `source`, and return the output file. Raises AttemptError, possibly leaving processes running."""
        if not command:
            return source
        target = source.with_name(f"{role}-output")
        self._last_lines.clear()
        with source.open("rb") as stdin, target.open("ab") as stdout:
            process = subprocess.Popen(
                ["/bin/sh", "-c", command],
                stdin=stdin,
                stdout=stdout,
                stderr=subprocess.PIPE,
                cwd=self._directory,
                env=self._environment,
            )
            finished = self._wait(
                process, lambda: (os.lseek(stdin.fileno(), 0, os.SEEK_CUR), target.stat().st_size)
            )
        if problem := self._problem(process.returncode if finished else None):
            raise AttemptError("\n".join([f"the {role} {problem}", *self._last_lines.copy()]))
        source.unlink()
        return target

    def _problem(self, code: int | None) -> str:
        if code is None:
            return f"made no progress for {self._recipe.timeout_s:g} s (-timeout)"
        if code in (-9, 137):
            return "was killed, possibly because it ran out of memory (-memory)"
        if code not in self._recipe.exit_codes:
            return f"failed with exit code {code}" if code >= 0 else f"was killed by signal {-code}"
        if len(self.counters) > MAX_COUNTERS:
            return f"reported more than {MAX_COUNTERS} counters"
        return ""

    def _wait(self, process: subprocess.Popen[bytes], position: Callable[[], object]) -> bool:
        """Return True if the program exits, or False if it stops making progress."""

        def follow() -> None:
            assert process.stderr is not None
            with process.stderr:
                self._read_reports(process.stderr)
            process.wait()

        follower = threading.Thread(target=follow, daemon=True)
        follower.start()
        before, idle_s = None, 0.0
        while follower.is_alive():
            now = (position(), self._reports)
            before, idle_s = now, idle_s + _POLL_INTERVAL_S if now == before else 0.0
            if 0 < self._recipe.timeout_s <= idle_s:
                return False
            follower.join(_POLL_INTERVAL_S)
        return True

    def _read_reports(self, stderr: IO[bytes]) -> None:
        while raw := stderr.readline(2048):
            line = raw.decode("utf-8", "replace").rstrip()
            self._reports += line.startswith("reporter:")
            match = _COUNTER.fullmatch(line)
            if match is None:
                self._last_lines.append(f"  {line}")
            elif len(self.counters) <= MAX_COUNTERS:
                self.counters[f"{match[1]},{match[2]}"] += int(match[3])
