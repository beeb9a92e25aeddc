"""While two versions overlap, a real HAProxy finds each asset, and repeats no other request."""

from collections import Counter

import pytest
from aiohttp import web

from tests.support.agent.ingress_world import HOST, ingress_node, route

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

SITE = f"http://{HOST}"


async def version(node, name, requests):
    """Start an instance that has only /NAME.js, and counts all requests by method and path."""

    async def handle(request):
        await request.read()
        requests[request.method, request.path] += 1
        return web.Response(text=name, status=200 if request.path == f"/{name}.js" else 404)

    return await node.server(name, handle)


async def test_only_a_read_of_an_asset_goes_to_another_instance_after_a_404(tmp_path):
    requests = Counter()
    async with ingress_node(tmp_path) as node:
        old = await version(node, "old", requests)
        new = await version(node, "new", requests)
        await node.serve(route("web", old))
        assert await node.responds(f"{SITE}/new.js") == 404
        assert requests.pop(("GET", "/new.js")) == 1

        await node.serve(route("web", old, new))
        for name in ("old", "new"):
            assert await node.statuses(f"{SITE}/{name}.js?v=[1-10]") == [200] * 10
        assert [await node.responds(f"{SITE}/new.js", "-I") for _ in range(2)] == [200, 200]
        missing = await node.get(f"{SITE}/missing.js")
        assert (missing.status, missing.text in ("old", "new")) == (404, True)
        assert requests["GET", "/missing.js"] == 4

        for method, path in (
            ("POST", "/upload.png"),
            ("PUT", "/upload.png"),
            ("DELETE", "/upload.png"),
            ("GET", "/page"),
            ("GET", "/.env"),
        ):
            assert await node.responds(f"{SITE}{path}", "-X", method, "-d", "body") == 404
            assert requests[method, path] == 1


@pytest.mark.parametrize("fields", [{"sticky": True}, {"source": "traefik"}])
async def test_a_sticky_route_or_one_from_tags_repeats_nothing(tmp_path, fields):
    requests = Counter()
    async with ingress_node(tmp_path) as node:
        instances = [await version(node, name, requests) for name in ("old", "new")]
        await node.serve(route("web", *instances, **fields))
        assert await node.responds(f"{SITE}/missing.js") == 404
        assert requests["GET", "/missing.js"] == 1
