"""The processes that render: what takes too long or too much is ended, and the next template is not harmed."""

from __future__ import annotations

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
    found = ProcessRenderer(**options)
    try:
        yield found
    finally:
        await found.close()


def request(text: str) -> RenderRequest:
    return RenderRequest(source=Source(text=text))


def workers() -> list[psutil.Process]:
    """Processes of this test's that render."""
    return [
        one
        for one in psutil.Process().children()
        if one.status() != psutil.STATUS_ZOMBIE and "nomadpy.agent.template.worker" in one.cmdline()
    ]


async def test_a_template_that_computes_for_ever_is_ended() -> None:
    async with renderer(max_s=1.0) as found:
        endless = "{{ range loop 900000 }}{{ range loop 900000 }}{{ end }}{{ end }}"
        slow = '{{ range loop 900000 }}{{ "x" | sha256Hex | sha256Hex | sha256Hex }}{{ end }}'
        for text in (endless, slow):
            assert (await found.render(request(text))).error
        assert (await found.render(request("{{ add 1 2 }}"))).output == b"3"


async def test_a_template_that_takes_all_memory_meets_a_limit() -> None:
    async with renderer() as found:
        for text in (
            '{{ printf "%999999999d" 1 | len }}',
            '{{ $x := "12345678" }}{{ range loop 40 }}{{ $x = printf "%s%s" $x $x }}{{ end }}',
        ):
            error = (await found.render(request(text))).error
            assert error == "rendering exceeded the memory limit of 256 MiB"


async def test_processes_are_few_and_end_when_they_are_idle() -> None:
    async with renderer(idle_s=0.3) as found:
        texts = [str(number) for number in range(12)]
        rendered = await asyncio.gather(*(found.render(request(text)) for text in texts))
        assert [one.output.decode() for one in rendered] == texts
        assert 1 <= len(workers()) <= MAX_PROCESSES
        async with asyncio.timeout(20):
            while workers():
                await asyncio.sleep(0.05)
        assert (await found.render(request("again"))).output == b"again"


async def test_a_process_that_was_killed_is_replaced() -> None:
    async with renderer() as found:
        await found.render(request("one"))
        (worker,) = workers()
        worker.kill()
        assert (await found.render(request("two"))).output == b"two"
