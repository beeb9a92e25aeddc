"""Render workers enforce time and memory limits without affecting the next template."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import psutil
import pytest

from nomadpy.agent.template.messages import RenderRequest, Source
from nomadpy.agent.template.worker_client import MAX_PROCESSES, ProcessRenderer

pytestmark = pytest.mark.real_time


@contextlib.asynccontextmanager
async def renderer(**options: float) -> AsyncIterator[ProcessRenderer]:
    pool = ProcessRenderer(**options)
    try:
        yield pool
    finally:
        await pool.close()


def request(text: str) -> RenderRequest:
    return RenderRequest(source=Source(text=text))


def workers() -> list[psutil.Process]:
    """Return this test's render workers."""
    return [
        child
        for child in psutil.Process().children()
        if child.status() != psutil.STATUS_ZOMBIE
        and "nomadpy.agent.template.worker" in child.cmdline()
    ]


async def test_an_endless_template_times_out() -> None:
    async with renderer(max_s=1.0) as pool:
        endless = "{{ range loop 900000 }}{{ range loop 900000 }}{{ end }}{{ end }}"
        slow = '{{ range loop 900000 }}{{ "x" | sha256Hex | sha256Hex | sha256Hex }}{{ end }}'
        for text in (endless, slow):
            assert (await pool.render(request(text))).error
        assert (await pool.render(request("{{ add 1 2 }}"))).output == b"3"


async def test_template_memory_is_limited() -> None:
    async with renderer() as pool:
        for text in (
            '{{ printf "%999999999d" 1 | len }}',
            '{{ $x := "12345678" }}{{ range loop 40 }}{{ $x = printf "%s%s" $x $x }}{{ end }}',
        ):
            error = (await pool.render(request(text))).error
            assert error == "rendering exceeded the memory limit of 256 MiB"


async def test_workers_are_capped_and_exit_when_idle() -> None:
    async with renderer(idle_s=0.3) as pool:
        texts = [str(number) for number in range(12)]
        rendered = await asyncio.gather(*(pool.render(request(text)) for text in texts))
        assert [result.output.decode() for result in rendered] == texts
        assert 1 <= len(workers()) <= MAX_PROCESSES
        async with asyncio.timeout(20):
            while workers():
                await asyncio.sleep(0.05)
        assert (await pool.render(request("again"))).output == b"again"


async def test_a_process_that_was_killed_is_replaced() -> None:
    async with renderer() as pool:
        await pool.render(request("one"))
        (worker,) = workers()
        worker.kill()
        assert (await pool.render(request("two"))).output == b"two"
