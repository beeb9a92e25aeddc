"""Request figures and search, from the log of a real HAProxy."""

import asyncio
import contextlib
from unittest.mock import Mock

import aiohttp
import pytest

from nomadpy.agent.ingress import haproxy
from nomadpy.agent.ingress.meter import Meter
from nomadpy.agent.ingress.requests.stuck import is_usual
from nomadpy.models.network.request_summary import PathCounts, Summary
from nomadpy.models.network.requests import NodeFiguresRequest, NodeSearchRequest, StuckRequests
from tests.support.agent.ingress_world import HOST, ingress_node, instance_at, route
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

URL = f"http://{HOST}"
SCOPE = {"namespace": "default", "services": ("web",)}


async def summary_of(node, requests):
    async def summary():
        query = NodeFiguresRequest(**SCOPE, since_s=0)
        reply = await node.controller.access_log.figures(None, query)
        return reply.services.get("web", Summary())

    async def is_logged():
        return (await summary()).total.requests >= requests

    await until(is_logged)
    result = await summary()
    assert result.total.requests == requests
    return result


async def search(node, **filters):
    query = NodeSearchRequest(**SCOPE, after_ns=0, until_ns=2**62, limit=100, **filters)
    return (await node.controller.access_log.search(None, query)).requests


@pytest.mark.parametrize("can_restore_append_mode", [True, False])
async def test_figures_name_the_failing_and_the_slow_path_across_rotation_and_restart(
    tmp_path, monkeypatch, can_restore_append_mode
):
    if not can_restore_append_mode:
        monkeypatch.setattr(
            "nomadpy.runtime.libc.duplicate_from", Mock(side_effect=PermissionError)
        )
    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.instance("one")))
        await node.statuses(f"{URL}/notes/[1-20]?secret=hunter2")
        await summary_of(node, 20)
        await node.statuses(f"{URL}/notes/[1-5]/export?status=500")
        await summary_of(node, 25)
        with monkeypatch.context() as patch:
            patch.setattr(haproxy, "MAX_LOG_BYTES", 1)
            await node.controller.access_log.rotate()
        await node.get(f"{URL}/report?sleep=0.5")

        for _ in range(2):
            summary = await summary_of(node, 26)
            assert summary.total.errors == 5
            assert summary.failing(9) == [("GET", HOST, "/notes/:id/export")]
            assert summary.paths["GET", HOST, "/report"].percentile_ms(50) >= 470
            assert "hunter2" not in repr(summary)
            await node.stop_agent()
            node.start_agent()

        monkeypatch.setattr(haproxy, "MAX_LOG_BYTES", 1000)
        assert not node.haproxy.is_log_full
        if can_restore_append_mode:
            assert (node.haproxy.directory / "access.log").read_text().startswith("127.0.0.1 ")

        failed = await search(node, statuses=("5xx",))
        assert [r.path for r in failed] == [f"/notes/{n}/export" for n in range(5, 0, -1)]
        assert await search(node, path="/notes/:id/export") == failed
        assert (await search(node, min_latency_ms=490))[0].path == "/report"


async def test_unusual_requests_are_counted_once_with_their_real_client(tmp_path):
    async with ingress_node(tmp_path, trusted_proxies=("127.0.0.1/32",)) as node:
        instance = await node.instance("one")
        await node.serve(route("web", instance, max_body_mb=1, timeout_s=86_400))
        forwarded = ("-H", "X-Forwarded-For: 203.0.113.7")
        await node.get(f"{URL}/upload", *forwarded, "-T", "-", stdin=b"chunked")
        await node.get(f"{URL}/{'x' * 8000}", *forwarded)
        await node.get(URL, *forwarded, "--request-target", '/a"]\\<b>')
        await node.get(f"{URL}/left?sleep=5", *forwarded, "-m", "0.5", "--http2-prior-knowledge")

        summary = await summary_of(node, 4)
        assert not summary.total.errors
        requests = await search(node)
        assert {request.client for request in requests} == {"203.0.113.7"}
        assert {request.path: request.status for request in requests} == {
            "/upload": 200,
            "/" + "x" * 511: 200,
            "/a%22]%5C%3Cb%3E": 200,
            "/left": 499,
        }


async def test_an_upload_that_its_instance_drops_is_an_error(tmp_path):
    """https://github.com/jcmoraisjr/haproxy-ingress/issues/924"""

    async def drop(reader, writer):
        await reader.read(1)
        writer.close()

    server = await asyncio.start_server(drop, "127.0.0.1", 0)
    async with server, ingress_node(tmp_path) as node:
        await node.serve(route("web", instance_at("one", server.sockets[0].getsockname()[1])))
        for _ in range(5):
            await node.get(URL, "--data-binary", "@-", "-H", "Expect:", stdin=bytes(9_000_000))

        summary = await summary_of(node, 5)
        assert summary.total.errors == 5
        assert len(await search(node, statuses=("502",))) == 5


