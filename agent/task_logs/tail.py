"""Find where a stream's last lines start, without reading the rest."""

from nomadpy.agent.task_logs.sources import LogFiles, Segment
from nomadpy.models.calls.job_logs import LogPosition

_FIRST_WINDOW = 64 * 1024
_GROWTH = 8
_MAX_WINDOW = 32 << 20


def tail_position(files: LogFiles, name: str, lines: int) -> LogPosition | None:
    """Return a position before at least this many last lines, or None to read everything. Blocks, and raises OSError."""
    # The first of those lines starts after one more newline.
    newlines = lines + 1
    for number in reversed(files.numbers(name)):
        window = _FIRST_WINDOW
        while True:
            # Segments read only forward, so each window needs a new one.
            segment = files.open(name, number)
            start = max(segment.start, segment.size - window)
            data = _read(segment, start)
            count = data.count(b"\n")
            if count >= newlines:
                return LogPosition(number, start + len(data.rsplit(b"\n", newlines)[0]) + 1)
            if start == segment.start:
                break
            window *= _GROWTH
            if window > _MAX_WINDOW:
                return None
        newlines -= count
    return None


def _read(segment: Segment, start: int) -> bytes:
    return segment.read(start, segment.size - start) if segment.size > start else b""
