"""One node's ingress: the real controller, HAProxy and built-in proxy, with instances and servers played by the test."""

import asyncio
import contextlib
import json
import ssl
import tempfile
from collections import Counter
from types import SimpleNamespace
from typing import NamedTuple

from aiohttp import web
from msgspec.structs import replace

from nomadpy.agent.ingress.certificates import Certificates
from nomadpy.agent.ingress.controller import IngressController
from nomadpy.agent.ingress.haproxy import Haproxy
from nomadpy.agent.ingress.settings import IngressSettings
from nomadpy.agent.proxy.controller.client import ProxyClient
from nomadpy.agent.proxy.messages import Request
from nomadpy.agent.proxy.table import Table
from nomadpy.demo.cluster import free_ports
from nomadpy.demo.leftovers import end_processes_of
from nomadpy.models.network.certificates import Bundle, Bundles
from nomadpy.models.network.ingress import Route
from nomadpy.models.nodes.proxy import ProxiedInstance
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.web import issue_from_ca
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SeededEntropy
from tests.support.waiting import until

HOST = "a.example.org"


class Reply(NamedTuple):
    """status: 0 if there was no response. headers: by lowercase name."""

    status: int
    version: str
    headers: dict[str, list[str]]
    text: str

    @property
    def seen(self):
        """What the instance received."""
        assert self.status == 200, self
        return json.loads(self.text)


def route(service, *instances, prefixes=(f"{HOST}/",), **fields):
    return Route(
        namespace="default", service=service, prefixes=prefixes, instances=instances, **fields
    )


def instance_at(name, port, **fields):
    return ProxiedInstance(id=name, alloc_id=name, address="127.0.0.1", port=port, **fields)


async def output(*command, stdin=b""):
    """Return a command's standard output and standard error."""
    pipe = asyncio.subprocess.PIPE
    with tempfile.TemporaryFile() as file:
        file.write(stdin)
        file.seek(0)
        process = await asyncio.create_subprocess_exec(
            *command, stdin=file, stdout=pipe, stderr=pipe
        )
    return [part.decode() for part in await process.communicate()]


