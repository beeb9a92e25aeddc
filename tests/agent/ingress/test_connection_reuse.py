"""HAProxy reuses its connections to instances, whether they were in its configuration file or added later."""

import asyncio
import contextlib
import csv
import re
import socket
import ssl
import time
from collections import Counter

import aiohttp
import pytest
from aiohttp import web

from tests.support.agent.ingress_world import HOST, ingress_node, instance_at, route
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

GUNICORN_KEEPALIVE_S = 2
CHECK_CONFIGURED_AND_ENABLED = 0x06
NOT_SETTINGS = re.compile(
    r"sid|srv_id|bkid/svid|lastchg|lastsess|srv_time_since_last_change|need_(conn_)?est"
    r"|(srv_)?check_(duration|desc|status|result|health)|used_(max|cur|conn_cur)|ssl_sess"
)
"""The columns with a server's position, timing and last check. All others must be equal, including those of future versions."""


async def serve_after_an_update(node, handle):
    await node.serve(route("web", await node.instance("first")))
    worker = await node.haproxy.api.worker()
    await node.serve(route("web", await node.server("second", handle)))
    assert await node.haproxy.api.worker() == worker


async def settings_of(api, name):
    """Return everything that HAProxy reports about a server."""
    stats = csv.DictReader((await api.command("show stat")).splitlines())
    (settings,) = (row for row in stats if row["svname"].startswith(f"{name}:"))
    for command in ("show servers state", "show servers conn"):
        header, *lines = (await api.command(command)).partition("# ")[2].splitlines()
        (line,) = (line for line in lines if f"{name}:" in line)
        settings |= zip(header.split(), line.split(), strict=False)
    # Both also show how far the checks are.
    settings["status"] = settings["status"].split()[0]
    settings["srv_check_state"] = int(settings["srv_check_state"]) & CHECK_CONFIGURED_AND_ENABLED
    return {key: value for key, value in settings.items() if not NOT_SETTINGS.fullmatch(key)}


@pytest.mark.parametrize("kind", ["plain", "sticky", "http2", "https", "verified"])
async def test_an_added_instance_has_the_settings_of_one_from_the_file(tmp_path, kind):
    async def describe_connection(request):
        tls = request.transport.get_extra_info("ssl_object")
        handshake = tls and (tls.cipher(), tls.selected_alpn_protocol())
        response = web.json_response([handshake, request.version, dict(request.headers)])
        response.force_close()
        return response

    async with ingress_node(tmp_path) as node:
        options = {} if kind == "plain" else {kind: True}
        if kind == "verified":
            options = {"https": True, "backend_ca": node.ca_file.read_text(), "backend_name": HOST}
        context = None
        if "https" in options:
            (tmp_path / "server.pem").write_text(node.pem(HOST))
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(tmp_path / "server.pem")
            context.set_alpn_protocols(["h2", "http/1.1"])
        first = await node.server("first", describe_connection, tls=context)
        second = await node.server("second", describe_connection, tls=context)
        api = node.haproxy.api

        async def observe():
            settings = await settings_of(api, "second")
            if kind != "http2":  # aiohttp does not speak it.
                reply = await node.get(f"http://{HOST}/")
                settings |= {"request": reply.seen, "cookie": reply.headers.get("set-cookie")}
            return settings

        await node.serve(route("web", first, **options))
        worker = await api.worker()
        await node.serve(route("web", second, **options))
        assert await api.worker() == worker
        added = await observe()

        await node.serve(route("web", second, **options), route("z", first, prefixes=("z.org/",)))
        assert await api.worker() != worker
        assert added == await observe()


async def test_an_added_instance_is_marked_down_and_comes_back(tmp_path):
    async def has_status(status):
        return (await settings_of(node.haproxy.api, "second"))["status"] == status

    async with ingress_node(tmp_path) as node:
        first = await node.instance("first")
        await node.serve(route("web", first))
        with socket.socket() as listener:
            listener.bind(("127.0.0.1", 0))
            await node.serve(route("web", first, instance_at("second", listener.getsockname()[1])))
            assert await node.statuses(f"http://{HOST}/[1-8]") == [200] * 8
            await until(lambda: has_status("DOWN"))
            listener.listen()
            await until(lambda: has_status("UP"))


async def test_requests_to_an_added_instance_share_connections(tmp_path):
    ports = set()

    async def handle(request):
        ports.add(request.transport.get_extra_info("peername"))
        return web.Response()

    async with ingress_node(tmp_path) as node:
        await serve_after_an_update(node, handle)
        assert await node.statuses(f"http://{HOST}/[1-200]") == [200] * 200
    assert len(ports) <= 20


async def test_no_request_meets_an_expiring_connection_and_no_post_is_repeated(tmp_path):
    idle_since = {}
    received = Counter()
    burst = asyncio.Barrier(32)

    async def handle(request):
        """Close a connection at the worst moment, which is when the next request has just arrived."""
        received[request.path] += 1
        connection = request.transport
        idle_s = time.monotonic() - idle_since.get(connection, time.monotonic())
        if idle_s >= GUNICORN_KEEPALIVE_S or request.path == "/crash":
            connection.abort()
        elif request.path.startswith("/burst"):
            await burst.wait()
        idle_since[connection] = time.monotonic()
        return web.Response()

    async with (
        ingress_node(tmp_path) as node,
        aiohttp.ClientSession(headers={"Host": HOST}) as session,
    ):

        async def post(path):
            try:
                async with session.post(f"http://127.0.0.1:{node.http}/{path}", data=b"x") as reply:
                    return reply.status
            except aiohttp.ClientError:
                return 0

        await serve_after_an_update(node, handle)
        for name in ("burst-a", "burst-b", "later"):
            await asyncio.sleep(GUNICORN_KEEPALIVE_S if name == "later" else 0)
            statuses = await asyncio.gather(*(post(f"{name}/{n}") for n in range(burst.parties)))
            assert set(statuses) == {200}
        assert await post("crash") != 200
    assert set(received.values()) == {1}


async def test_a_body_in_response_to_head_does_not_fail_the_next_request(tmp_path):
    """HAProxy's issue 176 reports leftover bytes on a reused connection."""

    async def respond(reader, writer):
        """Send that body at the worst moment, which is when the next request has just arrived."""
        late_body = b""
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while True:
                request = await reader.readuntil(b"\r\n\r\n")
                writer.write(late_body + b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")
                if request.startswith(b"HEAD "):
                    late_body = b"hello"
                else:
                    late_body = b""
                    writer.write(b"hello")

    async with (
        await asyncio.start_server(respond, "127.0.0.1", 0) as server,
        ingress_node(tmp_path) as node,
        aiohttp.ClientSession(headers={"Host": HOST}) as session,
    ):

        async def status_of(method):
            async with session.request(method, f"http://127.0.0.1:{node.http}/") as reply:
                await reply.read()
                return reply.status

        await node.serve(route("web", instance_at("one", server.sockets[0].getsockname()[1])))
        statuses = [await status_of(method) for method in ("HEAD", "GET", "HEAD", "POST") * 10]
    assert Counter(statuses) == {200: 40}
