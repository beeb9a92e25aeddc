"""Malicious requests: oversized, deeply nested, ambiguous or cross-site."""

import asyncio
import gzip
import json
import resource
import time
import zlib
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.api.serving import FakeCaller, ServedApi, json_answer, serving

pytestmark = pytest.mark.real_time

MEBIBYTE = 1024 * 1024


def caller() -> FakeCaller:
    return FakeCaller(Status__Leader=json_answer("127.0.0.1:4647"), Job__Register=json_answer({}))


async def sent(api: ServedApi, *parts: bytes) -> tuple[bytes, bool]:
    """Return the response to these bytes, and whether the connection was then closed."""
    reader, writer = await asyncio.open_connection(*api.host_port)
    try:
        for part in parts:
            writer.write(part)
            await writer.drain()
    except ConnectionError:
        pass
    received = b""
    try:
        async with asyncio.timeout(5):
            while chunk := await reader.read(65536):
                received += chunk
    except TimeoutError:
        return received, False
    except ConnectionError:
        return received, True
    finally:
        writer.close()
    return received, True


def status_of(reply: bytes) -> int:
    return int(reply.split(b" ", 2)[1]) if reply else 0


# -- too large ------------------------------------------------------------------------------------------------


async def test_an_endless_body_is_rejected_with_bounded_memory() -> None:
    async with serving(caller(), max_body_bytes=4 * MEBIBYTE) as api:
        before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        chunk = b"100000\r\n" + b"x" * 0x100000 + b"\r\n"
        head = b"PUT /v1/jobs HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
        reply, _ = await sent(api, head, *[chunk] * 200)
        assert status_of(reply) in (0, 413)
        growth_mb = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) / 1024
        assert growth_mb < 40, f"{growth_mb:.0f} MiB for a body that may have 4"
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
async def test_oversized_headers_are_rejected(head: bytes) -> None:
    async with serving(caller()) as api:
        reply, closed = await sent(api, head)
        assert status_of(reply) in (0, 400, 414, 431)
        assert closed


@pytest.mark.parametrize("encoding", ["gzip", "deflate"])
async def test_a_decompression_bomb_is_rejected(encoding: str) -> None:
    pack = gzip.compress if encoding == "gzip" else zlib.compress
    bomb = pack(b" " * (200 * MEBIBYTE))
    async with serving(caller(), max_body_bytes=4 * MEBIBYTE) as api:
        before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        async with api.session.put(
            "/v1/jobs", data=bomb, headers={"Content-Encoding": encoding}
        ) as reply:
            assert reply.status in (400, 413)
        assert (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) / 1024 < 40


# -- too deep, or invalid JSON -----------------------------------------------------------------------------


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
async def test_invalid_json_is_rejected_immediately(body: bytes) -> None:
    async with serving(caller()) as api:
        started = time.process_time()
        status, _, text = await put(api, "/v1/jobs", body)
        assert status == 400, text[:200]
        assert len(text) < 1000
        assert time.process_time() - started < 1


async def put(api: ServedApi, path: str, body: Any, **headers: str) -> tuple[int, Any, str]:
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
async def test_a_request_that_two_servers_could_read_differently_is_rejected(fields: bytes) -> None:
    async with serving(caller()) as api:
        head = b"PUT /v1/jobs HTTP/1.1\r\nHost: a\r\n" + fields + b"\r\n"
        reply, closed = await sent(api, head + b"0\r\n\r\n" + NEXT)
        assert status_of(reply) == 400
        assert reply.count(b"HTTP/1.") == 1, "the rest was taken for another request"
        assert closed


# -- cross-site --------------------------------------------------------------------------------------------


async def test_cross_origin_writes_are_rejected() -> None:
    job = {"Job": {"ID": "a"}}
    async with serving(caller()) as api:
        own_origin = f"http://{api.host_port[0]}:{api.host_port[1]}"
        status, _, text = await put(api, "/v1/jobs", job, Origin="http://evil.example")
        assert (status, "cross-origin writes from http://evil.example" in text) == (403, True)
        assert not api.caller.calls
        assert (await put(api, "/v1/jobs", job, Origin=own_origin))[0] == 200
        token = {"X-Nomad-Token": "t", "Origin": "http://console.example"}
        assert (await put(api, "/v1/jobs", job, **token))[0] == 200
        bearer = {"Authorization": "Bearer t", "Origin": "http://console.example"}
        assert (await put(api, "/v1/jobs", job, **bearer))[0] == 200
    allowed = (("Access-Control-Allow-Origin", "*"),)
    async with serving(caller(), response_headers=allowed) as api:
        assert (await put(api, "/v1/jobs", job, Origin="http://ui.example"))[0] == 200


async def test_only_the_allowed_origin_can_write_or_pass_a_preflight() -> None:
    origin = "http://ui.example"
    job = {"Job": {"ID": "a"}}
    allowed = (("access-control-allow-origin", origin), ("Access-Control-Max-Age", "5"))
    asks = {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "range,x-a"}
    async with serving(caller(), response_headers=allowed) as api:
        assert (await put(api, "/v1/jobs", job, Origin=origin))[0] == 200
        for other in ("http://evil.example", f"{origin}:81", "null"):
            assert (await put(api, "/v1/jobs", job, Origin=other))[0] == 403
            assert (await api.request("OPTIONS", "/v1/jobs", headers=asks | {"Origin": other}))[
                0
            ] == 405
        async with api.session.options("/v1/jobs", headers=asks | {"Origin": origin}) as reply:
            assert reply.status == 204
            assert reply.headers["Access-Control-Allow-Headers"] == "range,x-a"
            assert reply.headers.getall("Access-Control-Max-Age") == ["5"]


async def test_dns_rebinding_is_rejected() -> None:
    async with serving(caller(), local_names_only=True) as api:
        for host, expected in (
            ("evil.example", 403),
            ("localhost:4646", 200),
            ("127.0.0.1", 200),
            ("[::1]:80", 200),
        ):
            async with api.session.get("/v1/status/leader", headers={"Host": host}) as reply:
                assert (host, reply.status) == (host, expected)


async def test_cross_origin_node_reads_require_a_token() -> None:
    preflight = {"Origin": "http://ui.example", "Access-Control-Request-Method": "GET"}
    for required in (True, False):
        async with serving(caller(), guard=SimpleNamespace(required=required)) as api:
            for path, allowed in (("/v1/client/stats", required), ("/v1/jobs", False)):
                async with api.session.options(path, headers=preflight) as reply:
                    assert reply.status == (204 if allowed else 405)
                    assert ("Access-Control-Allow-Origin" in reply.headers) is allowed
