"""Timeouts work during a canceled task's cleanup, on every supported Python version."""

import asyncio

import pytest


@pytest.mark.parametrize(("cancellations", "killed"), [(1, True), (2, False)])
async def test_cleanup_times_out_unless_it_is_also_canceled(cancellations, killed):
    kill = asyncio.Event()

    async def work():
        try:
            await asyncio.sleep(100)
        finally:
            try:
                async with asyncio.timeout(5):
                    await asyncio.sleep(100)
            except TimeoutError:
                kill.set()

    task = asyncio.create_task(work())
    for _ in range(cancellations):
        await asyncio.sleep(1)
        task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    assert kill.is_set() == killed
