"""A request that is not idempotent reaches an instance once, whatever real client sends it."""

import asyncio
import contextlib
import shutil
from collections import Counter
from pathlib import Path

import grpc
import pytest
from aiohttp import web
from playwright.sync_api import sync_playwright

from nomadpy.agent.ingress.haproxy import find_program
from nomadpy.demo.cluster import free_ports
from nomadpy.models.network.middleware import Middleware
from nomadpy.models.network.requests import NodeSearchRequest
from nomadpy.models.nodes.proxy import ProxiedService
from tests.support.agent.ingress_world import HOST, ingress_node, instance_at, output, route
from tests.support.ui.chromium import launch
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

CLIENTS = Path(__file__).with_name("clients")
SECURE = f"https://{HOST}"
POST_FROM_PAGE = """async () => {
    const response = await fetch("/drop", {method: "POST", body: "order"}).catch(String);
    return response.status ?? response;
}"""


async def curl(url, address, version, *options):
    """Like the other clients, send a GET and then a POST on one connection. Returns the POST's status and protocol."""
    common = ("-sk", "--noproxy", "*", f"--http{version}", "--connect-to", f"::{address}")
    common += ("-o", "/dev/null")
    post = ("-w", "%{http_code} %{http_version}", "-d", "order", *options, f"{url}/drop")
    return (await output("curl", *common, f"{url}/", "--next", *common, *post))[0]


async def go(url, address, version):
    assert shutil.which("go"), "needs Go"
    printed, errors = await output("go", "run", CLIENTS / "post.go", url, address, version)
    return printed.strip() + errors


async def node_js(url, address, version):
    assert shutil.which("node"), "needs Node.js"
    printed, errors = await output("node", CLIENTS / "post.mjs", url, address, version)
    return printed.strip() + errors


async def chromium(url, address, version):
    def browse():
        arguments = ["--no-proxy-server", "--ignore-certificate-errors"]
        arguments.append(f"--host-resolver-rules=MAP {HOST} {address}, MAP * ~NOTFOUND")
        arguments += [] if version == "2" else ["--disable-http2"]
        with sync_playwright() as driver, contextlib.closing(launch(driver, *arguments)) as browser:
            page = browser.new_page()
            page.goto(url)
            protocol = page.evaluate(
                "performance.getEntriesByType('navigation')[0].nextHopProtocol"
            )
            return f"{page.evaluate(POST_FROM_PAGE)} {protocol.removeprefix('http/').lstrip('h')}"

    return await asyncio.to_thread(browse)


EVERY_CLIENT = pytest.mark.parametrize(
    "client",
    [curl, *(pytest.param(client, marks=pytest.mark.long) for client in (go, node_js, chromium))],
)


async def dropping_instance(node):
    """Start an instance that reads each request to /drop, and then closes the connection. Also returns their counts by method."""
    dropped = Counter()

    async def handle(request):
        await request.read()
        if request.path == "/drop":
            dropped[request.method] += 1
            request.transport.close()
        return web.Response(text="page")

    return await node.server("one", handle), dropped


async def logged_statuses(node, path):
    query = NodeSearchRequest(
        namespace="default", services=("web",), after_ns=0, until_ns=2**62, limit=100, path=path
    )
    return [
        found.status for found in (await node.controller.access_log.search(None, query)).requests
    ]


@EVERY_CLIENT
async def test_a_dropped_post_gets_a_502_from_a_route(tmp_path, client):
    async with ingress_node(tmp_path, prefer_http2=True) as node:
        instance, dropped = await dropping_instance(node)
        await node.serve(route("web", instance))
        await node.certify(HOST)
        for version in ("1.1", "2"):
            printed = await client(SECURE, f"127.0.0.1:{node.https}", version)
            assert (printed, dropped.pop("POST")) == (f"502 {version}", 1)

        async def is_logged():
            return await logged_statuses(node, "/drop") == [502, 502]

        await until(is_logged)


@EVERY_CLIENT
async def test_a_dropped_post_gets_a_502_from_the_built_in_proxy(tmp_path, client):
    (port,) = free_ports(1)
    async with ingress_node(tmp_path) as node:
        instance, dropped = await dropping_instance(node)
        service = ProxiedService(namespace="default", name="web", port=port, instances=[instance])
        await node.serve(services=[service], addresses=("127.0.0.1",))
        printed = await client(f"http://{HOST}", f"127.0.0.1:{port}", "1.1")
    assert (printed, dropped) == ("502 1.1", {"POST": 1})


