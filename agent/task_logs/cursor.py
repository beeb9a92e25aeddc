"""Read one output stream as timestamped lines, across rotation and garbage collection."""

import struct
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime
from functools import lru_cache
from typing import NamedTuple

from nomadpy.agent.task_logs.sources import LogFiles, ReplacedError, Segment
from nomadpy.models.calls.job_logs import LogPosition

MAX_LINE_BYTES = 64 * 1024
"""Longer lines are split. This is also the size of one read."""
_MAX_PIECE_LINES = 1024
_MARK = struct.Struct("<QQ")
_MARKS_PER_READ = 512
_QUICK_CHECKS = 30
"""How many times in a row an idle stream gets only a quick check, which misses files that the task rearranged."""


class Piece(NamedTuple):
    """Consecutive lines whose first bytes were written at the same time.

    data: includes newlines. It is empty if the piece only reports progress. end: where reading resumes after it.
    approximate: the writer recorded no time. partial: the line continues in the next piece.
    """

    time_ns: int
    data: bytes
    end: LogPosition
    approximate: bool = False
    partial: bool = False

    @property
    def line_count(self) -> int:
        """The length of `lines()`."""
        return self.data.count(b"\n", 0, -1) + 1 if self.data else 0

    def lines(self) -> list[str]:
        """Return the lines without their endings."""
        return as_text(self.data).removesuffix("\n").split("\n") if self.data else []


def as_text(data: bytes) -> str:
    r"""Decode task output. CRLF becomes LF, and invalid UTF-8 is spelled out, as in `\xff`."""
    return data.decode("utf-8", "backslashreplace").replace("\r\n", "\n")


def timestamp(time_ns: int) -> str:
    """Format a time as RFC 3339 in UTC, with six decimals so that timestamps sort as text."""
    seconds, nanos = divmod(time_ns, 1_000_000_000)
    return f"{_whole_seconds(seconds)}.{nanos // 1000:06d}Z"


