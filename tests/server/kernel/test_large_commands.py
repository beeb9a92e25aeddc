"""Multi-megabyte commands are compressed off the event loop."""

import threading

from nomadpy.fsm import codec
from nomadpy.server.kernel import core
from tests.support.server.server_world import job, running


async def test_a_large_job_is_compressed_in_a_thread_and_stored_whole(monkeypatch):
    on_the_loop, loop_thread = [], threading.current_thread()

    def compress(data):
        if threading.current_thread() is loop_thread:
            on_the_loop.append(len(data))
        return codec.compress(data)

    monkeypatch.setattr(core, "compress", compress)
    meta = {f"key{number}": "x" * 100_000 for number in range(11)}
    async with running() as world:
        await world.register(job(count=0, Meta=meta))
        assert world.state.job("default", "web").meta == meta
    assert max(on_the_loop) < core.THREAD_BYTES
