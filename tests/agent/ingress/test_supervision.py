"""HAProxy's life cycle, and how it shares the work with the built-in proxy."""

import asyncio
import contextlib
import errno
import itertools
import os
import signal
import socket
import ssl
from unittest import mock

import psutil
import pytest
from aiohttp import web

from nomadpy.agent.ingress import controller
from nomadpy.models.nodes.proxy import ProxiedService
from tests.support.agent.ingress_world import HOST, free_ports, ingress_node, instance_at, route
from tests.support.package_updates import install_copy
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

PLAIN, SECURE = f"http://{HOST}", f"https://{HOST}"
PROBLEMS = "unique.ingress.problems"


def service(name, *instances, **fields):
    return ProxiedService(namespace="default", name=name, instances=list(instances), **fields)


async def reported(node, text):
    async def poll():
        return text in node.attributes.get(PROBLEMS, "")

    await until(poll)


async def test_haproxy_outlives_the_agent_and_restarts_without_the_servers(tmp_path, monkeypatch):
    monkeypatch.setattr(controller, "BOOT_S", 0.5)
    async with ingress_node(tmp_path) as node:
        backend_1, backend_2 = await node.instance("one"), await node.instance("two")
        await node.serve(route("web", backend_1))
        await node.certify(HOST)
        worker = await node.haproxy.api.worker()
        assert psutil.Process(worker.pid).uids().effective != 0
        files = [node.haproxy.directory / "bundles.json", *tmp_path.glob("ingress/files/*")]
        assert {path.stat().st_mode & 0o777 for path in files} == {0o600}

        await node.stop_agent()
        assert (await node.get(SECURE)).seen["name"] == "one"
        node.start_agent()
        await node.serve(route("web", backend_2))
        assert (await node.get(SECURE)).seen["name"] == "two"
        assert await node.haproxy.api.worker() == worker

        async def saved():
            return "server two:" in (node.haproxy.directory / "haproxy.cfg").read_text()

        await until(saved)
        await node.stop_agent()
        os.kill(worker.pid, signal.SIGKILL)
        node.start_agent()
        await until(lambda: node.responds(SECURE))
        assert (await node.get(SECURE)).seen["name"] == "two"

        async def stopped():
            return not await node.responds(PLAIN) and not any(path.exists() for path in files)

        await node.serve()
        await until(stopped)


async def test_a_crash_is_logged_with_its_cause_but_a_planned_stop_is_not(tmp_path, monkeypatch):
    monkeypatch.setattr(controller, "log", log := mock.Mock())
    async with ingress_node(tmp_path) as node:
        web = route("web", await node.instance("one"))
        await node.serve(web)
        await node.serve()
        await until(lambda: not node.haproxy.is_configured)
        await node.serve(web)
        started = mock.call("HAProxy started", version=mock.ANY)
        await until(lambda: log.info.call_args == started)
        log.warning.assert_not_called()

        os.kill((await node.haproxy.api.worker()).pid, signal.SIGKILL)
        # A query that the kill cuts short is logged too.
        exited = mock.call("HAProxy exited unexpectedly", output=mock.ANY)
        await until(lambda: exited in log.warning.call_args_list)
        await until(lambda: node.responds(PLAIN))
        (warning,) = (call for call in log.warning.call_args_list if call == exited)
        assert "exited with code 137" in warning.kwargs["output"]


async def test_reloads_lose_no_request(tmp_path):
    async with ingress_node(tmp_path) as node:
        backend = await node.instance("one")
        web = route("web", backend)
        await node.serve(web)
        await node.certify(HOST)

        async def reload():
            for name in "abcde":
                await node.serve(web, route(name, backend, prefixes=(f"{name}.test/",)))

        reloading = asyncio.create_task(reload())
        while not reloading.done():
            loads = (node.names(url, 50, "-dx") for url in (PLAIN, SECURE))
            assert await asyncio.gather(*loads) == [{"one": 50}] * 2
        await reloading


