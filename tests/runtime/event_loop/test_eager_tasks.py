"""Work that begins at once and ends in a task, as if it had been one from the start."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from nomadpy.runtime.event_loop.eager_tasks import Eager


async def started() -> Eager:
    """One whose task waits for work."""
    eager = Eager(asyncio.get_running_loop(), "test")
    await begin(eager, asyncio.sleep(0))
    await asyncio.sleep(0.01)
    return eager


async def begin(eager: Eager, work: Coroutine[Any, Any, None]) -> None:
    """As a protocol does, outside of any task."""
    asyncio.get_running_loop().call_soon(eager.run, work)
    await asyncio.sleep(0)


def noting(
    seen: list[Any], work: Callable[[], Coroutine[Any, Any, Any]]
) -> Coroutine[Any, Any, None]:
    """Keep what the work returns or raises."""

    async def run() -> None:
        try:
            seen.append(await work())
        except (Exception, asyncio.CancelledError) as error:
            seen.append(type(error))

    return run()


async def test_work_that_does_not_wait_ends_before_run_returns() -> None:
    eager, seen = await started(), list[Any]()

    async def work() -> Any:
        async with asyncio.timeout(1):
            return asyncio.current_task()

    for _ in range(3):
        await begin(eager, noting(seen, work))
    assert len(seen) == 3
    assert isinstance(seen[0], asyncio.Task)
    assert asyncio.current_task() is not seen[0]
    eager.cancel()


async def test_work_that_waits_goes_on_in_one_task() -> None:
    eager, seen = await started(), list[Any]()

    async def work() -> Any:
        first = asyncio.current_task()
        await asyncio.sleep(0)
        await asyncio.sleep(0.1)
        async with asyncio.TaskGroup() as group:
            part = group.create_task(asyncio.sleep(0.1, "part"))
        return [first is asyncio.current_task(), part.result()]

    for turn in range(3):
        await begin(eager, noting(seen, work))
        assert len(seen) == turn
        await asyncio.sleep(1)
    assert seen == [[True, "part"]] * 3
    eager.cancel()


async def test_a_time_limit_ends_the_work_but_not_the_task() -> None:
    eager, seen = await started(), list[Any]()
    for limit_s in (0, 0.1):

        async def work(limit_s: float = limit_s) -> None:
            async with asyncio.timeout(limit_s):
                await asyncio.Event().wait()

        await begin(eager, noting(seen, work))
        await asyncio.sleep(1)
    assert seen == [TimeoutError, TimeoutError]
    await begin(eager, noting(seen, lambda: asyncio.sleep(0.1, "after")))
    await asyncio.sleep(1)
    assert seen[-1] == "after"
    eager.cancel()


async def test_cancelling_reaches_the_work_at_any_moment() -> None:
    for steps in range(4):
        eager, seen = await started(), list[Any]()
        await begin(eager, noting(seen, asyncio.Event().wait))
        for _ in range(steps):
            await asyncio.sleep(0)
        eager.cancel()
        await asyncio.sleep(0.1)
        assert seen == [asyncio.CancelledError]


async def test_an_error_of_what_it_waits_for_reaches_the_work() -> None:
    eager, seen = await started(), list[Any]()
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def work() -> None:
        await future

    await begin(eager, noting(seen, work))
    future.set_exception(ZeroDivisionError())
    await asyncio.sleep(0.1)
    assert seen == [ZeroDivisionError]
    eager.cancel()


@pytest.mark.parametrize("iterations", [0, 3])
async def test_cancelled_work_is_freed_without_a_collection(iterations):
    eager, held = Eager(asyncio.get_running_loop(), "test"), weakref.WeakSet()

    async def work(event):
        held.add(event)
        await event.wait()

    asyncio.get_running_loop().call_soon(eager.run, asyncio.sleep(0))
    await asyncio.sleep(1)
    gc.disable()
    try:
        asyncio.get_running_loop().call_soon(eager.run, work(asyncio.Event()))
        for _ in range(1 + iterations):
            await asyncio.sleep(0)
        assert held
        eager.cancel()
        await asyncio.sleep(1)
        assert not held
    finally:
        gc.enable()
