"""The thread for Raft's disk work."""

import asyncio
import threading
import weakref

import pytest

from nomadpy.raft.disk_thread import DiskThread

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize(
    ("raised", "reported"), [(OSError, OSError), (StopIteration, RuntimeError)]
)
async def test_a_failure_reaches_the_caller(raised, reported):
    def work():
        raise raised

    thread = DiskThread("test")
    with pytest.raises(reported):
        await asyncio.wait_for(thread.run(work), 30)
    thread.stop()


async def test_stopping_waits_for_work_whose_caller_was_canceled():
    thread, allowed, finished = DiskThread("test"), threading.Event(), []
    thread.run(allowed.wait).cancel()
    thread.run(lambda: finished.append(True)).cancel()
    threading.Timer(0.05, allowed.set).start()
    thread.stop()
    assert finished == [True]


async def test_an_idle_thread_does_not_keep_its_last_work_alive():
    def work():
        pass

    thread, freed = DiskThread("test"), threading.Event()
    weakref.finalize(work, freed.set)
    await thread.run(work)
    del work
    assert freed.wait(30)
    thread.stop()