@lru_cache(maxsize=16)
def _whole_seconds(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")


class _Marks:
    """The unread marks of one segment, as (offset, time)."""

    def __init__(self, segment: Segment) -> None:
        self._segment = segment
        self._loaded: deque[tuple[int, int]] = deque()
        self._current_ns: int | None = None

    def between(self, start: int, end: int) -> tuple[int, bool, list[tuple[int, int]]]:
        """Return the time of the byte at `start`, whether that is approximate, and the later marks before `end`."""
        while (mark := self._peek()) and mark[0] <= start:
            self._current_ns = self._loaded.popleft()[1]
        approximate = self._current_ns is None
        first_ns = self._current_ns or (mark[1] if mark else self._segment.modified_ns)
        later = []
        while (mark := self._peek()) and mark[0] < end:
            later.append(self._loaded.popleft())
            self._current_ns = mark[1]
        return first_ns, approximate, later

    def offset_of(self, since_ns: int) -> int:
        """Return the offset of the first byte written at or after a time, or the segment's size."""
        while (mark := self._peek()) and mark[1] < since_ns:
            self._current_ns = self._loaded.popleft()[1]
        if self._current_ns is None and (mark or self._segment.modified_ns >= since_ns):
            return 0
        return min(mark[0], self._segment.size) if mark else self._segment.size

    def _peek(self) -> tuple[int, int] | None:
        if not self._loaded:
            data = self._segment.read_marks(_MARKS_PER_READ * _MARK.size)
            self._loaded.extend(_MARK.iter_unpack(data))
        return self._loaded[0] if self._loaded else None


class Cursor:
    """A reader's place in one stream. It holds no descriptors. All methods block.

    lost_files: how many files were deleted or unreadable before the cursor reached their end. problem: the reason for
    the last one.
    """

    def __init__(
        self,
        files: LogFiles,
        name: str,
        *,
        position: LogPosition | None = None,
        since_ns: int = 0,
        follow: bool = True,
        wanted: Callable[[bytes], bool] | None = None,
    ) -> None:
        """position: None starts at the oldest file. wanted: returns False for a block of lines that can be skipped.

        follow: False ends soon after the first read's newest file, even if the task writes faster than we read.
        """
        self._files = files
        self._name = name
        self._since_ns = since_ns
        self._wanted = wanted
        self._follow = follow
        self._last_number: int | None = None
        self._number, self._offset = position or (-1, 0)
        self._open: tuple[Segment, _Marks] | None = None
        self._number_is_done = position is None
        # The start of a line whose end has not been read.
        self._carry = b""
        self._carry_time = (0, False)
        self._skip_line = False
        self._quick_checks = 0
        self.lost_files = 0
        self.problem = ""

    def read(self, *, final: bool) -> list[Piece] | None:
        """Read one block, which may complete no line. Returns None at the end of what has been written.

        final: treat the end as the end of a line. Raises OSError if the log directory is unreadable.
        """
        if self._quick_checks and not final:
            self._quick_checks -= 1
            if self._files.looks_idle(self._name, self._number, self._offset):
                return None
        self._quick_checks = 0
        if self._open is None and not self._open_next():
            return self._flush() if final else None
        assert self._open is not None
        segment, marks = self._open
        try:
            data = segment.read(self._offset, MAX_LINE_BYTES - len(self._carry))
            if not data:
                if self._files.numbers(self._name)[-1:] <= [self._number]:
                    self._quick_checks = _QUICK_CHECKS
                    return self._flush() if final else None
                # The file is complete now that the next one exists.
                data = segment.read(self._offset, MAX_LINE_BYTES - len(self._carry))
            if data:
                return self._split(data, marks)
        except ReplacedError:
            self._open, self._offset = None, 0
            return self._flush() or []
        except FileNotFoundError:
            # It was rotated away, or moved to the archive.
            self._open = None
            return []
        except OSError as error:
            self._lose(1, f"{self._name}.{self._number} is unreadable: {error.strerror or error}")
        self._open, self._number_is_done = None, True
        return []

    def _open_next(self) -> bool:
        """Open the file at the current position, or else the next one. Returns False if there is none."""
        numbers = self._files.numbers(self._name)
        if numbers == [0] and self._number > 0:
            # The task deleted its logs and restarted, which restarts the numbering.
            self._number, self._number_is_done = -1, True
        if not self._follow and self._last_number is None and numbers:
            # The next file has the rest of the newest file's last line.
            self._last_number = numbers[-1] + 1
        for number in numbers:
            expected = self._number + self._number_is_done
            if number < expected:
                continue
            if self._last_number is not None and expected > self._last_number:
                return False
            if number > expected and self._number >= 0:
                self._lose(number - expected, "rotated away")
            if number != self._number:
                self._number, self._offset = number, 0
            try:
                self._open_current()
            except FileNotFoundError:
                self._lose(1, "rotated away")
            except OSError as error:
                self._lose(1, f"{self._name}.{number} is unreadable: {error.strerror or error}")
            self._number_is_done = self._open is None
            if self._open is not None:
                return True
        return False

    def _open_current(self) -> None:
        segment = self._files.open(self._name, self._number)
        marks = _Marks(segment)
        if self._offset < segment.start:
            self._lose(1, "only its end was retained")
            self._offset = segment.start
        if self._since_ns and not self._carry:
            first = marks.offset_of(self._since_ns)
            if first > self._offset:
                # The previous byte shows whether `first` starts a line.
                self._offset, self._skip_line = first - 1, True
        self._open = segment, marks

    def _lose(self, files: int, problem: str) -> None:
        self.lost_files += files
        self.problem = problem
        self._skip_line = False
        if self._carry and not self._carry.endswith(b"\n"):
            # What follows the gap is not the rest of this line.
            self._carry = self._carry[: MAX_LINE_BYTES - 2] + b"\n"

    def _split(self, data: bytes, marks: _Marks) -> list[Piece]:
        """Cut the carried bytes and a new block into pieces, and carry the unfinished line."""
        time_ns, approximate, later = marks.between(self._offset, self._offset + len(data))
        buffer = self._carry + data
        base = self._offset - len(self._carry)
        if self._carry:
            later.insert(0, (self._offset, time_ns))
            time_ns, was_approximate = self._carry_time
        else:
            was_approximate = approximate
        first_mark = self._offset
        self._offset += len(data)

        start = 0
        if self._skip_line:
            start = buffer.find(b"\n") + 1
            if not start:
                return []
            self._skip_line = False
        cut = buffer.rfind(b"\n") + 1
        skip = self._wanted is not None and cut > start and not self._wanted(buffer[start:cut])
        pieces: list[Piece] = []

        def emit(end: int) -> int:
            if not skip and time_ns >= self._since_ns:
                for low, high in _spans(buffer, start, end):
                    after = LogPosition(self._number, max(base + high, 0))
                    pieces.append(Piece(time_ns, buffer[low:high], after, was_approximate))
            return end

        for offset, mark_ns in later:
            if offset - base > start:
                # A line has the time of its first byte, so a mark applies from the next line on.
                boundary = buffer.find(b"\n", offset - base - 1) + 1
                if not boundary:
                    break
                start = emit(boundary)
            time_ns, was_approximate = mark_ns, approximate and offset == first_mark
        emit(cut)

        if not cut and len(buffer) >= MAX_LINE_BYTES:
            cut = character_start(buffer, len(buffer) - 1)
            if time_ns >= self._since_ns:
                after = LogPosition(self._number, max(base + cut, 0))
                pieces.append(Piece(time_ns, buffer[:cut], after, was_approximate, partial=True))
        self._carry, self._carry_time = buffer[cut:], (time_ns, was_approximate)
        if cut and not pieces:
            pieces.append(Piece(time_ns, b"", LogPosition(self._number, max(base + cut, 0))))
        return pieces

    def _flush(self) -> list[Piece] | None:
        carry, self._carry = self._carry, b""
        time_ns, approximate = self._carry_time
        if not carry or time_ns < self._since_ns:
            return None
        return [Piece(time_ns, carry, LogPosition(self._number, self._offset), approximate)]


def _spans(buffer: bytes, start: int, end: int) -> list[tuple[int, int]]:
    """Split whole lines into spans of at most _MAX_PIECE_LINES, because each line is encoded with its labels."""
    if end - start <= _MAX_PIECE_LINES or buffer.count(b"\n", start, end) <= _MAX_PIECE_LINES:
        return [(start, end)] if end > start else []
    spans = []
    while start < end:
        cut = buffer.find(b"\n", start + _MAX_PIECE_LINES - 1, end) + 1 or end
        spans.append((start, cut))
        start = cut
    return spans


def character_start(data: bytes, index: int) -> int:
    """Return the start of the UTF-8 character at `index`, or `index` if the data is not UTF-8."""
    for candidate in range(index, index - 4, -1):
        if data[candidate] & 0xC0 != 0x80:
            return candidate
    return index
