"""Run staggered attempts concurrently, and return the first that succeeds."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most


async def first_success[T](
    attempts: Sequence[Callable[[], Awaitable[T]]],
    *,
    head_start_s: float,
    discard: Callable[[T], None],
) -> T | list[NomadError]:
    """Return the first successful attempt's result, or all errors in order.

    An attempt starts when the previous one fails, or `head_start_s` after it started. The remaining attempts are
    canceled, and `discard` receives any extra results. Any exception other than NomadError cancels all attempts and is
    raised.
    """
    results: list[T] = []
    errors: dict[int, NomadError] = {}
    changed = asyncio.Event()

    async def run(number: int, attempt: Callable[[], Awaitable[T]]) -> None:
        try:
            results.append(await attempt())
        except NomadError as error:
            errors[number] = error
        changed.set()

    try:
        async with asyncio.TaskGroup() as group:
            tasks = []
            for number, attempt in enumerate(attempts):
                changed.clear()
                tasks.append(group.create_task(run(number, attempt), name=f"attempt-{number}"))
                await wait_at_most(changed, head_start_s)
                if results:
                    break
            while not results and len(errors) < len(tasks):
                changed.clear()
                await changed.wait()
            for task in tasks:
                task.cancel()
    except BaseException:
        for result in results:
            discard(result)
        raise
    for result in results[1:]:
        discard(result)
    return results[0] if results else [errors[number] for number in sorted(errors)]
