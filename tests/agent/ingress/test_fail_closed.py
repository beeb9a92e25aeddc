"""A real HAProxy enforces limits and certificates, and closes a site whose rules it cannot load."""

import asyncio
import errno
import ssl

import aiohttp
import pytest
from msgspec.structs import replace

from nomadpy.models.network.middleware import ForwardAuth, Middleware
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.ingress_world import HOST, ingress_node, route
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


async def until_status(node, url, status):
    async def matches():
        return await node.responds(url) == status

    await until(matches)


async def test_concurrent_chunked_uploads_pass_the_routes_middleware(tmp_path):
    rules = Middleware(
        allow=["192.0.2.7"], forward_auth=ForwardAuth(service="auth"), max_body_bytes=100_000
    )
    async with (
        ingress_node(tmp_path, trusted_proxies=("127.0.0.1/32",)) as node,
        aiohttp.ClientSession() as session,
    ):
        auth = (("auth", (await node.auth_service(),)),)
        await node.serve(
            route("web", await node.instance("one"), middleware=(rules,), auth_instances=auth)
        )
        worker = await node.haproxy.api.worker()

        async def upload(size, client="192.0.2.7", user="ada", method="POST"):
            headers = {"Host": HOST, "Cookie": f"session={user}", "X-Real-IP": "10.6.6.6"}
            headers["X-Forwarded-For"] = f"10.6.6.6, {client}"
            url = f"http://127.0.0.1:{node.http}/"
            async with session.request(
                method, url, data=bytes(size), chunked=True, headers=headers
            ) as reply:
                if reply.status == 200:
                    seen = await reply.json()
                    assert (seen["size"], seen["headers"]["x-real-ip"]) == (size, [client])
                return reply.status

        assert await asyncio.gather(*map(upload, [100_000, 100_001] * 50)) == [200, 413] * 50
        assert (await upload(9, client="192.0.2.8"), await upload(9, user="eve")) == (403, 403)
        assert await upload(20_000, method="GET") == 411
        assert await node.haproxy.api.worker() == worker


async def test_only_an_instance_with_the_right_certificate_gets_requests(tmp_path, caplog):
    async with ingress_node(tmp_path) as node:
        (tmp_path / "own.pem").write_text(node.pem("app.internal"))
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(tmp_path / "own.pem")
        app, ca = await node.instance("one", tls=tls), node.ca_file.read_text()
        cases = [
            (ca, "app.internal"),
            (ca, "other.internal"),
            (create_ca("test", 1, now_ns=SystemClock().now_ns())[0].decode(), "app.internal"),
            (ca + "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", "app.internal"),
        ]
        routes = [
            route(
                f"s{n}",
                app,
                prefixes=(f"{HOST}/{n}/",),
                https=True,
                backend_ca=pem,
                backend_name=name,
            )
            for n, (pem, name) in enumerate(cases)
        ]
        await node.serve(*routes, wait=False)
        await until_status(node, f"http://{HOST}/0", 200)
        others = [node.responds(f"http://{HOST}/{n}") for n in (1, 2, 3)]
        assert await asyncio.gather(*others) == [503] * 3
        assert "unusable backend_ca" in node.attributes["unique.ingress.problems"]
        assert "s3" not in str(node.attributes)
        assert "default/s3" in str(list(map(vars, caplog.records)))

        worker = await node.haproxy.api.worker()
        routes[0] = replace(routes[0], instances=(await node.instance("two", tls=tls),))
        await node.serve(*routes[:3], replace(routes[3], instances=()))
        assert (await node.get(f"http://{HOST}/0")).seen["name"] == "two"
        assert await node.haproxy.api.worker() == worker


async def test_a_site_is_closed_while_its_new_access_rule_cannot_be_loaded(tmp_path, monkeypatch):
    def disk_full(*_, **__):
        raise OSError(errno.ENOSPC, "No space left on device")

    async with ingress_node(tmp_path) as node:
        app = await node.instance("one")
        public = route("web", app), route("other", app, prefixes=("b.example.org/",))
        await node.serve(*public)
        rules = (Middleware(allow=["10.0.0.1"]),)
        with monkeypatch.context() as patch:
            patch.setattr("nomadpy.agent.ingress.haproxy.replace_file", disk_full)
            await node.serve(
                *public,
                route("admin", app, prefixes=(f"{HOST}/admin/",), middleware=rules),
                wait=False,
            )
            await until_status(node, f"http://{HOST}/admin", 503)
            assert await node.responds("http://b.example.org/") == 200
        await until_status(node, f"http://{HOST}/admin", 403)
        await until_status(node, f"http://{HOST}/", 200)