@pytest.mark.parametrize("version", ["1.1", "2"])
async def test_a_dropped_request_gets_a_502_on_every_other_path(tmp_path, version):
    async with ingress_node(tmp_path, prefer_http2=True) as node:
        instance, dropped = await dropping_instance(node)
        (tmp_path / "web.pem").write_text(node.pem("named.example.org"))
        named = ProxiedService(
            namespace="default",
            name="named",
            host_names=["named.example.org"],
            publish=True,
            instances=[instance],
        )
        await node.serve(
            route("web", instance, max_body_mb=1),
            services=[named],
            web_certificate=str(tmp_path / "web.pem"),
        )
        await node.certify(HOST)
        address, expected = f"127.0.0.1:{node.https}", f"502 {version}"
        assert await curl("https://named.example.org", address, version) == expected
        assert await curl(SECURE, address, version, "-HTransfer-Encoding: chunked") == expected
        assert await curl(SECURE, address, version, "-XPATCH") == expected
    assert dropped == {"POST": 2, "PATCH": 1}


@contextlib.asynccontextmanager
async def grpc_route(tmp_path, handle):
    """Yield a channel to /test.Shop/Pay through the ingress. handle: gets a message, and a function that breaks the connections."""
    connections = []

    def disconnect():
        while connections:
            connections.pop().transport.abort()

    async def pay(request, _context):
        return await handle(request, disconnect)

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def relay(reader, writer):
        connections.append(writer)
        from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, to_server), copy(from_server, writer))

    server = grpc.aio.server()
    methods = {"Pay": grpc.unary_unary_rpc_method_handler(pay)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Shop", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    front = await asyncio.start_server(relay, "127.0.0.1", 0)
    async with front, ingress_node(tmp_path) as node:
        instance = instance_at("one", front.sockets[0].getsockname()[1])
        await node.serve(route("rpc", instance, http2=True))
        options = [("grpc.default_authority", HOST), ("grpc.enable_http_proxy", 0)]
        try:
            async with grpc.aio.insecure_channel(f"ipv4:127.0.0.1:{node.http}", options) as channel:
                yield channel
        finally:
            await server.stop(None)


async def test_a_dropped_grpc_call_gets_a_502(tmp_path):
    """A refused stream would mean that the call was not processed, and may be retried (RFC 9113, section 8.7)."""
    if not find_program("").host.supports_pool_names:
        pytest.skip("needs HAProxy 3")
    calls = Counter()

    async def handle(request, disconnect):
        calls[request] += 1
        if request == b"drop":
            disconnect()
        return request

    async with grpc_route(tmp_path, handle) as channel:
        pay = channel.unary_unary("/test.Shop/Pay")
        assert await pay(b"first", timeout=20) == b"first"
        assert "502" in await pay(b"drop", timeout=20).details()
    assert calls == {b"first": 1, b"drop": 1}


async def test_grpc_keeps_cancellation_and_responses_that_have_only_trailers(tmp_path):
    started, canceled = asyncio.Event(), asyncio.Event()

    async def handle(_request, _disconnect):
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            canceled.set()

    async with grpc_route(tmp_path, handle) as channel:
        missing = channel.unary_unary("/test.Shop/Missing")(b"", timeout=20)
        assert await missing.code() == grpc.StatusCode.UNIMPLEMENTED
        call = channel.unary_unary("/test.Shop/Pay")(b"")
        await asyncio.wait_for(started.wait(), 20)
        call.cancel()
        await asyncio.wait_for(canceled.wait(), 10)


async def test_a_post_has_the_same_headers_and_log_line_as_a_put(tmp_path):
    async with ingress_node(tmp_path) as node:
        allow = Middleware(allow=["127.0.0.9"])
        await node.serve(
            route("web", await node.instance("one"), middleware=(allow,), redirect=True)
        )
        await node.certify(HOST)
        seen = {}
        for method in ("POST", "PUT"):
            options = ("--interface", "127.0.0.9", f"-X{method}", "--data-binary", "@-")
            seen[method] = (await node.get(f"{SECURE}/same", *options, stdin=bytes(5_000_000))).seen
            seen[method]["headers"].pop("connection", None)
        assert seen["POST"] == seen["PUT"]
        assert seen["POST"]["headers"]["x-forwarded-for"] == ["127.0.0.9"]
        assert {(await node.get(SECURE, "-dx")).status for _ in range(30)} == {403}

        def lines():
            text = (node.haproxy.directory / "access.log").read_text()
            return [line.split() for line in text.splitlines() if "/same" in line]

        await until(lambda: len(lines()) >= 2)
        post, put = ([line[0], *line[2:4], line[6], *line[8:11]] for line in lines())
        assert post == put


async def test_an_upload_gets_a_response_that_comes_before_its_end(tmp_path):
    async def reject(_request):
        return web.Response(status=401)

    async with ingress_node(tmp_path) as node:
        await node.serve(
            route("web", await node.server("one", reject)),
            route("small", await node.instance("two"), prefixes=(f"{HOST}/small/",), max_body_mb=1),
        )
        await node.certify(HOST)
        statuses = Counter()
        for path in ("", "small/") * 20:
            url = f"https://127.0.0.1:{node.https}/{path}"
            options = ("-nv", "-d-", f"-H:authority: {HOST}")
            frames, _ = await output("nghttp", *options, url, stdin=bytes(3_000_000))
            statuses[frames.partition(":status: ")[2][:3]] += 1
        assert statuses == {"401": 20, "413": 20}