async def test_an_updated_program_takes_over_without_losing_a_request(tmp_path, monkeypatch):
    monkeypatch.setattr(controller, "SEARCH_S", 0.2)
    monkeypatch.setattr(controller, "RETRY_S", 0.2)
    program = install_copy("haproxy", tmp_path / "haproxy")
    async with ingress_node(tmp_path, program=program) as node:
        await node.serve(route("web", await node.instance("one")))
        await node.certify(HOST)
        install_copy("false", program)
        # HAProxy's own output can quote any team's route.
        await reported(node, "haproxy -c failed (see the agent's log)")
        await node.serve(route("web", await node.instance("two")))

        async def is_current():
            assert await node.names(SECURE, 50, "-dx") == {"two": 50}
            worker = psutil.Process((await node.haproxy.api.worker()).pid)
            paths = {os.readlink(f"/proc/{pid}/exe") for pid in (worker.pid, worker.ppid())}
            return paths == {program} and PROBLEMS not in node.attributes

        for _ in range(2):
            install_copy("haproxy", program)
            await until(is_current)


async def test_a_busy_port_is_reported_and_taken_once_it_is_free(tmp_path):
    async with ingress_node(tmp_path) as node:
        with socket.create_server(("127.0.0.1", node.http)):
            await node.serve(route("web", await node.instance("one")))
            await node.certify(HOST)
            await reported(node, f"port {node.http}: Address already in use")
        await until(lambda: node.responds(PLAIN))


async def test_a_request_waits_for_the_first_instance_but_never_reaches_another_job(tmp_path):
    async with ingress_node(tmp_path) as node:
        backend, private = await node.instance("one"), await node.instance("private")
        await node.serve(route("web"), services=[service("web")])
        waiting = asyncio.create_task(node.get(PLAIN))

        async def arrived():
            return "srv=builtin" in await node.haproxy.api.command("show sess")

        await until(arrived)
        await node.serve(route("web", backend), services=[service("web", backend)])
        assert (await waiting).seen["name"] == "one"
        await node.serve(route("web"), services=[service("web", wait_s=0.1)])
        assert (await node.get(PLAIN)).status == 503
        await node.serve(route("web"), services=[service("web", private)])
        assert (await node.get(PLAIN)).status == 503


async def test_host_names_are_routed_per_request_and_keep_their_restrictions(tmp_path):
    async with ingress_node(tmp_path) as node:
        (tmp_path / "web.pem").write_text(node.pem("*.example.org"))
        backend_1, backend_2 = await node.instance("one"), await node.instance("two")
        services = [
            service("a", backend_1, host_names=[HOST], publish=True),
            service("b", backend_2, host_names=["b.example.org"]),
            service("c", backend_2, host_names=["c.example.org"], publish=True, allow=["shop"]),
        ]
        await node.serve(services=services, web_certificate=str(tmp_path / "web.pem"))
        await until(lambda: node.responds(SECURE))
        headers = (await node.get(SECURE, "--interface", "127.0.0.9")).seen["headers"]
        assert (headers["x-forwarded-for"], headers["x-forwarded-proto"]) == (
            ["127.0.0.9"],
            ["https"],
        )
        both = await node.names("http://{a,b}.example.org:443/", 2)
        assert both == {"one": 2, "two": 2}
        assert (await node.get("https://c.example.org/")).status in (0, 502)
        outside = f"http://127.0.0.7:{node.https}/"
        assert (await node.get(outside, f"-HHost: {HOST}")).status == 200
        assert (await node.get(outside, "-HHost: b.example.org")).status == 404


@pytest.mark.parametrize("program", ["", "off"], ids=["haproxy", "built-in"])
async def test_tls_passes_through_and_plain_http_can_be_rejected(tmp_path, program):
    async with ingress_node(tmp_path, program=program) as node:
        (tmp_path / "own.pem").write_text(node.pem(HOST))
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(tmp_path / "own.pem")
        services = [
            service("a", await node.instance("secure", tls=tls), host_names=[HOST]),
            service("b", await node.instance("plain"), host_names=["b.example.org"]),
        ]
        plain = "http://b.example.org:443/"
        await node.serve(services=services)
        await until(lambda: node.responds(SECURE))
        assert (await node.get(plain)).seen["name"] == "plain"
        assert (await node.haproxy.api.worker() is None) == (program == "off")

        async def rejected():
            return await node.responds(plain) == 400

        await node.serve(services=services, reject_plain_http=True)
        await until(rejected, seconds=10)
        assert (await node.get(SECURE)).seen["name"] == "secure"


async def test_the_port_passes_between_haproxy_and_the_built_in_proxy(tmp_path):
    async with ingress_node(tmp_path, program="off") as node:
        named = service("a", await node.instance("one"), host_names=[HOST])
        for program in ("off", "", "off"):
            await node.stop_agent()
            node.start_agent(program=program)
            await node.serve(services=[named])

            async def served(by_haproxy=not program):
                reply = await node.get(f"{PLAIN}:443/")
                return reply.status == 200 and ("x-forwarded-for" in reply.text) == by_haproxy

            await until(served, seconds=10)


