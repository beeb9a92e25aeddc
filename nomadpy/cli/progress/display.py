"""What shows that a long command is at work: a live `Board` in a terminal, and a `Heartbeat` anywhere else."""

import contextlib
import math
import sys
import textwrap
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Literal, Protocol

from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.output import duration, say
from nomadpy.cli.core.terminal import is_terminal, size_of
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND

State = Literal["busy", "good", "warning", "bad"]

QUIET_S = 7.0
"""Keeps every silence under ten seconds, even on a machine that is slow to wake a thread."""


class Display(Protocol):
    """A row for each host, image or service, and the command's current step. Thread-safe."""

    def update(
        self, name: str, text: str, state: State = "busy", fraction: float | None = None
    ) -> None:
        """Add or change a row. fraction: how much of a transfer is done."""

    def show_step(self, text: str) -> None:
        """Set what to show while no row is busy."""

    def paused(self) -> AbstractContextManager[None]:
        """Write nothing during a block that may prompt."""

    def close(self) -> None:
        """Stop until the next row or step."""


def is_live(options: Options) -> bool:
    """Return whether a command's progress is redrawn in place."""
    return is_terminal(sys.stdout) and not options.on("verbose")


class Heartbeat:
    """A `Display` that prints a line with the busy rows, or else the step, after QUIET_S without other output."""

    def __init__(self) -> None:
        self._rows: dict[str, str] = {}
        self._step = ""
        self._pauses = 0
        self._began_s = self._printed_s = 0.0
        self._stop: threading.Event | None = None
        self._lock = threading.Lock()

    def update(
        self, name: str, text: str, state: State = "busy", fraction: float | None = None
    ) -> None:
        """See Display."""
        with self._lock:
            if state == "busy":
                self._rows[name] = text if fraction is None else f"{text} ({fraction:.0%})"
                self._start()
            else:
                self._rows.pop(name, None)

    def show_step(self, text: str) -> None:
        """See Display."""
        with self._lock:
            self._step = text
            self._start()

    def postpone(self) -> None:
        """Note that the command has just printed something."""
        self._printed_s = SystemClock.monotonic()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """See Display. Without a terminal to read from, nothing prompts."""
        may_prompt = int(sys.stdin.isatty())
        with self._lock:
            self._pauses += may_prompt
        try:
            yield
        finally:
            with self._lock:
                self._pauses -= may_prompt

    def close(self) -> None:
        """See Display."""
        with self._lock:
            if self._stop:
                self._stop.set()
            self._rows, self._step, self._stop = {}, "", None

    def _start(self) -> None:
        if self._stop is None:
            self._began_s = self._printed_s = SystemClock.monotonic()
            self._stop = threading.Event()
            threading.Thread(
                target=self._beat, args=(self._stop,), name="heartbeat", daemon=True
            ).start()

    def _beat(self, stop: threading.Event) -> None:
        while not stop.wait(self._printed_s + QUIET_S - SystemClock.monotonic()):
            with self._lock:
                now_s = SystemClock.monotonic()
                if stop.is_set() or now_s < self._printed_s + QUIET_S:
                    continue
                self._printed_s = now_s
                rows = "; ".join(f"{name}: {text}" for name, text in self._rows.items())
                if (rows or self._step) and not self._pauses:
                    elapsed = duration(int((now_s - self._began_s) * SECOND))
                    # The command's own next line reports a closed pipe.
                    with contextlib.suppress(OSError):
                        say(one_line(f"After {elapsed}: {rows or self._step}"))


def wrapped(text: str) -> str:
    """Break long lines between words. A suggested command or DNS record, and a task's output, stay in one piece."""
    width, lines = max(40, size_of(sys.__stdout__ or sys.stdout)[0] - 1), []
    for line in text.split("\n"):
        if len(line) <= width or line.lstrip().startswith(("|", "nomadpy ")):
            lines.append(line)
            continue
        indent = " " * (len(line) - len(line.lstrip()) + 2)
        marker = next((word for word in ("run: ", "record: ") if word in line), "run: ")
        prose, marker, literal = line.partition(marker)
        lines += textwrap.wrap(
            prose + marker,
            width,
            subsequent_indent=indent,
            break_long_words=False,
            break_on_hyphens=False,
        )
        lines += [indent + literal] if literal else []
    return "\n".join(lines)


def erase(text: str) -> None:
    """Remove the text that was printed last from a terminal, unless some of it has scrolled away."""
    columns, rows = size_of(sys.stdout)
    count = sum(max(1, math.ceil(len(line) / columns)) for line in text.split("\n"))
    if count < rows:
        print(f"\x1b[{count}A\x1b[J", end="", flush=True)
