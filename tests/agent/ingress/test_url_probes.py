"""A release's probes read the status of real servers, whatever they do with HEAD."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from nomadpy.agent.ingress.url_probes import probe_pages, probe_urls
from nomadpy.models.stacks.calls import (
    NO_RESPONSE,
    REDIRECT_LOOP,
    InstanceProbe,
    PageTarget,
    UrlProbe,
)
from nomadpy.models.stacks.trial import Page

pytestmark = pytest.mark.real_time


async def test_a_server_that_sends_a_body_in_response_to_head_has_a_status():
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 500 Error\r\nConnection: close\r\n\r\n<p>Error</p>")
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        url = f"http://localhost:{server.sockets[0].getsockname()[1]}/"
        reply = await probe_urls(
            lambda: SimpleNamespace(routes=[], http=[]), UrlProbe(node_id="n", urls=(url,)), set()
        )
    assert set(reply.statuses[url]) == {500}


async def statuses_of(respond, **options):
    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        url = f"http://localhost:{server.sockets[0].getsockname()[1]}/"
        probe = UrlProbe(node_id="n", urls=(url,), **options)
        reply = await probe_urls(lambda: SimpleNamespace(routes=[], http=[]), probe, set())
    return reply.statuses[url]


async def test_a_server_that_drops_requests_has_no_response():
    async def drop(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    assert await statuses_of(drop) == [NO_RESPONSE]


async def test_a_server_that_ignores_requests_has_no_response():
    done = asyncio.Event()

    async def ignore(reader, writer):
        await reader.read()
        writer.close()
        done.set()

    assert await statuses_of(ignore) == [NO_RESPONSE]
    await done.wait()


async def test_a_slow_server_that_is_known_to_serve_http_has_a_status():
    async def respond_slowly(reader, writer):
        if await reader.read(1024):
            await asyncio.sleep(1.2)
            writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
        writer.close()

    assert await statuses_of(respond_slowly, first_response_s=15) == [200]


async def test_a_port_on_which_the_node_does_not_listen_is_no_evidence():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        url = f"http://localhost:{reserved.getsockname()[1]}/"
        reply = await probe_urls(
            lambda: SimpleNamespace(routes=[], http=[]), UrlProbe(node_id="n", urls=(url,)), set()
        )
    assert reply.statuses[url] == []


async def test_a_server_without_head_is_sent_only_one():
    methods = []

    async def respond(reader, writer):
        methods.append((await reader.readuntil(b"\r\n\r\n")).split()[0])
        status = 501 if methods[-1] == b"HEAD" else 200
        writer.write(b"HTTP/1.1 %d X\r\nConnection: close\r\n\r\n" % status)
        writer.close()

    get_only = set()
    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        url = f"http://localhost:{server.sockets[0].getsockname()[1]}/"
        probe = UrlProbe(node_id="n", urls=(url,), first_response_s=15)
        for _ in range(2):
            reply = await probe_urls(lambda: SimpleNamespace(routes=[], http=[]), probe, get_only)
            assert set(reply.statuses[url]) == {200}
    assert methods.count(b"HEAD") == 1


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        ({"HEAD a": 404, "GET a": 200}, 200),
        ({"HEAD a": 400, "GET a": 400, "HEAD b": 302}, 302),
        ({"HEAD a": 503, "HEAD b": 400, "GET b": 400}, 503),
        ({}, NO_RESPONSE),
    ],
    ids=["only GET", "one allowed host", "starting", "dropped"],
)
async def test_an_instances_page_works_if_any_method_and_host_name_does(statuses, expected):
    async def respond(reader, writer):
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        host = head.partition("\r\nHost: ")[2].split()[0]
        if (status := statuses.get(f"{head.split()[0]} {host}")) and "Proto: https" in head:
            writer.write(b"HTTP/1.1 %d X\r\nConnection: close\r\n\r\n" % status)
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        page = Page(service="web", hosts=("a", "b"), url="https://a/")
        target = PageTarget(page=page, address="127.0.0.1", port=server.sockets[0].getsockname()[1])
        reply = await probe_pages(InstanceProbe(node_id="n", targets=(target,), timeout_s=15))
    assert reply.statuses == [expected]


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        (b"Location: /", REDIRECT_LOOP),
        (b"Location: /login", 302),
        (b"Location: /\r\nSet-Cookie: test=1", 302),
    ],
)
async def test_a_redirect_to_the_same_url_is_an_error(headers, expected):
    async def redirect(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 302 Found\r\n%s\r\nConnection: close\r\n\r\n" % headers)
        writer.close()

    assert set(await statuses_of(redirect)) == {expected}


@pytest.mark.parametrize(
    ("locations", "has_whole_host", "expected", "requested"),
    [
        ({"/": "/old", "/old": "https://a/"}, True, REDIRECT_LOOP, "/ /old"),
        ({"/": "/old", "/old": "/older", "/older": "/"}, True, REDIRECT_LOOP, "/ /old /older"),
        ({"/": "/login"}, True, 302, "/ /login"),
        ({"/": "/login", "/login": "/\r\nSet-Cookie: s=1"}, True, 302, "/ /login"),
        ({"/": "/app", "/app": "/"}, False, 302, "/"),
        ({"/": "/login?next=1"}, True, 302, "/"),
        ({"/": "/notes/17"}, True, 302, "/"),
        ({"/": "https://b/"}, True, 302, "/"),
        ({"/": "//b/old"}, True, 302, "/"),
    ],
)
async def test_redirects_that_lead_back_to_a_page_are_an_error(
    locations, has_whole_host, expected, requested
):
    paths = []

    async def respond(reader, writer):
        paths.append((await reader.readuntil(b"\r\n\r\n")).decode().split()[1])
        location = locations.get(paths[-1])
        head = f"302 Found\r\nLocation: {location}" if location else "200 OK"
        writer.write(f"HTTP/1.1 {head}\r\nConnection: close\r\n\r\n".encode())
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        target = PageTarget(
            page=Page(service="web", hosts=("a",), url="https://a/"),
            address="127.0.0.1",
            port=server.sockets[0].getsockname()[1],
            has_whole_host=has_whole_host,
        )
        reply = await probe_pages(InstanceProbe(node_id="n", targets=(target,), timeout_s=15))
    assert reply.statuses == [expected]
    assert set(paths) == set(requested.split())
