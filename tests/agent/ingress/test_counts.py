"""The counts that the agent takes from a real HAProxy: requests per interval, and those still in progress."""

import asyncio
import contextlib

import aiohttp
import psutil
import pytest
from aiohttp import web

from nomadpy.agent.ingress.meter import Meter
from nomadpy.models.network.requests import InstanceRequests
from tests.support.agent.ingress_world import HOST, ingress_node, route
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

URL = f"http://{HOST}"


async def reload(node, *routes):
    """Add a route, and return the PID of the worker that this replaces."""
    worker = await node.haproxy.api.worker()
    other = route("other", await node.instance("other"), prefixes=("other.example.org/",))
    await node.serve(*routes, other)
    assert await node.haproxy.api.worker() != worker
    return worker.pid


async def test_no_request_is_lost_between_samples_or_in_a_reload(tmp_path):
    async with ingress_node(tmp_path) as node:
        site = route("web", await node.instance("one"))
        await node.serve(site)
        meter = Meter(node.haproxy.workers)
        errors = 0

        async def sample():
            nonlocal errors
            errors += sum(counts.errors for counts in await meter.sample())
            return errors

        load = asyncio.create_task(node.statuses(f"{URL}/[1-1500]?status=500"))
        while not load.done():
            await sample()
        await node.statuses(f"{URL}/[1-10]?status=500")
        replaced_pid = await reload(node, site)
        await node.statuses(f"{URL}/[1-5]?status=500")

        async def has_exited():
            await sample()
            return not psutil.pid_exists(replaced_pid)

        await until(has_exited)
        assert await sample() == 1515


async def test_latency_is_that_of_the_interval(tmp_path):
    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.instance("one")))
        meter = Meter(node.haproxy.workers, node.controller.access_log)
        log = node.haproxy.directory / "access.log"
        await node.statuses(f"{URL}/[1-300]")
        await until(lambda: log.read_text().count("\n") == 300)
        await meter.sample()
        await node.get(f"{URL}/?sleep=0.5")
        await until(lambda: log.read_text().count("\n") == 301)
        (counts,) = await meter.sample()
    assert counts.requests == 1
    assert counts.latency_ms >= 490


@pytest.mark.parametrize("reloads", [False, True])
async def test_a_removed_instance_is_busy_with_requests_but_not_with_streams(tmp_path, reloads):
    arrived, may_finish = asyncio.Semaphore(0), asyncio.Event()

    async def handle(request):
        if request.path == "/ws":
            response = web.WebSocketResponse()
        else:
            kind = "text/event-stream" if request.path == "/events" else "text/plain"
            response = web.StreamResponse(headers={"Content-Type": kind})
        if request.path != "/pay":
            await response.prepare(request)
        arrived.release()
        is_stream = request.method == "GET" and request.path != "/download"
        await (asyncio.Event() if is_stream else may_finish).wait()
        return response

    async with (
        ingress_node(tmp_path) as node,
        aiohttp.ClientSession(f"http://127.0.0.1:{node.http}", headers={"Host": HOST}) as session,
        contextlib.AsyncExitStack() as stack,
    ):

        async def state():
            return await node.controller.requests_in_progress({"old"})

        async def is_idle():
            return not await state()

        await node.serve(route("web", await node.server("old", handle)))
        await stack.enter_async_context(
            session.ws_connect("/ws", timeout=aiohttp.ClientWSTimeout(ws_close=0.1))
        )
        for method, path in (("GET", "/events"), ("POST", "/events"), ("GET", "/download")):
            await stack.enter_async_context(session.request(method, path))
        payment = asyncio.create_task(node.get(f"{URL}/pay", "-dx", "--http2-prior-knowledge"))
        for _ in range(5):
            await arrived.acquire()
        assert await state() == {"old": InstanceRequests(is_routed=True)}

        updated = route("web", await node.instance("new"))
        await (reload(node, updated) if reloads else node.serve(updated))
        assert await state() == {"old": InstanceRequests(unfinished=3)}
        may_finish.set()
        assert (await payment).status == 200
        await until(is_idle)
