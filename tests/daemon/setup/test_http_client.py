"""Requests to identity providers: CA trust, redirects, timeouts and size limits."""

import asyncio
import base64
import os
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from nomadpy.daemon.setup import http_client as module
from nomadpy.daemon.setup.http_client import MAX_BYTES, provider_web
from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import ProviderError

pytestmark = pytest.mark.real_time


async def handle(request: web.Request) -> web.StreamResponse:
    """Return the fake provider's response for a path."""
    match request.path:
        case "/echo":
            body = (await request.post()).get("code", "")
            return web.json_response([request.method, body, request.headers.get("Authorization")])
        case "/moved":
            raise web.HTTPFound("/echo")
        case "/for-ever":
            raise web.HTTPFound("/for-ever")
        case "/elsewhere":
            raise web.HTTPFound("ftp://localhost/keys")
        case "/much":
            return web.Response(body=b"x" * (MAX_BYTES + 1))
        case "/silent":
            await asyncio.Event().wait()
    raise web.HTTPNotFound


@asynccontextmanager
async def serving(tls: ssl.SSLContext | None = None) -> AsyncIterator[str]:
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handle)
    runner = web.AppRunner(app, shutdown_timeout=0.1, handler_cancellation=True)
    await runner.setup()
    site = web.TCPSite(runner, "localhost", 0, ssl_context=tls)
    await site.start()
    port = runner.addresses[0][1]
    try:
        yield f"{'https' if tls else 'http'}://localhost:{port}"
    finally:
        await runner.cleanup()


async def test_a_get_follows_redirects_and_a_request_with_a_secret_does_not() -> None:
    async with serving() as url:
        assert (await provider_web(f"{url}/moved")).body == b'["GET", "", null]'
        reply = await provider_web(
            f"{url}/echo", form={"code": "c"}, headers={"Authorization": "a"}
        )
        assert reply.body == b'["POST", "c", "a"]'
        assert (await provider_web(f"{url}/moved", headers={"Authorization": "a"})).status == 302
        assert (await provider_web(f"{url}/moved", form={"code": "c"})).status == 302
        assert (await provider_web(f"{url}/for-ever")).status == 302
        with pytest.raises(ProviderError, match="redirected to a different scheme"):
            await provider_web(f"{url}/elsewhere")


async def test_responses_have_size_and_time_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving() as url:
        with pytest.raises(ProviderError, match="is larger than 1048576 bytes"):
            await provider_web(f"{url}/much")
        monkeypatch.setattr(module, "ANSWER_S", 0.2)
        with pytest.raises(ProviderError, match=r"did not respond within 0\.2 seconds"):
            await provider_web(f"{url}/silent")
    with pytest.raises(ProviderError, match="cannot reach"):
        await provider_web(f"{url}/echo")


async def test_only_the_configured_ca_is_trusted(tmp_path: Path) -> None:
    now_ns = SystemClock().now_ns()
    for name in ("ours", "other"):
        (tmp_path / name).mkdir()
    ca, key = write_ca(tmp_path / "ours", now_ns=now_ns)
    write_ca(tmp_path / "other", now_ns=now_ns)
    write_certificate(tmp_path / "ours", ca, key, "server", now_ns=now_ns)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    files = (tmp_path / "ours" / f"global-server-nomad{end}.pem" for end in ("", "-key"))
    tls.load_cert_chain(*files)
    pems = {n: (tmp_path / n / "nomad-agent-ca.pem").read_text() for n in ("ours", "other")}
    async with serving(tls) as url:
        assert (await provider_web(f"{url}/echo", ca_pem=pems["ours"])).status == 200
        for pem in ("", pems["other"]):
            with pytest.raises(ProviderError, match="certificate verify failed"):
                await provider_web(f"{url}/echo", ca_pem=pem)
        with pytest.raises(ProviderError, match="not a valid PEM certificate"):
            await provider_web(f"{url}/echo", ca_pem="nonsense")


@pytest.fixture
def environment(monkeypatch):
    """Set proxy variables in an environment that has none."""
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    return monkeypatch.setenv


async def test_a_provider_is_reached_through_the_proxy_whose_password_stays_secret(
    environment, tmp_path
):
    now_ns = SystemClock().now_ns()
    ca, key = write_ca(tmp_path, now_ns=now_ns)
    write_certificate(tmp_path, ca, key, "server", now_ns=now_ns)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(*(tmp_path / f"global-server-nomad{end}.pem" for end in ("", "-key")))
    ca_pem = (tmp_path / "nomad-agent-ca.pem").read_text()
    tunnels = []

    async def copy(source, target):
        while data := await source.read(65536):
            target.write(data)
        target.close()

    async def tunnel(reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        if base64.b64encode(b"ann:right") not in head:
            writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
            writer.close()
            return
        tunnels.append(head.split()[:2])
        far_reader, far_writer = await asyncio.open_connection("localhost", url.rpartition(":")[2])
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    async with serving(tls) as url, await asyncio.start_server(tunnel, "127.0.0.1", 0) as proxy:
        address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        # The name in the certificate. Only the proxy knows where it is.
        echo = "https://server.global.nomad/echo"
        environment("HTTPS_PROXY", f"http://ann:right@{address}")
        assert (await provider_web(echo, ca_pem=ca_pem)).body == b'["GET", "", null]'
        assert tunnels == [[b"CONNECT", b"server.global.nomad:443"]]
        for scheme, reason in (("http", "returned status 407"), ("socks5", "must be an http://")):
            environment("HTTPS_PROXY", f"{scheme}://ann:hunter2@{address}")
            with pytest.raises(ProviderError, match=reason) as caught:
                await provider_web(echo, ca_pem=ca_pem)
            assert "hunter2" not in caught.value.message
