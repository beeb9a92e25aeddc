"""The fast path for simple reads has the same responses and limits as aiohttp."""

import asyncio
import gc
import json
import random
import re
import socket
import time
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from nomadpy.api import ApiConfig, ApiServer, create_app
from nomadpy.api.context import Api, Route
from nomadpy.api.dispatch import ENTRY_KEY, Entry
from nomadpy.api.listener.request_parser import MAX_HEAD_BYTES
from nomadpy.api.listener.slow_clients import STALLED
from nomadpy.api.messages import Reply, Request
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.runtime.errors import NotFoundError
from tests.support.api.serving import FakeCaller, FakeLocal, FakeStream, json_answer

pytestmark = pytest.mark.real_time

HOST = b"Host: a\r\n"


class EchoCaller(FakeCaller):
    """Answers every read with its own request."""

    async def call(self, method: Any, request: Any, *, timeout_s: float | None = None) -> Any:
        self.calls.append((method.name, request))
        if request.id == "missing":
            raise NotFoundError("job not found", index=7)
        if request.id == "defect":
            raise ZeroDivisionError
        body = msgspec.json.encode([method.name, request])
        return Answer(body=body, index=9, last_contact_ms=0, next_token="after")


async def echo(_api: Api, request: Request) -> Reply:
    """Echo everything that a handler can see."""
    seen = {
        "method": request.method,
        "path": request.path,
        "raw": [request.rel_url.raw_path, request.rel_url.raw_query_string],
        "query": list(request.query.items()),
        "headers": list(request.headers.items()),
        "names": dict(request.match_info),
        "body": [request.body_exists, request.content_length, await request.content.read()],
    }
    return Reply(200, {"Content-Type": "text/plain"}, repr(seen).encode())


