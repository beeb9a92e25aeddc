"""Requests that nobody sends by mistake: too large, too deep, ambiguous, or on behalf of somebody else."""

from __future__ import annotations

import asyncio
import gzip
import json
import resource
import time
import zlib
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.api.serving import FakeCaller, Served, answer, serving

pytestmark = pytest.mark.real_time

MEBIBYTE = 1024 * 1024


def caller() -> FakeCaller:
    return FakeCaller(Status__Leader=answer("127.0.0.1:4647"), Job__Register=answer({}))


async def sent(api: Served, *parts: bytes) -> tuple[bytes, bool]:
    """What comes back for these bytes, and whether the connection was closed after it."""
    reader, writer = await asyncio.open_connection(*api.host_port)
    try:
        for part in parts:
            writer.write(part)
            await writer.drain()
    except ConnectionError:
        pass
    got = b""
    try:
        async with asyncio.timeout(5):
            while chunk := await reader.read(65536):
                got += chunk
    except TimeoutError:
        return got, False
    except ConnectionError:
        return got, True
    finally:
        writer.close()
    return got, True


def status_of(reply: bytes) -> int:
    return int(reply.split(b" ", 2)[1]) if reply else 0


# -- too large ------------------------------------------------------------------------------------------------


async def test_a_body_without_an_end_is_refused_and_costs_no_more_than_its_limit() -> None:
    async with serving(caller(), max_body_bytes=4 * MEBIBYTE) as api:
        before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        chunk = b"100000\r\n" + b"x" * 0x100000 + b"\r\n"
        head = b"PUT /v1/jobs HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
        reply, _ = await sent(api, head, *[chunk] * 200)
        assert status_of(reply) in (0, 413)
        grown = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) / 1024
        assert grown < 40, f"{grown:.0f} MiB for a body that may have 4"
        assert (await api.get("/v1/status/leader"))[0] == 200


@pytest.mark.parametrize(
    "head",
    [
        b"GET /v1/jobs?prefix=" + b"a" * MEBIBYTE + b" HTTP/1.1\r\nHost: a\r\n\r\n",
        b"GET /v1/jobs HTTP/1.1\r\nHost: a\r\nX-Long: " + b"a" * MEBIBYTE + b"\r\n\r\n",
        b"GET /v1/jobs HTTP/1.1\r\nHost: a\r\n" + b"X-Many: 1\r\n" * 100_000 + b"\r\n",
    ],
    ids=["long url", "long header", "many headers"],
)
async def test_a_head_beyond_the_limits_is_refused(head: bytes) -> None:
    async with serving(caller()) as api:
        reply, closed = await sent(api, head)
        assert status_of(reply) in (0, 400, 414, 431)
        assert closed


@pytest.mark.parametrize("encoding", ["gzip", "deflate"])
async def test_a_small_body_that_unpacks_to_a_large_one_is_refused(encoding: str) -> None:
    pack = gzip.compress if encoding == "gzip" else zlib.compress
    bomb = pack(b" " * (200 * MEBIBYTE))
    async with serving(caller(), max_body_bytes=4 * MEBIBYTE) as api:
        before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        async with api.session.put(
            "/v1/jobs", data=bomb, headers={"Content-Encoding": encoding}
        ) as reply:
            assert reply.status in (400, 413)
        assert (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) / 1024 < 40


# -- too deep, or no JSON -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "body",
    [
        b'{"Job":' + b"[" * 100_000 + b"]" * 100_000 + b"}",
        b'{"Job":{"ID":"a","Priority":' + b"9" * (10 * MEBIBYTE) + b"}}",
        b'{"Job":{"ID":"a","Priority":NaN}}',
        b'{"Job":{"ID":"\\ud800"}}',
        b'{"Job":{"ID":"\xff\xfe"}}',
    ],
    ids=["deep", "long number", "NaN", "half a character", "no UTF-8"],
)
async def test_what_is_no_usable_json_is_refused_at_once(body: bytes) -> None:
    async with serving(caller()) as api:
        started = time.process_time()
        status, _, text = await put(api, "/v1/jobs", body)
        assert status == 400, text[:200]
        assert len(text) < 1000
        assert time.process_time() - started < 1


