"""What a real HAProxy does with requests, as curl, aiohttp and grpc see it."""

import asyncio
import contextlib

import aiohttp
import grpc
import h2.connection
import h2.events
import pytest

from nomadpy.models.network.certificates import Bundle
from tests.support.agent.ingress_world import HOST, ingress_node, instance_at, output, route
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

PLAIN, SECURE = f"http://{HOST}", f"https://{HOST}"


async def test_each_request_goes_to_the_longest_prefix_of_its_most_specific_host(tmp_path):
    async with ingress_node(tmp_path) as node:
        prefixes = {
            "site": (f"{HOST}/",),
            "api": (f"{HOST}/api/", "b.example.org/api/"),
            "v2": (f"{HOST}/api/v2/",),
            "wild": ("*.example.org/",),
            "any": ("*/any/",),
        }
        await node.serve(
            *[route(name, await node.instance(name), prefixes=at) for name, at in prefixes.items()]
        )
        for url, expected in {
            f"{HOST}/": "site",
            f"{HOST}/api": "api",
            f"{HOST}/api?x=/v2": "api",
            f"{HOST}/apis": "site",
            f"{HOST}/api/v2/x": "v2",
            f"{HOST}/any/": "site",
            "A.Example.ORG./api/": "api",
            "c.example.org/api/": "wild",
            "other.test/any/x": "any",
            "b.example.org/": 404,
            "x.c.example.org/": 404,
            f"{HOST}/api/../admin": 400,
            f"{HOST}/api/%2E%2e%2fadmin": 400,
        }.items():
            reply = await node.get(f"http://{url}")
            assert (reply.seen["name"] if reply.status == 200 else reply.status) == expected, url

        assert "upgrade" not in (await node.get(PLAIN, "--http2")).seen["headers"]

        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=1)) as session:
            for host, name in ((HOST, "site"), ("c.example.org", "wild")) * 2:
                reply = await session.get(f"http://127.0.0.1:{node.http}/", headers={"Host": host})
                assert (await reply.json())["name"] == name


async def test_https_has_http2_forwarded_headers_a_redirect_and_an_access_log(tmp_path):
    async with ingress_node(tmp_path, prefer_http2=True) as node:
        await node.serve(route("web", await node.instance("one"), redirect=True))
        broken = Bundle(host_names=["broken.example.org"], pem="not a certificate")
        await node.certify(HOST, more=[broken], challenge_hosts=[HOST], thumbprint="print")
        forged = ("X-Forwarded-For", "X_Forwarded_For", "Forwarded", "X-Real-IP")
        options = [f"-H{name}: 10.6.6.6" for name in forged]
        reply = await node.get(f"{SECURE}/page?token=hunter2", "--interface", "127.0.0.9", *options)
        headers = reply.seen["headers"]
        assert reply.version == "2"
        assert "10.6.6.6" not in reply.text
        assert headers["x-real-ip"] == ["127.0.0.9"]
        assert [headers[f"x-forwarded-{name}"] for name in ("for", "proto", "host", "port")] == [
            ["127.0.0.9"],
            ["https"],
            [HOST],
            ["443"],
        ]
        forwarded = await node.get(SECURE, f"-HHost: {HOST}:8443")
        assert forwarded.seen["headers"]["x-forwarded-port"] == ["8443"]

        moved = await node.get(f"{PLAIN}/a?b=c", "-HX-Forwarded-Proto: https")
        assert (moved.status, moved.headers["location"]) == (308, [f"{SECURE}:{node.https}/a?b=c"])
        challenge = f"{PLAIN}/.well-known/acme-challenge"
        assert (await node.get(f"{challenge}/a-B_1")).text == "a-B_1.print"
        assert (await node.get(f"{SECURE}/.well-known/acme-challenge/a")).text == "a.print"
        assert (await node.get(f"{challenge}/%3Cscript%3E")).status == 308
        assert not await node.responds("https://unknown.example.org/", "--insecure")
        assert "a certificate is unusable" in node.attributes["unique.ingress.problems"]
        assert "broken.example.org" not in str(node.attributes)

        log = (node.haproxy.directory / "access.log").read_text()
        (line,) = [entry for entry in log.splitlines() if "/page" in entry]
        assert line.startswith("127.0.0.9 [")
        assert " route:default:web:0/one:stable:" in line
        assert f' GET "{HOST}" "/page" HTTP/2.0 ' in line
        assert "hunter2" not in log


async def test_only_a_trusted_proxy_can_name_the_client_and_the_scheme(tmp_path):
    async with ingress_node(tmp_path, trusted_proxies=("127.0.0.8/32",), access_log=False) as node:
        await node.serve(route("web", await node.instance("one"), redirect=True))
        options = ("-HX-Forwarded-For: 10.1.1.1", "-HX-Forwarded-Proto: https", "--interface")
        headers = (await node.get(PLAIN, *options, "127.0.0.8")).seen["headers"]
        assert headers["x-forwarded-for"] == ["10.1.1.1", "127.0.0.8"]
        assert headers["x-forwarded-proto"] == ["https"]
        assert (await node.get(PLAIN, *options, "127.0.0.9")).status == 308
        assert not (node.haproxy.directory / "access.log").read_text()