class Client:
    """A keep-alive connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(self, data: bytes) -> None:
        self.writer.write(data)

    async def receive(self) -> bytes:
        """Return one response, without its Date header."""
        async with asyncio.timeout(10):
            head = await self.reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"Content-Length: ([0-9]+)", head)
            body = await self.reader.readexactly(int(length[1]) if length else 0)
        return re.sub(rb"Date: [^\r]*", b"Date: then", head) + body

    async def exchange(self, data: bytes) -> bytes:
        self.send(data)
        return await self.receive()

    async def is_closed(self) -> bool:
        """Wait for the end of the connection."""
        async with asyncio.timeout(10):
            try:
                return await self.reader.read() == b""
            except ConnectionError:
                return True


class Server:
    """An API server that counts the requests that it answered without aiohttp."""

    def __init__(self, api: ApiServer, app_entry: Entry, caller: FakeCaller) -> None:
        self.api = api
        self.entry = app_entry
        self.caller = caller
        self.short = 0
        self._read: Callable[[bytes], Any] = app_entry.plain_read
        setattr(app_entry, "plain_read", self._counted)  # noqa: B010
        self.only_aiohttp = False

    def _counted(self, data: bytes) -> Any:
        parsed = None if self.only_aiohttp else self._read(data)
        self.short += parsed is not None
        return parsed

    async def connect(self) -> Client:
        host, _, port = self.api.addresses[0].rpartition(":")
        return Client(*await asyncio.open_connection(host, int(port)))


@asynccontextmanager
async def server(caller: FakeCaller | None = None, **config: Any) -> AsyncIterator[Server]:
    caller = caller or EchoCaller()
    app = create_app(
        caller,
        FakeLocal(),
        ApiConfig(addresses=("127.0.0.1:0",), **config),
        more_routes=[Route("GET", "/v1/echo/{rest:.*}", echo)],
    )
    api = ApiServer(app)
    await api.start()
    try:
        yield Server(api, app[ENTRY_KEY], caller)
    finally:
        await api.stop()


def get(target: str, *fields: str) -> bytes:
    lines = [f"GET {target} HTTP/1.1", "Host: a", *fields]
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")


SHORT = [
    get("/v1/status/leader"),
    get("/v1/job/web"),
    get("/v1/job/web?pretty"),
    get("/v1/job/web?pretty=0"),
    get("/v1/job/web", "Accept-Encoding: gzip, deflate"),
    get("/v1/job/web?pretty&namespace=x", "accept-encoding: gzip", "X-Nomad-Token: secret"),
    get("/v1/job/shop%2Fplan"),
    get("/v1/job/%E4%BB%95%E4%BA%8B/allocations?all=true"),
    get("/v1/job/a%zz%2"),
    get("/v1/jobs?prefix=a+b%20c&prefix=second&index=x"),
    get("/v1/jobs?index=1&wait=zebra"),
    get("/v1/jobs?region=mars"),
    get("/v1/jobs?"),
    get("/v1/jobs?a=1?b=2&&=&c"),
    get("/v1/job/missing"),
    get("/v1/job/missing", "Accept-Encoding: gzip"),
    get("/v1/job/defect"),
    get("/v1/nothing/here"),
    get("/v1/"),
    get("/v1//jobs"),
    get("/v1/validate/job"),
    get("/v1/jobs/../status/leader"),
    get("/v1/operator/license"),
    get("/v1/echo/a%2Fb//c?x=%41&x=2;y", "X-Empty:", "X-Spaces:  a  b  ", "Connection: Keep-Alive"),
]
LONG = [
    b"HEAD /v1/status/leader HTTP/1.1\r\n" + HOST + b"\r\n",
    b"PUT /v1/status/leader HTTP/1.1\r\n" + HOST + b"\r\n",
    b"GET /v1/status/leader HTTP/1.0\r\n\r\n",
    b"GET /v1/status/leader HTTP/1.1\r\n\r\n",
    b"GET http://a/v1/status/leader HTTP/1.1\r\n" + HOST + b"\r\n",
    b"GET / HTTP/1.1\r\n" + HOST + b"\r\n",
    get("/v1/status/leader", "Connection: close"),
    get("/v1/status/leader", "Expect: 100-continue"),
    get("/v1/status/leader", "Host: b"),
    get("/v1/echo/a#b"),
    get("/v1/echo/\xe9"),
    get("/v1/echo/a", "X-Wide: \xe9"),
    get("/v1/echo/a", "X-Big: " + "x" * MAX_HEAD_BYTES),
    get("/v1/echo/a", "X-Big: " + "x" * 9000),
    get("/v1/echo/" + "x" * 17_000),
    get("/v1/echo/a", "Content-Length: 2") + b"{}",
    get("/v1/client/fs/cat/a"),
]


async def both_responses(api: Server, data: bytes) -> tuple[bytes, bytes]:
    """Return the response with the fast path enabled, and aiohttp's."""
    responses = []
    for only_aiohttp in (False, True):
        api.only_aiohttp = only_aiohttp
        client = await api.connect()
        responses.append(await client.exchange(data))
        client.writer.close()
    api.only_aiohttp = False
    return responses[0], responses[1]


@pytest.mark.parametrize("headers", [(), (("X-Frame-Options", "DENY"), ("Server", "mine"))])
async def test_a_plain_read_is_answered_as_aiohttp_would(headers: tuple[tuple[str, str]]) -> None:
    async with server(response_headers=headers) as api:
        for number, data in enumerate(SHORT, 1):
            actual, expected = await both_responses(api, data)
            assert actual == expected
            assert api.short == number, data


async def test_other_requests_fall_back_to_aiohttp() -> None:
    async with server() as api:
        for data in LONG:
            if data.startswith(b"HEAD"):
                continue
            actual, expected = await both_responses(api, data)
            assert actual == expected
            assert api.short == 0, data


