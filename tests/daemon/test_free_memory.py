"""Old states are freed outside the event loop, and memory goes back to the system after a restore."""

import asyncio
import threading

import pytest

from nomadpy.daemon import free_memory
from nomadpy.daemon.free_memory import FreeMemory
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.runtime import libc
from nomadpy.state.engine.store import StateStore
from nomadpy.state.schema import CLUSTER


def resident_kib() -> int:
    with open("/proc/self/status", encoding="ascii") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmRSS"))


def test_freed_memory_is_returned_to_the_os() -> None:
    libc.malloc_trim()
    # The blocks are below malloc's mmap threshold, and the last one stays in use.
    blocks = [bytearray(100_000) for _ in range(1000)]
    last = bytearray(100_000)
    del blocks
    before = resident_kib()
    assert libc.malloc_trim()
    assert resident_kib() < before - 50_000
    assert len(last) == 100_000


async def test_a_restore_is_followed_by_a_trim(monkeypatch: pytest.MonkeyPatch) -> None:
    trimmed = asyncio.Event()
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(free_memory, "PAUSES_S", (0,))
    monkeypatch.setattr(libc, "malloc_trim", lambda: loop.call_soon_threadsafe(trimmed.set))
    store = StateStore(SCHEMA)
    task = asyncio.create_task(FreeMemory(store).run())
    store.replace(store.snapshot())
    async with asyncio.timeout(10):
        await trimmed.wait()
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.real_time
async def test_a_state_that_was_held_for_long_is_freed_in_another_thread(monkeypatch) -> None:
    monkeypatch.setattr(free_memory, "MANY_ROWS", 5)
    monkeypatch.setattr(free_memory, "LOOK_S", 0.01)
    store, freed_by = StateStore(SCHEMA), {}

    class Row(int):
        def __del__(self) -> None:
            freed_by[int(self)] = threading.current_thread()

    def write(index: int) -> None:
        with store.transaction(index) as tx:
            tx.put(CLUSTER, "row", Row(index))

    task = asyncio.create_task(FreeMemory(store).run())
    write(1)
    held = store.snapshot()
    for index in range(2, 12):
        write(index)
    await asyncio.sleep(0.05)
    assert freed_by[2] is threading.current_thread()
    assert 1 not in freed_by
    del held
    async with asyncio.timeout(30):
        while 1 not in freed_by:
            await asyncio.sleep(0.01)
    assert freed_by[1] is not threading.current_thread()
    task.cancel()
    await asyncio.wait([task])