async def test_without_a_usable_haproxy_routes_are_reported_and_host_names_work(tmp_path):
    async with ingress_node(tmp_path, program="/bin/true") as node:
        named = service("a", await node.instance("one"), host_names=[HOST])
        await node.serve(services=[named])
        assert (await node.get(f"{PLAIN}:443/")).seen["name"] == "one"
        await node.serve(route("web"), wait=False)
        await reported(node, "/bin/true is not HAProxy 2.6 or later")
        assert "ingress.haproxy.version" not in node.attributes


async def test_an_idle_controller_checks_haproxy_without_rebuilding_its_site(tmp_path, monkeypatch):
    monkeypatch.setattr(controller, "CHECK_S", 0.01)
    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.instance("one")))
        api = node.haproxy.api
        with (
            mock.patch.object(api, "worker", wraps=api.worker) as checks,
            mock.patch.object(controller, "Site", wraps=controller.Site) as sites,
        ):
            await until(lambda: checks.call_count >= 60)
        assert sites.call_count < checks.call_count / 5


async def test_the_worker_returns_the_memory_of_closed_connections(tmp_path, monkeypatch):
    monkeypatch.setattr(controller, "_CHECKS_PER_RECONCILE", 1)
    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.instance("one")))
        await node.certify(HOST)
        worker = await node.haproxy.api.worker()
        memory = psutil.Process(worker.pid).memory_info
        before = memory().rss

        async def accepted():
            return node.haproxy.api.connections >= 800

        async def returned():
            return memory().rss - before < grown / 2

        with contextlib.ExitStack() as stack:
            idle = [
                stack.enter_context(socket.create_connection(("127.0.0.1", node.https)))
                for _ in range(800)
            ]
            await until(accepted)
            grown = memory().rss - before
            # The newest connections keep the heap from shrinking by itself.
            for connection in idle[:-20]:
                connection.close()
            await until(returned)
        assert await node.haproxy.api.worker() == worker
        assert (await node.get(SECURE)).seen["name"] == "one"


async def test_listeners_that_outlast_a_crash_by_a_moment_do_not_stop_the_ingress(
    tmp_path, monkeypatch
):
    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.instance("one")))
        await until(lambda: node.controller._installed)
        try_bind, attempts = controller._try_bind, itertools.count()

        def bind_late(address, port):
            if next(attempts) < 8:
                raise OSError(errno.EADDRINUSE, "Address already in use")
            try_bind(address, port)

        monkeypatch.setattr(controller, "_try_bind", bind_late)
        monkeypatch.setattr(controller, "log", log := mock.Mock())
        os.kill((await node.haproxy.api.worker()).pid, signal.SIGKILL)
        await until(lambda: mock.call("HAProxy started", version=mock.ANY) in log.info.mock_calls)
        assert mock.call("HAProxy stopped") not in log.info.mock_calls
        assert await node.responds(PLAIN) == 200


async def test_a_shutdown_refuses_new_connections_and_finishes_the_others(tmp_path):
    started, may_finish = asyncio.Event(), asyncio.Event()

    async def handle(_request):
        started.set()
        await may_finish.wait()
        return web.Response(text="finished")

    async def is_refused():
        return not await node.responds(f"{PLAIN}/.unrouted", "-H", "Host: other.test")

    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.server("one", handle)))
        slow = asyncio.create_task(node.get(PLAIN))
        await started.wait()
        closing = asyncio.create_task(node.controller.close())
        await until(is_refused)
        assert not (await asyncio.wait([closing], timeout=2))[0]
        may_finish.set()
        await closing
        assert (await slow).text == "finished"
        await node.serve(route("web", await node.instance("two")), wait=False)
        assert await is_refused()
        assert node.haproxy.is_configured


async def test_after_a_boot_the_ports_open_once_the_instances_are_reachable(tmp_path):
    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.instance("old")))
        await node.controller.close()
        await node.stop_agent()
        node.start_agent()
        [closed_port] = free_ports(1)
        await node.serve(route("web", instance_at("unreachable", closed_port)), wait=False)
        assert [await node.responds(PLAIN) for _ in range(20)] == [0] * 20
        await node.serve(route("web", await node.instance("new")), wait=False)
        assert await until(lambda: node.responds(PLAIN)) == 200
