"""A removed instance stays in HAProxy as a disabled server until a reload, because deleting it can crash HAProxy."""

import asyncio

import pytest
from msgspec.structs import replace

from nomadpy.agent.ingress import runtime_api
from nomadpy.agent.ingress.meter import Meter
from tests.support.agent.ingress_world import HOST, ingress_node, instance_at, route
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

URL = f"http://{HOST}"


async def known_instances(node):
    """Return the allocations of all servers, including disabled ones."""
    text = await node.haproxy.api.command("show servers state")
    names = [line.split()[3] for line in text.splitlines() if " route:" in line]
    return {name.partition(":")[0] for name in names} - {"builtin"}


async def test_a_crashed_instance_is_not_freed_while_a_request_retries_it(tmp_path):
    """Valgrind shows that HAProxy 2.6.12 reads freed memory if `del server` runs at this point."""
    async with ingress_node(tmp_path) as node:
        replacement = await node.instance("replacement")
        await node.serve(route("web", replacement))
        worker = await node.haproxy.api.worker()
        await node.serve(route("web", instance_at("crashed", 1)))
        request = asyncio.create_task(node.get(URL))

        async def has_arrived():
            return request.done() or "be=route:" in await node.haproxy.api.command("show sess")

        await until(has_arrived)
        await node.serve(route("web", replacement))
        await request
        assert await node.names(URL, 4) == {"replacement": 4}
        assert await known_instances(node) == {"crashed", "replacement"}
        assert await node.haproxy.api.worker() == worker


async def test_a_reload_drops_the_removed_instances_once_there_are_too_many(tmp_path, monkeypatch):
    monkeypatch.setattr(runtime_api, "MAX_RETIRED", 2)
    async with ingress_node(tmp_path) as node:
        instances = [await node.instance(name) for name in "abcd"]
        await node.serve(route("web", instances[0]))
        worker = await node.haproxy.api.worker()
        for instance in instances[1:3]:
            await node.serve(route("web", instance))
        assert await known_instances(node) == {"a", "b", "c"}
        assert await node.haproxy.api.worker() == worker

        await node.serve(route("web", instances[3]), wait=False)

        async def has_reloaded():
            assert set(await node.names(URL, 20, "-dx")) <= {"c", "d"}
            return await node.haproxy.api.worker() != worker

        await until(has_reloaded)
        assert await known_instances(node) == {"d"}


async def test_a_sticky_session_skips_a_removed_instance_with_the_same_address(tmp_path):
    async with ingress_node(tmp_path) as node:
        canary = await node.instance("promoted", canary=True)
        await node.serve(route("web", canary, sticky=True))
        cookie = (await node.get(URL)).headers["set-cookie"][0].split(";")[0]
        promoted = replace(canary, canary=False)
        await node.serve(route("web", promoted, await node.instance("other"), sticky=True))
        assert await node.names(URL, 6, "-b", cookie) == {"promoted": 6}


async def test_a_removed_canary_is_reported_only_until_its_requests_are_counted(tmp_path):
    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.instance("canary", canary=True)))
        assert await node.names(URL, 3) == {"canary": 3}
        await node.serve(route("web", await node.instance("stable")))

        meter = Meter(node.haproxy.workers)

        async def sample():
            (counts,) = await meter.sample()
            return counts.canaries

        assert await sample() == {"canary": (3, 0)}
        assert await sample() == {}
