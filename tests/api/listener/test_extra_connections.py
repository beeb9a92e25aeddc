"""Connections beyond an address's limit, which can wait for runs."""

import asyncio
import contextlib

import pytest

from tests.support.api.serving import FakeCaller, json_answer, serving

pytestmark = pytest.mark.real_time

WAIT = "GET /v1/run/a?wait=1m"
BLOCKING_QUERY = "GET /v1/jobs?index=1"
FORM = '--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n1\r\n--b--'


async def until(condition):
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0.01)


@contextlib.asynccontextmanager
async def blocking_api(**config):
    """Yield the API, and a function that sends a request and returns its status, or its writer if it blocks."""
    blocked = []

    async def block(request):
        if not (request.options.wait_ns or request.options.min_index):
            return run
        blocked.append(request)
        return await asyncio.Event().wait()

    run = json_answer({"ID": "a", "Finished": False})
    caller = FakeCaller(Run__Get=block, Job__List=block, Run__Cancel=run, Run__Submit=run)
    async with serving(caller, **config) as api, contextlib.AsyncExitStack() as stack:

        async def send(line, rest="\r\n"):
            before = len(blocked)
            reader, writer = await asyncio.open_connection(*api.host_port)
            stack.callback(writer.close)
            writer.write(f"{line} HTTP/1.1\r\nHost: a\r\n{rest}".encode())
            response = asyncio.ensure_future(reader.readline())
            await until(lambda: response.done() or len(blocked) > before)
            if response.cancel():
                return writer
            writer.close()
            return int(response.result().split()[1])

        yield api, send


def blocks(outcome):
    return isinstance(outcome, asyncio.StreamWriter)


async def test_waits_leave_room_for_a_cancel_and_for_a_limited_number_of_other_requests():
    async with blocking_api(max_connections_per_client=2, max_extra_connections=20) as (api, send):
        for _ in range(6):
            assert blocks(await send(WAIT))
        queries = [await send(BLOCKING_QUERY) for _ in range(2)]
        assert all(map(blocks, queries))
        assert await send(BLOCKING_QUERY) == 429
        assert await send("POST /v1/job/a/runs", "Content-Length: 1000000\r\n\r\n") == 429
        assert await send("POST /v1/run/a/cancel") == 200
        queries[0].close()
        await until(lambda: api.server.connections == 7)
        assert await send("GET /v1/jobs") == 200


@pytest.mark.parametrize(
    ("content_type", "body"),
    [("multipart/form-data; boundary=b", FORM), ("application/json", "{}")],
)
async def test_an_upload_stops_counting_once_it_waits(content_type, body):
    headers = f"Content-Type: {content_type}\r\nTransfer-Encoding: chunked\r\n"
    chunked = f"{headers}\r\n{len(body):x}\r\n{body}\r\n0\r\n\r\n"
    async with blocking_api(max_connections_per_client=1, max_extra_connections=20) as (_, send):
        for _ in range(5):
            assert blocks(await send("POST /v1/job/a/runs?wait=1m", chunked))


@pytest.mark.parametrize("extra", [0, 3])
async def test_the_number_of_connections_is_bounded(extra):
    async with blocking_api(max_connections_per_client=2, max_extra_connections=extra) as (
        api,
        send,
    ):
        for _ in range(2):
            waits = [await send(WAIT) for _ in range(2 + extra)]
            assert all(map(blocks, waits))
            assert await send(WAIT) == 429
            for writer in waits:
                writer.close()
            await until(lambda: not api.server.connections)
