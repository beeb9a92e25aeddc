"""The `top` command, which shows live resource usage by job, allocation, task, or node."""

import contextlib
import os
import select
import sys
import threading
from collections.abc import Iterator
lazy import termios
lazy import tty

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.top.figures import Gatherer, Sample
from nomadpy.cli.commands.top.table import (
    ORDERS,
    VIEWS,
    as_json,
    cells,
    chosen,
    header_of,
    rows_of,
    summary,
)
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.output import say, table
from nomadpy.cli.core.terminal import Line, Span, is_terminal, painted, size_of, wants_color

INTERVAL_S = 2
_KEYS = "j jobs  a allocs  t tasks  n nodes | c CPU  m memory  i name | / filter  q quit"
_VIEW_KEYS = {"j": "jobs", "a": "allocs", "t": "tasks", "n": "nodes"}
_ORDER_KEYS = {"c": "cpu", "m": "memory", "i": "name"}
_SAMPLE_GAP_S = 1.0
"""Agents measure CPU usage between requests, so a single table needs two samples."""


@command(
    "top [options] [jobs|allocs|tasks|nodes]",
    "Show CPU and memory usage by job (the default), allocation, task, or node, highest first. "
    "The jobs view also shows health, and includes unhealthy jobs that have nothing running.\n\n"
    "On a terminal, the display refreshes until you press q. "
    "With -once, or when output is redirected, the command prints one table and exits.",
    flags=(
        text("filter", "Show only rows that contain this text.", "text"),
        number(
            "interval",
            f"The refresh interval in seconds (at least 1). Defaults to {INTERVAL_S}.",
            "s",
        ),
        JSON,
        Flag("once", "Print one table and exit."),
        text("sort", "The sort order: cpu (the default), memory, or name.", "order"),
    ),
    operands=(0, 1),
    examples=("nomadpy top", "nomadpy top -sort memory tasks", "nomadpy top -once nodes"),
)
def top(call: Call) -> int:
    """Show live CPU and memory usage."""
    view, order = call.operand() or "jobs", call.options.text("sort") or "cpu"
    if view not in VIEWS:
        raise UsageError(f'Unknown view "{view}". Use one of: {", ".join(VIEWS)}')
    if order not in ORDERS:
        raise UsageError(f'-sort must be one of {", ".join(ORDERS)}, not "{order}"')
    gatherer, row_filter = Gatherer(call.client), call.options.text("filter")
    live = is_terminal(sys.stdout) and sys.stdin.isatty()
    if live and not call.options.on("once") and not call.wants_data:
        interval_s = max(call.options.number("interval") or INTERVAL_S, 1)
        color = wants_color(call.options, sys.stdout)
        _Live(gatherer, view, order, row_filter, color=color).run(interval_s)
        return 0
    gatherer.round()
    threading.Event().wait(_SAMPLE_GAP_S)
    rows = chosen(rows_of(gatherer.round(), view), order, row_filter)
    if not call.formatted([as_json(row, view) for row in rows]):
        say(table(header_of(view), map(cells, rows)))
    return 0


class _Live:
    """A screen that is redrawn after each sample and keypress."""

    def __init__(
        self, gatherer: Gatherer, view: str, order: str, wanted: str, *, color: bool
    ) -> None:
        self._gatherer = gatherer
        self._view = view
        self._order = order
        self._filter = wanted
        self._typing = False
        self._color = color
        self._sample: Sample | None = None
        self._error = ""
        self._ended = threading.Event()

    def run(self, interval_s: float) -> None:
        """Run until q, Ctrl-C, or EOF. Raises CliError if the first sample fails."""
        self._sample = self._gatherer.round()
        reader = threading.Thread(
            target=self._gather, args=(interval_s,), name="top-gather", daemon=True
        )
        with _full_screen(), contextlib.suppress(KeyboardInterrupt):
            reader.start()
            while not self._ended.is_set():
                self._paint()
                if select.select([sys.stdin], [], [], 0.5)[0]:
                    keys = os.read(sys.stdin.fileno(), 64).decode("utf-8", "replace")
                    if not keys:
                        break
                    for key in [keys] if keys.startswith("\x1b") else keys:
                        self._press(key)
        self._ended.set()

    def _gather(self, interval_s: float) -> None:
        wait_s = min(interval_s, _SAMPLE_GAP_S)
        while not self._ended.wait(wait_s):
            wait_s = interval_s
            try:
                self._sample, self._error = self._gatherer.round(), ""
            except CliError as error:
                self._error = str(error).splitlines()[0]

    def _press(self, key: str) -> None:
        if self._typing:
            if key in ("\r", "\n"):
                self._typing = False
            elif key == "\x1b":
                self._typing, self._filter = False, ""
            elif key in ("\x7f", "\b"):
                self._filter = self._filter[:-1]
            elif key.isprintable():
                self._filter += key
        elif key == "q":
            self._ended.set()
        elif key == "/":
            self._typing = True
        elif key == "\x1b":
            self._filter = ""
        else:
            self._view = _VIEW_KEYS.get(key, self._view)
            self._order = _ORDER_KEYS.get(key, self._order)

    def _paint(self) -> None:
        columns, rows = size_of(sys.stdout)
        lines = self._lines(rows)[:rows]
        screen = "\x1b[K\r\n".join(painted(line, columns, color=self._color) for line in lines)
        encoding = sys.stdout.encoding or "utf-8"
        sys.stdout.write(f"\x1b[H{screen}\x1b[K\x1b[J".encode(encoding, "replace").decode(encoding))
        sys.stdout.flush()

    def _lines(self, height: int) -> list[Line]:
        sample = self._sample
        assert sample is not None
        matches = chosen(rows_of(sample, self._view), self._order, self._filter)
        body = table(header_of(self._view), map(cells, matches[: max(height - 4, 1)])).splitlines()
        last = Span(_KEYS, "dim")
        if self._typing or self._filter:
            last = Span(
                f"filter: {self._filter}{'_' if self._typing else '  (Esc to clear)'}", "cyan"
            )
        if self._error:
            last = Span(self._error, "red")
        return [
            [Span(summary(sample), "bold")],
            [Span(f"{self._view} by {self._order}", "dim")],
            [Span(body[0], "bold")],
            *([Span(line)] for line in body[1:]),
            [last],
        ]


@contextlib.contextmanager
def _full_screen() -> Iterator[None]:
    """Switch to the alternate screen with echo and line editing off, and restore the terminal afterward."""
    stdin = sys.stdin.fileno()
    before = termios.tcgetattr(stdin)
    try:
        tty.setcbreak(stdin)
        sys.stdout.write("\x1b[?1049h\x1b[?25l")
        yield
    finally:
        sys.stdout.write("\x1b[?25h\x1b[?1049l")
        sys.stdout.flush()
        termios.tcsetattr(stdin, termios.TCSADRAIN, before)