class IngressNode:
    def __init__(self, directory, stack, settings):
        self.folder, self._stack = directory, stack
        self.http, self.https = free_ports(2)
        self._settings = IngressSettings(http_port=self.http, **settings)
        self._ca = create_ca("test", 365, now_ns=SystemClock().now_ns())
        self.ca_file = directory / "ca.pem"
        self.ca_file.write_bytes(self._ca[0])
        self.tls = ssl.create_default_context(cafile=self.ca_file)
        self.bundles = asyncio.Queue()
        self.attributes = {}
        self.haproxy = Haproxy(directory / "ingress")
        self._proxy = ProxyClient(str(directory / "proxy"))

    def start_agent(self, **settings):
        async def call(*_, **__):
            return await self.bundles.get()

        node = SimpleNamespace(node_id="n", secret_id="s")
        certificates = Certificates(
            self.haproxy.directory, SimpleNamespace(call=call), lambda: node, SeededEntropy("test")
        )
        self.controller = IngressController(
            self.haproxy,
            certificates,
            replace(self._settings, **settings),
            publish=lambda attributes: setattr(self, "attributes", attributes),
        )
        self._task = asyncio.create_task(self.controller.run())

    async def stop_agent(self):
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._task

    def pem(self, host):
        pair = issue_from_ca(*self._ca, host, now_ns=SystemClock().now_ns())
        return pair.chain_pem + pair.key_pem.decode()

    async def certify(self, *hosts, more=(), **fields):
        """Deliver certificates as the servers would, and wait until the first is served."""
        bundles = [*more, *(Bundle(host_names=[host], pem=self.pem(host)) for host in hosts)]
        self.bundles.put_nowait(Bundles(mark=bundles[-1].pem, bundles=bundles, **fields))
        await until(lambda: self.responds(f"https://{hosts[0]}/"))

    async def serve(self, *routes, services=(), wait=True, **settings):
        """Deliver a table, and wait until HAProxy has exactly the routes' instances."""
        table = Table(services=list(services), web_port=self.https, **settings)
        table = await self.controller.take(list(routes), table)
        if services:
            await self._proxy.ensure()
            await self._proxy.request(Request(op="table", table=table))
        expected = {(route.service, at.alloc_id) for route in routes for at in route.instances}

        async def applied():
            if await self.haproxy.api.worker() is None:
                return False
            text = await self.haproxy.api.command("show servers state")
            rows = [line.split() for line in text.splitlines() if " route:" in line]
            return expected == {
                (row[1].split(":")[2], row[3].split(":")[0])
                for row in rows
                if row[3] != "builtin" and row[6] == "0"
            }

        if routes and wait:
            await until(applied)

    async def instance(self, name, *, tls=None, **fields):
        """Start a web server that describes each request."""

        async def handle(request):
            if request.path == "/ws":
                socket = web.WebSocketResponse()
                await socket.prepare(request)
                async for message in socket:
                    await socket.send_str(f"{name}:{message.data}")
                return socket
            await asyncio.sleep(float(request.query.get("sleep", 0)))
            size = sum([len(part) async for part in request.content.iter_any()])
            headers = {key.lower(): request.headers.getall(key) for key in request.headers}
            return web.json_response(
                {"name": name, "path": request.raw_path, "size": size, "headers": headers},
                status=int(request.query.get("status", 200)),
                headers={"X-Padding": "x" * int(request.query["pad"])}
                if "pad" in request.query
                else None,
            )

        return await self.server(name, handle, tls=tls, **fields)

    async def auth_service(self):
        """Start a forward auth service that approves the cookie `session=ada`, and reports what it received in X-Seen."""

        async def handle(request):
            names = ("Method", "Proto", "Host", "Uri", "For")
            seen = [
                request.raw_path,
                *(",".join(request.headers.getall(f"X-Forwarded-{name}")) for name in names),
            ]
            headers = [("X-Seen", " ".join(seen)), ("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")]
            if request.cookies.get("session") == "ada":
                return web.Response(headers=[*headers, ("Remote-User", "ada"), ("X-Private", "1")])
            if "session" not in request.cookies:
                return web.Response(
                    status=302, headers=[*headers, ("Location", "https://login.example.org/")]
                )
            response = web.StreamResponse(status=403, headers=headers)
            await response.prepare(request)
            for part in (b"not ", b"allowed"):
                await response.write(part)
            return response

        return await self.server("auth", handle)

    async def server(self, name, handle, *, tls=None, **fields):
        app = web.Application()
        app.router.add_route("*", "/{rest:.*}", handle)
        runner = web.AppRunner(
            app, shutdown_timeout=0.01, max_field_size=32768, handler_cancellation=True
        )
        await runner.setup()
        self._stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        return replace(instance_at(name, runner.addresses[0][1]), **fields)

    @property
    def _curl(self):
        return (
            *("-s", "-m", "20", "--noproxy", "*", "--path-as-is", "--cacert", str(self.ca_file)),
            *("--connect-to", f":80:127.0.0.1:{self.http}"),
            *("--connect-to", f":443:127.0.0.1:{self.https}"),
        )

    async def get(self, url, *options, stdin=b""):
        """Send a request with curl. Ports 80 and 443 of every host lead to this node."""
        write_out = "%{stderr}%{http_code} %{http_version} %{header_json}"
        text, facts = await output("curl", *self._curl, "-w", write_out, *options, url, stdin=stdin)
        status, version, headers = facts.split(" ", 2)
        return Reply(int(status), version, json.loads(headers), text)

    async def responds(self, url, *options):
        return (await self.get(url, *options)).status

    async def statuses(self, pattern):
        """Return the status code for each URL in a curl pattern."""
        text, _ = await output("curl", *self._curl, "-o/dev/null", "-w%{http_code} ", pattern)
        return [int(status) for status in text.split()]

    async def names(self, url, count, *options):
        """Count the instances that answer `count` requests on one connection."""
        text, _ = await output("curl", *self._curl, "-w", "\n", *options, f"{url}?[1-{count}]")
        return Counter(json.loads(line)["name"] for line in text.splitlines())


@contextlib.asynccontextmanager
async def ingress_node(directory, **settings):
    async with contextlib.AsyncExitStack() as stack:
        node = IngressNode(directory, stack, settings)
        node.start_agent()
        try:
            yield node
        finally:
            await node.stop_agent()
            await asyncio.to_thread(end_processes_of, directory)
            node.haproxy.reap()
