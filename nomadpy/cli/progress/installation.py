"""Show the output of apt and pip as one live line per host."""

from __future__ import annotations

import contextlib
import sys
import threading
from collections.abc import Callable, Iterator

from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.terminal import is_terminal, wants_color

Report = Callable[[str], None]


class InstallationProgress:
    """The display is live only while a step runs, so that it never covers a prompt. Thread-safe."""

    def __init__(self, options: Options) -> None:
        self._board = None
        self._steps = 0
        self._lock = threading.Lock()
        if is_terminal(sys.stdout) and not options.on("verbose"):
            from nomadpy.cli.progress.board import Board

            self._board = Board(color=wants_color(options, sys.stdout))

    @contextlib.contextmanager
    def step(self, host: str, result: str, print_line: Report) -> Iterator[Report]:
        """Yield the receiver of a step's progress. print_line: gets its warnings or, without a terminal, every line."""
        if (board := self._board) is None:
            yield print_line
            return

        def report(text: str) -> None:
            if text.startswith("Lost the connection"):
                board.close()  # ssh may prompt for a password.
            if text.startswith(("Warning", "Lost the connection")):
                print_line(text)
            else:
                board.update(host, text)

        with self._lock:
            self._steps += 1
        try:
            yield report
        except BaseException:
            board.update(host, "The installation did not finish", "bad")
            raise
        else:
            board.update(host, result, "good")
        finally:
            with self._lock:
                self._steps -= 1
                if not self._steps:
                    board.close()
