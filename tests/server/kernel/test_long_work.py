"""Long computations run off the event loop, with limited concurrency."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from nomadpy.runtime.errors import DefiniteError, NotFoundError
from nomadpy.server.kernel.long_work import AT_ONCE, MAX_WAITING, LongWork


class Machine:
    """A fake thread pool that runs work on demand."""

    def __init__(self) -> None:
        self.resume = asyncio.Event()
        self.running = 0
        self.peak = 0

    async def run_blocking(self, work: Callable[[], Any]) -> Any:
        self.running += 1
        self.peak = max(self.peak, self.running)
        try:
            await self.resume.wait()
            return work()
        finally:
            self.running -= 1


async def test_concurrency_is_limited_and_excess_work_is_rejected() -> None:
    machine = Machine()
    long_work = LongWork(machine.run_blocking)
    async with asyncio.TaskGroup() as tasks:
        serving = tasks.create_task(long_work.run())
        pending = [asyncio.create_task(long_work.do(lambda n=n: n)) for n in range(AT_ONCE)]
        while machine.running < AT_ONCE:
            await asyncio.sleep(0)
        pending += [
            asyncio.create_task(long_work.do(lambda n=n: n))
            for n in range(AT_ONCE, AT_ONCE + MAX_WAITING)
        ]
        await asyncio.sleep(0)
        with pytest.raises(DefiniteError) as caught:
            await long_work.do(lambda: None)
        assert caught.value.status == 429
        machine.resume.set()
        assert await asyncio.gather(*pending) == list(range(AT_ONCE + MAX_WAITING))
        assert machine.peak == AT_ONCE
        serving.cancel()


async def test_canceled_caller_leaves_the_queue_and_running_work_keeps_its_slot() -> None:
    machine = Machine()
    long_work = LongWork(machine.run_blocking)
    async with asyncio.TaskGroup() as tasks:
        serving = tasks.create_task(long_work.run())
        done: list[str] = []
        pending = [
            asyncio.create_task(long_work.do(lambda: done.append("running")))
            for _ in range(AT_ONCE)
        ]
        while machine.running < AT_ONCE:
            await asyncio.sleep(0)
        waiting = asyncio.create_task(long_work.do(lambda: done.append("waiting")))
        await asyncio.sleep(0)
        for task in (*pending, waiting):
            task.cancel()
        await asyncio.sleep(0)
        assert machine.running == AT_ONCE
        machine.resume.set()
        await long_work.do(lambda: done.append("later"))
        assert sorted(done) == ["later", *["running"] * AT_ONCE]
        serving.cancel()


async def test_an_error_reaches_the_caller_and_the_next_work_is_done() -> None:
    machine = Machine()
    machine.resume.set()
    long_work = LongWork(machine.run_blocking)
    async with asyncio.TaskGroup() as tasks:
        serving = tasks.create_task(long_work.run())

        def fail() -> None:
            raise NotFoundError("no such node")

        with pytest.raises(NotFoundError):
            await long_work.do(fail)
        assert await long_work.do(lambda: 7) == 7
        serving.cancel()
