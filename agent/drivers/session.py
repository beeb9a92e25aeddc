"""Merge an exec session's output and exit status into one event stream."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

from nomadpy.agent.drivers.base import ExecInput, ExecOutput

Put = Callable[[ExecOutput], Awaitable[None]]
_BUFFERED = 64
_MAX_CELLS = 0xFFFF  # the limit on a terminal's rows and columns


async def merge(produce: Callable[[Put], Awaitable[None]]) -> AsyncIterator[ExecOutput]:
    """Yield events from `produce` until it emits an exit or fails. It is canceled if the reader stops early.

    A slow reader applies backpressure to the command. Errors from `produce` are raised unwrapped.
    """
    queue: asyncio.Queue[ExecOutput | BaseException] = asyncio.Queue(_BUFFERED)

    async def run() -> None:
        try:
            await produce(queue.put)
        except Exception as error:  # noqa: BLE001 - the task's life ends here, the reader gets it
            await queue.put(_innermost(error))

    async with asyncio.TaskGroup() as group:
        task = group.create_task(run(), name="exec-session")
        failure: BaseException | None = None
        try:
            while True:
                item = await queue.get()
                if isinstance(item, BaseException):
                    failure = item
                    break
                yield item
                if item.channel == "exit":
                    break
        except GeneratorExit:
            # Raising inside the task group would wrap it in an exception group.
            failure = None
        task.cancel()
    if failure is not None:
        raise failure


def _innermost(error: Exception) -> Exception:
    """Return the first underlying error in nested exception groups."""
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return error


async def pump_inputs(
    inputs: AsyncIterator[ExecInput],
    *,
    write: Callable[[bytes], Awaitable[None]],
    close: Callable[[], Awaitable[None]],
    resize: Callable[[int, int], Awaitable[None]],
) -> None:
    """Forward the user's input events until they end. resize takes (height, width)."""
    async for event in inputs:
        if 0 < event.height <= _MAX_CELLS and 0 < event.width <= _MAX_CELLS:
            await resize(event.height, event.width)
        if event.data:
            await write(event.data)
        if event.closed:
            await close()
