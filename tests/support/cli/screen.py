"""A pseudoterminal and a minimal screen emulator for CLI tests."""

import codecs
import fcntl
import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import termios
import time

_STEP = re.compile(r"\x1b\[([\d;]*)([A-Za-z])|\x1b\[\?(\d+)([hl])|[\r\n]|[^\x1b\r\n]+|\x1b")


class Screen:
    """Understands the few sequences that our output uses. Wraps lines as terminals do; never scrolls."""

    def __init__(self, columns: int = 80) -> None:
        self.columns = columns
        self.rows: list[str] = [""]
        self.row = self.column = 0
        self.has_color = False

    def feed(self, text: str) -> None:
        for step in _STEP.finditer(text):
            word, letter = step[0], step[2]
            if letter == "A":
                self.row = max(self.row - int(step[1] or 1), 0)
            elif letter == "J":
                del self.rows[self.row + 1 :]
                self.rows[self.row] = self.rows[self.row][: self.column]
            elif letter == "H":
                self.row = self.column = 0
            elif word == "\x1b[2K":
                self.rows[self.row] = ""
            elif letter == "K":
                self.rows[self.row] = self.rows[self.row][: self.column]
            elif letter == "m":
                self.has_color = True
            elif word == "\r":
                self.column = 0
            elif word == "\n":
                self._next_row()
            elif not word.startswith("\x1b"):
                self._write(word)

    @property
    def text(self) -> str:
        return "\n".join(row.rstrip() for row in self.rows).rstrip()

    def _write(self, text: str) -> None:
        for character in text:
            if self.column == self.columns:
                self._next_row()
                self.column = 0
            row = self.rows[self.row].ljust(self.column)
            self.rows[self.row] = row[: self.column] + character + row[self.column + 1 :]
            self.column += 1

    def _next_row(self) -> None:
        self.row += 1
        if self.row == len(self.rows):
            self.rows.append("")


def _take_terminal() -> None:
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    # A shell starts background jobs with SIGINT ignored, and their children inherit that.
    signal.signal(signal.SIGINT, signal.SIG_DFL)


class TerminalProcess:
    """One command on a terminal of its own."""

    def __init__(
        self, *line: str, columns: int = 80, environment: dict[str, str] | None = None
    ) -> None:
        self.screen = Screen(columns)
        self.raw = ""
        self.longest_silence_s = 0.0
        """The longest time for which the screen did not change while `until` was reading."""
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._unfinished = ""
        self._master, slave = pty.openpty()
        self.resize(columns)
        self.process = subprocess.Popen(
            line or (sys.executable,),
            stdin=slave,
            stdout=slave,
            stderr=slave,
            start_new_session=True,
            env={"PYTHONUTF8": "1", **os.environ, "TERM": "xterm", **(environment or {})},
            preexec_fn=_take_terminal,
        )
        os.close(slave)

    def resize(self, columns: int, rows: int = 40) -> None:
        fcntl.ioctl(self._master, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def type(self, keys: str) -> None:
        os.write(self._master, keys.encode())

    def until(self, words: str, limit_s: float = 20.0) -> str:
        """Read until the screen shows something; "" reads to the end. Returns the screen."""
        changed_s = time.monotonic()
        end = changed_s + limit_s
        while not words or words not in self.screen.text:
            remaining_s = end - time.monotonic()
            if remaining_s <= 0 or not select.select([self._master], [], [], remaining_s)[0]:
                raise AssertionError(f"no {words!r} on the screen:\n{self.screen.text}")
            try:
                data = os.read(self._master, 65536)
            except OSError:  # the command has exited
                data = b""
            self.longest_silence_s = max(self.longest_silence_s, time.monotonic() - changed_s)
            if not data:
                assert not words, f"ended without {words!r}:\n{self.screen.text}"
                break
            before = self.screen.text
            self._feed(data)
            if self.screen.text != before:
                changed_s = time.monotonic()
        return self.screen.text

    def settle(self, quiet_s: float = 0.3, limit_s: float = 5.0) -> None:
        """Read until output has arrived and then paused for `quiet_s`."""
        wait_s = limit_s
        while select.select([self._master], [], [], wait_s)[0]:
            try:
                self._feed(os.read(self._master, 65536))
            except OSError:
                return
            wait_s = quiet_s

    def _feed(self, data: bytes) -> None:
        text = self._unfinished + self._decoder.decode(data)
        # A read can end in the middle of a control sequence.
        unfinished = re.search(r"\x1b(\[[\d;?]*)?\Z", text)
        self._unfinished = unfinished[0] if unfinished else ""
        text = text.removesuffix(self._unfinished)
        self.raw += text
        self.screen.feed(text)

    def close(self) -> int:
        """Stop the command if it is still running, and return its exit code."""
        try:
            return self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.process.send_signal(signal.SIGKILL)
            return self.process.wait(10)
        finally:
            os.close(self._master)