@pytest.mark.parametrize("limits", [{}, {"max_body_mb": 1}])
async def test_a_response_that_breaks_off_is_an_error_unless_it_is_an_event_stream(
    tmp_path, limits
):
    chunked = b"Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n"
    responses = {
        "/short": b"Content-Length: 100\r\n\r\nok",
        "/unfinished": chunked,
        "/stalled": chunked,
        "/events": b"Content-Type: text/event-stream; charset=utf-8\r\n" + chunked,
        "/whole": b"Content-Length: 2\r\n\r\nok",
        "/finished": chunked + b"0\r\n\r\n",
        "/until-close": b"\r\nok",
    }

    async def respond(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n" + responses[path])
            if path == "/stalled":
                await reader.read()
            else:
                # The headers must reach the client before the connection closes.
                await asyncio.sleep(0.3)

    server = await asyncio.start_server(respond, "127.0.0.1", 0)
    async with (
        server,
        ingress_node(tmp_path) as node,
        aiohttp.ClientSession(headers={"Host": HOST}) as session,
    ):
        instance = instance_at("one", server.sockets[0].getsockname()[1])
        await node.serve(route("web", instance, timeout_s=2, **limits))
        incomplete = set()
        for path in responses:
            async with session.post(f"http://127.0.0.1:{node.http}{path}", chunked=True) as reply:
                assert reply.status == 200
                try:
                    await reply.read()
                except aiohttp.ClientPayloadError:
                    incomplete.add(path)

        summary = await summary_of(node, len(responses))
        failed = {request.path for request in await search(node, statuses=("5xx",))}
    assert incomplete == {"/short", "/unfinished", "/stalled", "/events"}
    assert failed == incomplete - {"/events"}
    assert summary.total.errors == 3


@pytest.mark.parametrize("limits", [{}, {"max_body_mb": 1}])
async def test_a_client_that_leaves_a_long_download_is_not_an_error(tmp_path, limits):
    async def trickle(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n")
            for _ in range(1000):
                writer.write(b"x")
                await writer.drain()
                await asyncio.sleep(0.05)

    server = await asyncio.start_server(trickle, "127.0.0.1", 0)
    async with (
        server,
        ingress_node(tmp_path) as node,
        aiohttp.ClientSession(headers={"Host": HOST}) as session,
    ):
        instance = instance_at("one", server.sockets[0].getsockname()[1])
        await node.serve(route("web", instance, timeout_s=2, **limits))
        async with session.post(f"http://127.0.0.1:{node.http}/", chunked=True) as reply:
            await reply.content.readexactly(50)
            reply.close()
        summary = await summary_of(node, 1)
    assert summary.total.errors == 0


async def test_an_open_websocket_does_not_count_as_latency(tmp_path):
    """Traefik's issue 3620 and APISIX's issue 12661 report this."""
    async with (
        ingress_node(tmp_path) as node,
        aiohttp.ClientSession(headers={"Host": HOST}) as session,
    ):
        await node.serve(route("web", await node.instance("one")))
        async with session.ws_connect(f"http://127.0.0.1:{node.http}/ws") as socket:
            await socket.send_str("hello")
            assert await socket.receive_str() == "one:hello"
            await asyncio.sleep(2)

        summary = await summary_of(node, 1)
        (request,) = await search(node)
    assert not summary.total.errors
    assert request.status == 101
    assert request.duration_ms - request.latency_ms >= 1900


async def test_requests_count_as_stuck_only_while_they_wait_for_a_response(tmp_path, monkeypatch):
    monkeypatch.setattr("nomadpy.agent.ingress.requests.stuck.STUCK_S", 2)
    async with ingress_node(tmp_path) as node:
        release = asyncio.Event()

        async def serve(reader, writer):
            head = await reader.readuntil(b"\r\n\r\n")
            if b"/download" in head:
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n1")
            await release.wait()
            is_started = b"/download" in head
            writer.write(b"2" if is_started else b"HTTP/1.1 204 No Content\r\n\r\n")
            writer.close()

        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        await node.serve(route("web", instance_at("one", server.sockets[0].getsockname()[1])))
        log = node.controller.access_log
        meter = Meter(node.haproxy.workers, log)

        async def stuck():
            counts = await meter.sample()
            reply = await log.figures(None, NodeFiguresRequest(**SCOPE, since_s=0))
            rows = {(row.method, row.path): row.requests for row in reply.stuck.get("web", ())}
            assert sum(service.stuck for service in counts) == sum(rows.values())
            return rows

        async def has_all():
            return await stuck() == {("GET", "/notes/:id"): 2, ("POST", "/pay"): 1}

        async with server, asyncio.TaskGroup() as tasks:
            tasks.create_task(node.get(f"{URL}/download"))
            await asyncio.sleep(0.5)
            for path in ("notes/1?secret=hunter2", "notes/2"):
                tasks.create_task(node.get(f"{URL}/{path}"))
            tasks.create_task(node.get(f"{URL}/pay", "-dx=1"))
            await until(has_all)
            release.set()
        assert await stuck() == {}


def test_a_long_poll_is_not_stuck_until_it_waits_far_longer_than_usual():
    recent = Summary()
    recent.paths["GET", HOST, "/poll"] = PathCounts()
    recent.paths["GET", HOST, "/poll"].add(30_000, 5, failed=False, is_broken=False)
    waits = [("/poll", 29), ("/poll", 90), ("/notes", 29)]
    rows = [
        StuckRequests(method="GET", path=path, requests=1, longest_seconds=seconds)
        for path, seconds in waits
    ]
    assert [is_usual(row, recent) for row in rows] == [True, False, False]
