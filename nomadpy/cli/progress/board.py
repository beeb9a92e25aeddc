"""A live display with one line per service, image or host. Import it only for a terminal, because it loads Rich."""

import contextlib
import sys
import threading
from collections.abc import Iterator
from typing import Literal, NamedTuple

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.spinner import Spinner
from rich.table import Table
from rich.text import Text

from nomadpy.cli.progress.display import State
from nomadpy.cli.progress.rollout import clock_text
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

_MARKS = {"good": ("✓", "+", "green"), "warning": ("!", "!", "yellow"), "bad": ("✗", "x", "red")}
_CLOCK = SystemClock()


class _Row(NamedTuple):
    text: str
    state: State
    fraction: float | None
    began_s: float
    ended_s: float | None


class Board:
    """A `Display` that appears with its first row or step. Until `close`, whatever the program prints goes above it. Thread-safe."""

    def __init__(self, *, color: bool) -> None:
        # Soft wrapping keeps a suggested command on one line, so that it can be copied.
        self._console = Console(
            file=sys.stdout,
            force_terminal=True,
            color_system="standard" if color else None,
            soft_wrap=True,
            markup=False,
            emoji=False,
            highlight=False,
        )
        self._is_ascii = self._console.options.ascii_only
        self._spinner = Spinner("line" if self._is_ascii else "dots", style="cyan")
        self._rows: dict[str, _Row] = {}
        self._step: _Row | None = None
        self._pauses = 0
        self._live: Live | None = None
        self._lock = threading.Lock()

    def update(
        self, name: str, text: str, state: State = "busy", fraction: float | None = None
    ) -> None:
        """Add or change a row. With `fraction`, it has a progress bar. Its timer runs while it is busy."""
        with self._lock:
            now_s = _CLOCK.monotonic()
            old = self._rows.get(name, _Row("", "busy", None, now_s, None))
            ended_s = None if state == "busy" else old.ended_s or now_s
            # The drawing thread reads the rows without the lock.
            self._rows = self._rows | {name: _Row(text, state, fraction, old.began_s, ended_s)}
            self._start()

    def show_step(self, text: str) -> None:
        """Set the last line, which appears while no row is busy and is erased in the end."""
        with self._lock:
            self._step = _Row(text, "busy", None, _CLOCK.monotonic(), None)
            self._start()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Erase the display during a block that may prompt."""
        with self._lock:
            self._pauses += 1
            self._erase()
        try:
            yield
        finally:
            with self._lock:
                self._pauses -= 1
                self._start()

    def clear(self) -> None:
        """Remove the rows."""
        with self._lock:
            self._rows = {}

    def close(self) -> None:
        """Leave the rows on the screen. A later update starts a new display."""
        with self._lock:
            rows = list(self._rows.items())
            self._rows, self._step = {}, None
            self._erase()
            if rows:
                self._console.print(self._table(rows, Text("-")), soft_wrap=False)

    def print(self, text: str, state: State) -> None:
        """Print a permanent line with a mark."""
        self._console.print(Text.assemble(self._mark(state), " ", self._text(text)))

    def _start(self) -> None:
        if self._live is None and (self._rows or self._step) and not self._pauses:
            self._live = Live(
                console=self._console,
                get_renderable=self._render,
                transient=True,
                redirect_stderr=sys.stderr.isatty(),
            )
            self._live.start()
            # A killed command could not restore a hidden cursor.
            self._console.show_cursor()

    def _erase(self) -> None:
        if self._live is not None:
            self._live.stop()
            self._live = None

    def _render(self) -> RenderableType:
        rows, step = list(self._rows.items()), self._step
        if step is None or any(row.state == "busy" for _, row in rows):
            return self._fitted(rows)
        return Group(self._fitted(rows), self._table([("", step)], self._spinner))

    def _fitted(self, rows: list[tuple[str, _Row]]) -> Table:
        room = max(1, self._console.height - 3)
        if len(rows) <= room:
            return self._table(rows, self._spinner)
        # Lines that scroll off the screen cannot be redrawn.
        rows.sort(key=lambda pair: pair[1].state == "good")
        table = self._table(rows[:room], self._spinner)
        table.add_row("", "", f"and {len(rows) - room} more")
        return table

    def _table(self, rows: list[tuple[str, _Row]], busy: RenderableType) -> Table:
        overflow: Literal["crop", "ellipsis"] = "crop" if self._is_ascii else "ellipsis"
        table = Table.grid(padding=(0, 1), expand=True)
        # The terminal echoes ^C after the last row, and a wrapped row would not be erased.
        table.width = min(self._console.width - 3, 120)
        table.add_column(no_wrap=True)
        table.add_column(no_wrap=True, overflow=overflow, style="bold", max_width=30)
        table.add_column(no_wrap=True, overflow=overflow, ratio=1)
        table.add_column(no_wrap=True, overflow=overflow, style="dim", justify="right")
        for name, row in rows:
            status: RenderableType = self._text(row.text)
            if row.fraction is not None:
                with_bar = Table.grid(padding=(0, 1))
                with_bar.add_row(ProgressBar(1, row.fraction, width=20), status)
                status = with_bar
            elapsed_s = (row.ended_s or _CLOCK.monotonic()) - row.began_s
            mark = busy if row.state == "busy" else self._mark(row.state)
            table.add_row(
                mark, self._text(name), status, clock_text(elapsed_s) if elapsed_s > 0 else ""
            )
        return table

    def _mark(self, state: State) -> Text:
        symbol, letter, color = _MARKS[state]
        return Text(letter if self._is_ascii else symbol, color)

    def _text(self, text: str) -> Text:
        encoding = self._console.encoding
        return Text(one_line(text).encode(encoding, "replace").decode(encoding))
