"""Read one task's raw output after its allocation was garbage collected."""

import asyncio
from collections.abc import AsyncIterator, Iterator

from nomadpy.agent.task_logs.reader import FRAME_BYTES, check
from nomadpy.agent.task_logs.sources import LogFiles
from nomadpy.models.calls import LogsRead
from nomadpy.models.nodes.stats import StreamFrame
from nomadpy.runtime.errors import NotFoundError


async def retained_frames(files: LogFiles, request: LogsRead) -> AsyncIterator[StreamFrame]:
    """Yield the same frames as RotatedLogs, but end even with `follow`. Raises InvalidRequestError, NotFoundError."""
    check(request.type, request.origin, request.offset)
    frames = _read(files, request)
    try:
        while frame := await asyncio.to_thread(lambda: next(frames, None)):
            yield frame
    except OSError as error:
        raise NotFoundError(f"failed to read the retained logs: {error.strerror}") from error


def _read(files: LogFiles, request: LogsRead) -> Iterator[StreamFrame]:
    name = f"{request.task}.{request.type}"
    segments = {number: files.open(name, number) for number in files.numbers(name)}
    total = sum(segment.size - segment.start for segment in segments.values())
    skip = request.offset if request.origin == "start" else total - request.offset
    for number, segment in segments.items():
        position = segment.start + max(skip, 0)
        skip -= segment.size - segment.start
        while position < segment.size and (data := segment.read(position, FRAME_BYTES)):
            position += len(data)
            yield StreamFrame(file=f"alloc/logs/{name}.{number}", data=data, offset=position)