async def test_strip_path_removes_the_longest_prefix(tmp_path):
    async with ingress_node(tmp_path) as node:
        prefixes = (f"{HOST}/app/", f"{HOST}/app/v1/", "b.example.org/", "c.example.org/app/")
        await node.serve(route("web", await node.instance("a"), prefixes=prefixes, strip_path=True))
        for url, expected in {
            f"{HOST}/app": ("/", ["/app"]),
            f"{HOST}/app/x/?q=1": ("/x/?q=1", ["/app"]),
            f"{HOST}/app/v1/x": ("/x", ["/app/v1"]),
            "b.example.org/app/x": ("/app/x", None),
            "c.example.org/app/v1/x": ("/v1/x", ["/app"]),
        }.items():
            seen = (await node.get(f"http://{url}")).seen
            assert (seen["path"], seen["headers"].get("x-forwarded-prefix")) == expected, url


async def test_websockets_outlast_the_request_timeout_but_not_the_idle_timeout(tmp_path):
    async with ingress_node(tmp_path) as node, aiohttp.ClientSession() as session:
        backend = await node.instance("one")
        await node.serve(route("web", backend, timeout_s=0.5, idle_timeout_s=2.5, max_body_mb=1))
        await node.certify(HOST)
        async with session.ws_connect(
            f"wss://127.0.0.1:{node.https}/ws",
            headers={"Host": HOST},
            ssl=node.tls,
            server_hostname=HOST,
        ) as socket:
            assert (await node.get(f"{SECURE}/?sleep=10")).status == 504
            await socket.send_str("hello")
            assert await socket.receive_str() == "one:hello"
            assert (await socket.receive(timeout=10)).type == aiohttp.WSMsgType.CLOSED


async def test_a_browser_opens_a_websocket_over_http2(tmp_path):
    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.instance("one"), max_body_mb=1))
        await node.certify(HOST)
        node.tls.set_alpn_protocols(["h2"])
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", node.https, ssl=node.tls, server_hostname=HOST
        )
        connection = h2.connection.H2Connection()

        async def receive(kind):
            while True:
                writer.write(connection.data_to_send())
                data = await asyncio.wait_for(reader.read(65536), 10)
                assert data
                for event in connection.receive_data(data):
                    if isinstance(event, kind):
                        return event

        connection.initiate_connection()
        await receive(h2.events.RemoteSettingsChanged)
        # RFC 8441, section 5.1.
        request = {":method": "CONNECT", ":protocol": "websocket", ":scheme": "https"}
        request |= {":path": "/ws", ":authority": HOST, "sec-websocket-version": "13"}
        connection.send_headers(1, list(request.items()))
        assert (b":status", b"200") in (await receive(h2.events.ResponseReceived)).headers
        connection.send_data(1, b"\x81\x82\0\0\0\0hi")
        assert (await receive(h2.events.DataReceived)).data == b"\x81\x06one:hi"
        writer.close()