async def put(api: Served, path: str, body: Any, **headers: str) -> tuple[int, Any, str]:
    data = body if isinstance(body, bytes) else json.dumps(body)
    async with api.session.put(path, data=data, headers=headers) as reply:
        return reply.status, reply.headers, await reply.text()


# -- ambiguous ------------------------------------------------------------------------------------------------

NEXT = b"GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n\r\n"


@pytest.mark.parametrize(
    "fields",
    [
        b"Content-Length: 6\r\nTransfer-Encoding: chunked\r\n",
        b"Content-Length: 5\r\nContent-Length: 6\r\n",
        b"Transfer-Encoding: xchunked\r\n",
        b"Transfer-Encoding : chunked\r\n",
        b"Content-Length: +5\r\n",
        b"X: a\nContent-Length: 5\r\n",
    ],
    ids=["two kinds", "two lengths", "unknown", "space before colon", "sign", "bare line feed"],
)
async def test_a_request_that_two_servers_could_read_differently_is_refused(fields: bytes) -> None:
    async with serving(caller()) as api:
        head = b"PUT /v1/jobs HTTP/1.1\r\nHost: a\r\n" + fields + b"\r\n"
        reply, closed = await sent(api, head + b"0\r\n\r\n" + NEXT)
        assert status_of(reply) == 400
        assert reply.count(b"HTTP/1.") == 1, "the rest was taken for another request"
        assert closed


# -- on behalf of a visitor -----------------------------------------------------------------------------------


async def test_a_page_of_another_site_may_change_nothing() -> None:
    job = {"Job": {"ID": "a"}}
    async with serving(caller()) as api:
        own = f"http://{api.host_port[0]}:{api.host_port[1]}"
        status, _, text = await put(api, "/v1/jobs", job, Origin="http://evil.example")
        assert (status, "cross-origin writes from http://evil.example" in text) == (403, True)
        assert not api.caller.calls
        assert (await put(api, "/v1/jobs", job, Origin=own))[0] == 200
        token = {"X-Nomad-Token": "t", "Origin": "http://console.example"}
        assert (await put(api, "/v1/jobs", job, **token))[0] == 200
        bearer = {"Authorization": "Bearer t", "Origin": "http://console.example"}
        assert (await put(api, "/v1/jobs", job, **bearer))[0] == 200
    allowed = (("Access-Control-Allow-Origin", "*"),)
    async with serving(caller(), response_headers=allowed) as api:
        assert (await put(api, "/v1/jobs", job, Origin="http://ui.example"))[0] == 200


async def test_a_name_that_was_made_to_lead_here_is_not_answered_to() -> None:
    async with serving(caller(), local_names_only=True) as api:
        for host, expected in (
            ("evil.example", 403),
            ("localhost:4646", 200),
            ("127.0.0.1", 200),
            ("[::1]:80", 200),
        ):
            async with api.session.get("/v1/status/leader", headers={"Host": host}) as reply:
                assert (host, reply.status) == (host, expected)


async def test_pages_with_a_token_may_read_what_other_nodes_have_and_no_page_may_without() -> None:
    asks = {"Origin": "http://ui.example", "Access-Control-Request-Method": "GET"}
    for required in (True, False):
        async with serving(caller(), guard=SimpleNamespace(required=required)) as api:
            for path, allowed in (("/v1/client/stats", required), ("/v1/jobs", False)):
                async with api.session.options(path, headers=asks) as reply:
                    assert reply.status == (204 if allowed else 405)
                    assert ("Access-Control-Allow-Origin" in reply.headers) is allowed
