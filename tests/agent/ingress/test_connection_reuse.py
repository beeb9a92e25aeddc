"""HAProxy reuses its connections to instances, whether they were in its configuration file or added later."""

import asyncio
import csv
import time
from collections import Counter

import aiohttp
import pytest
from aiohttp import web

from tests.support.agent.ingress_world import HOST, ingress_node, route

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

GUNICORN_KEEPALIVE_S = 2
STAT_SETTINGS = (
    "weight",
    "uweight",
    "slim",
    "qlimit",
    "act",
    "bck",
    "check_rise",
    "check_fall",
    "src_ilim",
)


async def serve_after_an_update(node, handle):
    await node.serve(route("web", await node.instance("first")))
    worker = await node.haproxy.api.worker()
    await node.serve(route("web", await node.server("second", handle)))
    assert await node.haproxy.api.worker() == worker


async def test_an_added_instance_has_the_settings_of_one_from_the_file(tmp_path):
    async with ingress_node(tmp_path) as node:
        first = await node.instance("first")
        await node.serve(route("web", first))
        api = node.haproxy.api
        worker = await api.worker()
        await node.serve(route("web", first, await node.instance("second")))
        assert await api.worker() == worker
        settings = {}
        for row in csv.DictReader((await api.command("show stat")).splitlines()):
            settings[row["svname"].partition(":")[0]] = {name: row[name] for name in STAT_SETTINGS}
        header, *lines = (
            (await api.command("show servers conn")).removeprefix("# ").strip().splitlines()
        )
        for line in lines:
            row = dict(zip(header.split(), line.split(), strict=False))
            name = row["bkname/svname"].partition("/")[2].partition(":")[0]
            settings[name] |= {key: row[key] for key in ("purge_delay", "idle_lim")}
        assert settings["second"] == settings["first"]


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