async def test_grpc_streams_in_both_directions_and_keeps_its_trailers(tmp_path):
    async def echo(requests, context):
        async for request in requests:
            yield request.upper()
        await context.abort(grpc.StatusCode.OUT_OF_RANGE, "done")

    server = grpc.aio.server()
    methods = {"Echo": grpc.stream_stream_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Service", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with ingress_node(tmp_path) as node:
        at = (f"{HOST}/test.Service/",)
        await node.serve(route("rpc", instance_at("one", port), prefixes=at, http2=True))
        await node.certify(HOST)
        async with grpc.aio.secure_channel(
            f"ipv4:127.0.0.1:{node.https}",
            grpc.ssl_channel_credentials(node.ca_file.read_bytes()),
            [("grpc.ssl_target_name_override", HOST), ("grpc.enable_http_proxy", 0)],
        ) as channel:
            call = channel.stream_stream("/test.Service/Echo")(timeout=20)
            for word in (b"a", b"b"):
                await call.write(word)
                assert await call.read() == word.upper()
            await call.done_writing()
            assert (await call.code(), await call.details()) == (
                grpc.StatusCode.OUT_OF_RANGE,
                "done",
            )
    await server.stop(None)


async def test_no_body_over_the_limit_reaches_an_instance(tmp_path):
    async with ingress_node(tmp_path) as node:
        await node.serve(route("web", await node.instance("one"), max_body_mb=1))
        await node.certify(HOST)

        async def http1(size, *, declared, padding=0):
            body = ("--data-binary", "@-") if declared else ("-T", "-")
            header = f"-HPadding: {'x' * padding}"
            return (await node.get(SECURE, "--http1.1", header, *body, stdin=bytes(size))).status

        async def http2(size, *, declared, padding=0):
            # HAProxy resets the stream after its response, and curl then reports only the reset.
            options = ["-nv", "-d-", f"-H:authority: {HOST}", f"-Hpadding: x{'x' * padding}"]
            options += [] if declared else ["--no-content-length"]
            url = f"https://127.0.0.1:{node.https}/"
            frames, _ = await output("nghttp", *options, url, stdin=bytes(size))
            return int(frames.partition(":status: ")[2][:3] or 0)

        limit = 1024 * 1024
        for send in (http1, http2):
            assert await send(limit, declared=True) == 200
            assert await send(limit + 1, declared=True) == 413
            assert await send(9000, declared=False) == 200
            assert await send(limit, declared=False) == 200
            assert await send(limit + 1, declared=False) == 413
            # Headers that nearly fill HAProxy's buffer leave no space to inspect the body.
            for padding in range(14_700, 15_300, 150):
                assert await send(2 * limit, declared=False, padding=padding) != 200


async def test_a_sticky_session_stays_with_its_instance_until_that_is_gone(tmp_path):
    async with ingress_node(tmp_path) as node:
        backend_1, backend_2, backend_3 = [
            await node.instance(name) for name in ("one", "two", "three")
        ]
        await node.serve(route("web", backend_1, sticky=True))
        await node.serve(route("web", backend_1, backend_2, backend_3, sticky=True))
        assert await node.names(PLAIN, 6) == {"one": 2, "two": 2, "three": 2}
        replies = [await node.get(PLAIN) for _ in range(3)]
        cookies = {
            reply.seen["name"]: reply.headers["set-cookie"][0].split(";")[0] for reply in replies
        }
        for name, cookie in cookies.items():
            assert await node.names(PLAIN, 6, "-b", cookie) == {name: 6}

        # A reload computes the same cookies as the runtime API, and so does every other node.
        other = route("other", backend_1, prefixes=("b.example.org/",))
        await node.serve(route("web", backend_1, backend_2, sticky=True), other)
        assert await node.names(PLAIN, 6, "-b", cookies["two"]) == {"two": 6}
        assert set(await node.names(PLAIN, 6, "-b", cookies["three"])) == {"one", "two"}


async def test_canaries_get_their_percentage_without_a_reload(tmp_path):
    async with ingress_node(tmp_path) as node:
        stable = [await node.instance(name) for name in ("a", "b", "c")]
        canary = await node.instance("canary", canary=True)
        await node.serve(route("web", *stable, canary_percent=10))
        worker = await node.haproxy.api.worker()
        await node.serve(route("web", *stable, canary, canary_percent=10))
        assert 28 <= (await node.names(PLAIN, 300))["canary"] <= 32
        await node.serve(route("web", *stable[:2], canary, canary_percent=0))
        assert set(await node.names(PLAIN, 30)) == {"a", "b"}
        assert await node.haproxy.api.worker() == worker


async def test_a_dead_instance_is_skipped_and_a_removed_one_finishes_its_requests(tmp_path):
    async with ingress_node(tmp_path) as node:
        old, new = await node.instance("old"), await node.instance("new")
        await node.serve(route("web", old))
        await node.serve(route("web", old, instance_at("dead", 1)))
        assert await node.names(PLAIN, 10, "-dx") == {"old": 10}
        slow = asyncio.create_task(node.get(f"{PLAIN}/?sleep=1.5"))

        async def arrived():
            return "be=route:" in await node.haproxy.api.command("show sess")

        await until(arrived)
        await node.serve(route("web", new))
        assert await node.names(PLAIN, 4) == {"new": 4}
        assert (await slow).seen["name"] == "old"


async def test_one_address_cannot_take_all_of_a_small_hosts_connections(tmp_path, monkeypatch):
    monkeypatch.setattr("nomadpy.agent.ingress.haproxy.host_memory_mb", lambda: 20)
    async with ingress_node(tmp_path, trusted_proxies=("127.0.0.8/32",)) as node:
        await node.serve(route("web", await node.instance("one")))
        sources = ["127.0.0.7"] * 100 + ["127.0.0.8"] * 25
        idle = []
        for source in sources:
            with contextlib.suppress(ConnectionResetError):
                idle.append(
                    await asyncio.open_connection("127.0.0.1", node.https, local_addr=(source, 0))
                )
        for source in ("127.0.0.8", "127.0.0.9"):
            assert (await node.get(PLAIN, "--interface", source)).status == 200
        assert sum(not (reader.at_eof() or reader.exception()) for reader, _ in idle) <= 20 + 25
        for _, writer in idle:
            writer.close()