async def test_malformed_requests_are_not_logged_and_long_filters_are_accepted(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with server() as api:
        rejected, _ = await both_responses(api, get("/v1/echo/a", "X-Nomad-Token hunter2"))
        assert "400 Bad Request" in str(rejected)
        assert "hunter2" not in caplog.text
        accepted, _ = await both_responses(api, get("/v1/echo/a?filter=" + "%22" * 4096))
        assert "200 OK" in str(accepted)


async def test_random_headers_behave_the_same_on_both_paths() -> None:
    rng = random.Random(4646)
    names = [
        "Accept",
        "x-a",
        "X-Nomad-Token",
        "Cookie",
        "Connection",
        "TE",
        "User-Agent",
        "Host",
        "X",
    ]
    letters = "ab/%2F%zz?&=+;:@!$'()*,~._- #\"\\^|{}<>\t\x01\x7f\xe9[]"
    values = [
        "",
        " ",
        "a",
        " keep-alive",
        "\tb\t",
        " a, b",
        ' "q"',
        " \xe9",
        " a\x01",
        " x" * 9,
        "  c  d ",
    ]
    compared = 0
    async with server() as api:
        for _ in range(3000):
            target = "/v1/echo/" + "".join(rng.choices(letters, k=rng.randrange(5)))
            fields = [
                rng.choice(names) + rng.choice([":", ":", ":", " :", ""]) + rng.choice(values)
                for _ in range(rng.randrange(3))
            ]
            data = get(target, *fields)
            if api.entry.plain_read(data) is not None:
                actual, expected = await both_responses(api, data)
                assert actual == expected
                assert actual.startswith(b"HTTP/1.1 200"), data
                compared += 1
    assert compared > 200


async def test_split_and_pipelined_requests_are_answered_in_order() -> None:
    async with server() as api:
        client = await api.connect()
        first, second, third = (get(f"/v1/job/{name}") for name in ("one", "two", "three"))
        client.send(first + second)
        client.send(third)
        for name in (b"one", b"two", b"three"):
            assert name in await client.receive()
        client.send(first[:9])
        await asyncio.sleep(0.02)
        assert b"one" in await client.exchange(first[9:])


async def test_a_pipelined_request_waits_for_the_previous_one() -> None:
    free = asyncio.Event()

    async def blocks(_: object) -> Any:
        await free.wait()
        return json_answer("blocked")

    caller = FakeCaller(Job__List=blocks, Status__Leader=json_answer("leader"))
    async with server(caller) as api:
        client = await api.connect()
        client.send(get("/v1/jobs?index=4"))
        while not caller.calls:
            await asyncio.sleep(0.01)
        client.send(get("/v1/status/leader") + b"PUT /v1/none HTTP/1.1\r\nHost: a\r\n\r\n")
        await asyncio.sleep(0.05)
        assert len(caller.calls) == 1
        free.set()
        assert b"blocked" in await client.receive()
        assert b"leader" in await client.receive()
        assert b" 404 " in await client.receive()


async def test_a_connection_returns_to_the_fast_path_after_a_complete_request() -> None:
    caller = FakeCaller(Job__Register=json_answer({}), Status__Leader=json_answer("leader"))
    async with server(caller) as api:
        client = await api.connect()
        body = json.dumps({"Job": {"ID": "a"}}).encode()
        write = b"PUT /v1/jobs HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % len(body)
        for iteration in range(1, 4):
            assert b" 200 " in await client.exchange(write + body)
            assert b"leader" in await client.exchange(get("/v1/status/leader"))
            assert api.short == iteration
        head = b"PUT /v1/none HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n"
        read = get("/v1/status/leader")
        # The body arrives after the response, and can look like a request.
        assert b" 404 " in await client.exchange(head % len(read))
        client.send(read[:9])
        await asyncio.sleep(0.02)
        client.send(read[9:])
        await asyncio.sleep(0.02)
        assert b"leader" in await client.exchange(read)
        assert api.short == 4
        # With the next request in the same packet, the end of the body is not looked for.
        assert b" 404 " in await client.exchange(head % 5)
        assert b"leader" in await client.exchange(b"12345" + read)
        assert b"leader" in await client.exchange(read)
        assert api.short == 4


async def test_a_pipelined_body_is_never_parsed_as_a_request() -> None:
    """The second response precedes the second body, whose length matches the end of the first request."""
    caller = FakeCaller(Status__Leader=json_answer("leader"))
    async with server(caller) as api:
        client = await api.connect()
        first = b"PUT /v1/none HTTP/1.1\r\nHost: a\r\n\r\n"
        second = b"PUT /v1/none HTTP/1.1\r\nHost: a\r\nContent-Length: 00057\r\n\r\n"
        body = get("/v1/status/leader", "X: " + "x" * 9)
        assert len(body) == len(second) == 57
        client.send(first + second)
        assert b" 404 " in await client.receive()
        assert b" 404 " in await client.receive()
        client.send(body)
        await asyncio.sleep(0.05)
        assert caller.calls == []


async def test_a_disconnect_cancels_the_read() -> None:
    async def forever(_: object) -> None:
        await asyncio.Event().wait()

    caller = FakeCaller(Job__List=forever)
    async with server(caller) as api:
        client = await api.connect()
        client.send(get("/v1/jobs?index=4"))
        while not caller.calls:
            await asyncio.sleep(0.01)
        client.writer.close()
        async with asyncio.timeout(5):
            while not caller.cancelled:
                await asyncio.sleep(0.01)
        assert api.short == 1


async def test_a_canceled_read_is_freed_without_a_garbage_collection() -> None:
    held = weakref.WeakSet()

    async def forever(_: object) -> None:
        held.add(event := asyncio.Event())
        await event.wait()

    gc.disable()
    try:
        async with server(FakeCaller(Job__List=forever)) as api, asyncio.timeout(30):
            client = await api.connect()
            client.send(get("/v1/jobs?index=4"))
            while not held:
                await asyncio.sleep(0.01)
            client.writer.close()
            while held:
                await asyncio.sleep(0.01)
            assert api.short == 1
    finally:
        gc.enable()


@pytest.mark.parametrize("last", ["short", "long"])
async def test_the_idle_timeout_starts_after_the_last_response_on_either_path(last: str) -> None:
    requests = [b"PUT /v1/none HTTP/1.1\r\nHost: a\r\n\r\n", get("/v1/job/a")]
    if last == "long":
        requests.reverse()
    async with server(keepalive_s=0.4, header_timeout_s=0.2) as api:
        client = await api.connect()
        await client.exchange(requests[0])
        await asyncio.sleep(0.25)
        await client.exchange(requests[1])
        responded_at = time.monotonic()
        assert await client.is_closed()
        assert 0.3 < time.monotonic() - responded_at < 3


@pytest.mark.parametrize("only_aiohttp", [False, True])
async def test_a_long_read_outlasts_the_idle_timeout(only_aiohttp: bool) -> None:
    async def slow(_: object) -> Any:
        await asyncio.sleep(0.5)
        return json_answer("at last")

    async with server(FakeCaller(Job__List=slow), keepalive_s=0.1, header_timeout_s=0.1) as api:
        api.only_aiohttp = only_aiohttp
        assert b"at last" in await (await api.connect()).exchange(get("/v1/jobs?index=1"))


@pytest.mark.parametrize("only_aiohttp", [False, True])
async def test_a_client_that_does_not_read_is_dropped(only_aiohttp: bool) -> None:
    body = b'"' + b"x" * (64 << 20) + b'"'
    async with server(FakeCaller(Job__List=Answer(body=body)), unread_timeout_s=0.3) as api:
        api.only_aiohttp = only_aiohttp
        host, _, port = api.api.addresses[0].rpartition(":")
        with socket.create_connection((host, int(port))) as client:
            client.setblocking(False)
            client.send(get("/v1/jobs"))
            async with asyncio.timeout(10):
                while (
                    not (
                        unsent := [
                            c._transport.get_write_buffer_size() for c in api.api._connections.open
                        ]
                    )
                    or not unsent[0]
                ):
                    await asyncio.sleep(0.01)
                assert unsent[0] < 1 << 20
                while api.api.connections:
                    await asyncio.sleep(0.02)
        metrics = json.loads(api.entry.api.local.metrics.json_body())
        assert [c["Count"] for c in metrics["Counters"] if c["Name"] == STALLED] == [1]


@pytest.mark.parametrize("only_aiohttp", [False, True])
async def test_a_slow_reader_gets_a_large_response_intact(only_aiohttp: bool) -> None:
    body = b'"' + random.Random(1).randbytes(1 << 20).hex().encode() * 8 + b'"'
    async with server(FakeCaller(Job__List=Answer(body=body)), unread_timeout_s=1) as api:
        api.only_aiohttp = only_aiohttp
        client = await api.connect()
        client.send(get("/v1/jobs"))
        head = await client.reader.readuntil(b"\r\n\r\n")
        assert f"Content-Length: {len(body)}".encode() in head
        received = b""
        while len(received) < len(body) and (part := await client.reader.read(1 << 20)):
            received += part
            await asyncio.sleep(0.02)
        assert received == body
        assert b"x" in await client.exchange(get("/v1/echo/x"))


async def test_stopping_lets_a_short_read_end_and_closes_idle_connections() -> None:
    async def short_handler(_: object) -> Any:
        await asyncio.sleep(0.1)
        return json_answer("in time")

    async with server(FakeCaller(Job__List=short_handler)) as api:
        idle, busy = await api.connect(), await api.connect()
        await idle.exchange(get("/v1/echo/x"))
        busy.send(get("/v1/jobs"))
        while not api.caller.calls:
            await asyncio.sleep(0.01)
        await api.api.stop()
        assert b"in time" in await busy.receive()
        assert await busy.is_closed()
        assert await idle.is_closed()


async def test_a_reader_of_a_stream_may_pause_for_longer() -> None:
    chunks: list[Any] = [b"x" * (1 << 20)] * 24
    caller = FakeCaller(FS__Cat=FakeStream(chunks))
    async with server(caller, unread_timeout_s=0.1) as api:
        client = await api.connect()
        client.send(get("/v1/client/fs/cat/a?path=f"))
        await client.reader.readuntil(b"\r\n\r\n")
        await asyncio.sleep(1)
        received = 0
        async with asyncio.timeout(20):
            while received < 24 << 20 and (part := await client.reader.read(1 << 20)):
                received += len(part)
        assert received >= 24 << 20


async def test_an_unread_response_tail_does_not_keep_the_connection_open() -> None:
    """The tail is too small to fill the write buffer, but more than the kernel accepts."""
    async with server(keepalive_s=0.2, header_timeout_s=0.2) as api:
        host, _, port = api.api.addresses[0].rpartition(":")
        with socket.create_connection((host, int(port))) as client:
            client.send(get("/v1/echo/x"))
            while not api.api._connections.open:
                await asyncio.sleep(0.01)
            (connection,) = api.api._connections.open
            await asyncio.sleep(0.05)
            transport = connection._transport
            while not (unsent := transport.get_write_buffer_size()):
                transport.write(bytes(1000))
            assert unsent < 64 << 10
            async with asyncio.timeout(10):
                while api.api.connections:
                    await asyncio.sleep(0.02)


@pytest.mark.parametrize("seed", range(3))
async def test_every_client_gets_its_own_answers_in_order(seed: int) -> None:
    """Mix blocking and immediate reads, late request bodies, pipelining and disconnects."""
    rng = random.Random(seed)

    async def delayed_handler(request: Any) -> Answer:
        for _ in range(rng.randrange(3)):
            await asyncio.sleep(rng.choice([0, 0.001]))
        return Answer(body=f'"{request.id}"'.encode())

    async def run_client(number: int) -> None:
        client = await api.connect()
        for iteration in range(30):
            parts = range(rng.choice([1, 1, 2, 3]) if number % 3 == 0 else 1)
            names = [f"job-{number}-{iteration}-{part}" for part in parts]
            for name in names:
                if rng.random() < 0.3:
                    length = rng.choice([0, 9, 90])
                    head = f"DELETE /v1/job/{name} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}"
                    client.send(head.encode() + b"\r\n\r\n")
                    await asyncio.sleep(0)
                    client.send(b"x" * length)
                else:
                    client.send(get(f"/v1/job/{name}"))
                if rng.random() < 0.3:
                    await asyncio.sleep(0.001)
            if rng.random() < 0.02:
                break
            for name in names:
                assert (await client.receive()).endswith(f'"{name}"'.encode())
        client.writer.close()

    async def delete(request: Any) -> Answer:
        return await delayed_handler(msgspec.structs.replace(call, id=request.job_id))

    call = calls.Read()
    caller = FakeCaller(Job__Get=delayed_handler, Job__Deregister=delete)
    async with server(caller, max_connections_per_client=0) as api:
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            for number in range(25):
                group.create_task(run_client(number))
        assert api.short > 100
        async with asyncio.timeout(10):
            while api.api.connections:
                await asyncio.sleep(0.01)
