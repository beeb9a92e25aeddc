"""Sockets, TLS and limits of the API server."""

import asyncio
import contextlib
import datetime
import gc
import pathlib
import socket
import ssl
import stat
import time
import weakref
from asyncio import sslproto

import aiohttp
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from nomadpy.api import ApiConfig, ApiServer, create_app
from nomadpy.api.listener.connection import Connection
from nomadpy.rpc.methods import client
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.event_loop import tls_buffers
from nomadpy.runtime.event_loop.fair_selector import TrafficClass
from tests.support.api.serving import FakeCaller, FakeLocal, FakeStream, json_answer, serving

pytestmark = pytest.mark.real_time

LEADER = "127.0.0.1:4647"


def caller() -> FakeCaller:
    return FakeCaller(Status__Leader=json_answer(LEADER))


async def test_more_connections_than_allowed_get_429() -> None:
    async with serving(caller(), max_connections_per_client=2) as api:
        host, port = api.host_port
        held = [await asyncio.open_connection(host, port) for _ in range(2)]
        reader, writer = await asyncio.open_connection(host, port)
        response = await reader.read()
        assert response.startswith(b"HTTP/1.1 429 Too Many Requests\r\n")
        head, _, body = response.partition(b"\r\n\r\n")
        assert f"Content-Length: {len(body)}".encode() in head
        writer.close()
        for _, other in held:
            other.close()
            await other.wait_closed()
        await asyncio.sleep(0.05)
        assert (await api.get("/v1/status/leader"))[0] == 200


async def per_iteration(events, total):
    """Return the most entries that one event loop iteration adds to the list, until it has `total`."""
    peak = 0
    async with asyncio.timeout(30):
        while (before := len(events)) < total:
            await asyncio.sleep(0)
            peak = max(peak, len(events) - before)
    events.clear()
    return peak


def record_calls(monkeypatch, owner, name):
    """Return a list that records `self` for each call of the method."""
    calls, method = [], getattr(owner, name)

    def wrapper(self, *arguments):
        calls.append(self)
        return method(self, *arguments)

    monkeypatch.setattr(owner, name, wrapper)
    return calls


async def test_a_burst_of_clients_is_handled_a_few_at_a_time(monkeypatch) -> None:
    connected, requested, disconnected = (
        record_calls(monkeypatch, Connection, name)
        for name in ("connection_made", "data_received", "connection_lost")
    )
    async with serving(caller(), max_connections_per_client=0) as api:
        with contextlib.ExitStack() as stack:
            burst = [
                stack.enter_context(socket.create_connection(api.host_port, timeout=10))
                for _ in range(100)
            ]
            assert await per_iteration(connected, len(burst)) <= TrafficClass.CLIENTS.value + 1
            for sock in burst:
                sock.sendall(b"GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n\r\n")
            assert await per_iteration(requested, len(burst)) == TrafficClass.CLIENTS.value
        assert await per_iteration(disconnected, len(burst)) == TrafficClass.CLIENTS.value


async def test_a_closed_connection_is_freed_without_a_collection(monkeypatch) -> None:
    connected = record_calls(monkeypatch, Connection, "connection_made")
    async with serving(caller()) as api:
        gc.disable()
        try:
            reader, writer = await asyncio.open_connection(*api.host_port)
            writer.write(b"GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n\r\n")
            await reader.readuntil(b"\r\n\r\n")
            connection = weakref.ref(connected.pop())
            writer.close()
            async with asyncio.timeout(10):
                while connection() is not None:
                    await asyncio.sleep(0.01)
        finally:
            gc.enable()


async def test_a_client_that_never_sends_a_request_is_disconnected() -> None:
    async with serving(caller(), header_timeout_s=0.2) as api:
        reader, writer = await asyncio.open_connection(*api.host_port)
        writer.write(b"GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n")
        started = time.monotonic()
        with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
            await reader.readuntil(b"\r\n\r\n")
        assert time.monotonic() - started < 2
        writer.close()


async def test_a_fragmented_request_is_served_and_stays_connected() -> None:
    async with serving(caller(), header_timeout_s=0.3) as api:
        reader, writer = await asyncio.open_connection(*api.host_port)
        for piece in (b"GET /v1/status/leader HT", b"TP/1.1\r\nHost: a\r", b"\n\r", b"\n"):
            writer.write(piece)
            await writer.drain()
            await asyncio.sleep(0.02)
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
        await asyncio.sleep(0.4)
        writer.write(b"GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n\r\n")
        assert b"HTTP/1.1 200" in await reader.readuntil(b"\r\n\r\n")
        writer.close()


async def test_a_body_timeout_returns_408() -> None:
    async with serving(caller(), body_timeout_s=0.2) as api:
        reader, writer = await asyncio.open_connection(*api.host_port)
        writer.write(b"PUT /v1/jobs HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n{")
        assert b" 408 " in await reader.readline()
        writer.close()


async def test_garbage_instead_of_http_is_a_400() -> None:
    async with serving(caller()) as api:
        reader, writer = await asyncio.open_connection(*api.host_port)
        writer.write(b"\x16\x03\x01\x00garbage\r\n\r\n")
        assert b" 400 " in await reader.readline()
        writer.close()


async def test_a_port_in_use_is_a_config_error_that_names_it() -> None:
    async with serving(caller()) as api:
        busy_address = api.server.addresses[0]
        other = ApiServer(create_app(caller(), FakeLocal(), ApiConfig(addresses=(busy_address,))))
        with pytest.raises(ConfigError, match="cannot serve the HTTP API on 127"):
            await other.start()


async def test_an_address_without_a_port_is_a_config_error() -> None:
    other = ApiServer(create_app(caller(), FakeLocal(), ApiConfig(addresses=("localhost",))))
    with pytest.raises(ConfigError, match="is not host:port"):
        await other.start()


async def test_a_unix_socket_serves_its_owner_only_and_is_removed(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "api.sock"
    async with serving(caller(), addresses=("127.0.0.1:0", f"unix://{path}")):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        connector = aiohttp.UnixConnector(str(path))
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            session.get("http://a/v1/status/leader") as response,
        ):
            assert await response.json() == LEADER
    assert not path.exists()


async def test_run_serves_until_it_is_cancelled() -> None:
    server = ApiServer(create_app(caller(), FakeLocal(), ApiConfig(addresses=("127.0.0.1:0",))))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(server.run())
        while not server.addresses:
            await asyncio.sleep(0.01)
        async with (
            aiohttp.ClientSession() as session,
            session.get(f"http://{server.addresses[0]}/v1/status/leader") as response,
        ):
            assert response.status == 200
        running.cancel()


async def test_stopping_does_not_wait_for_a_blocking_query() -> None:
    async def forever(_: object) -> None:
        await asyncio.Event().wait()

    blocked = FakeCaller(Job__List=forever)
    server = ApiServer(create_app(blocked, FakeLocal(), ApiConfig(addresses=("127.0.0.1:0",))))
    await server.start()
    host, _, port = server.addresses[0].rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(b"GET /v1/jobs?index=4&wait=60s HTTP/1.1\r\nHost: a\r\n\r\n")
    while not blocked.calls:
        await asyncio.sleep(0.01)
    started = time.monotonic()
    await server.stop()
    assert time.monotonic() - started < 3
    assert blocked.cancelled == ["Job.List"]
    assert await reader.read() == b""
    writer.close()


def _certificates(directory: pathlib.Path) -> tuple[pathlib.Path, pathlib.Path]:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "localhost")])
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(hours=1))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    cert_file, key_file = directory / "cert.pem", directory / "key.pem"
    cert_file.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    key_file.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    return cert_file, key_file


async def test_https_can_demand_a_client_certificate(tmp_path: pathlib.Path) -> None:
    cert_file, key_file = _certificates(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(cert_file))
    context.load_cert_chain(cert_file, key_file)
    context.verify_mode = ssl.CERT_REQUIRED
    async with serving(caller(), tls=context) as api:
        client_context = ssl.create_default_context(cafile=str(cert_file))
        client_context.check_hostname = False
        with pytest.raises((aiohttp.ClientError, ConnectionError)):
            await api.get("/v1/status/leader", ssl=client_context)
        client_context.load_cert_chain(cert_file, key_file)
        assert (await api.get("/v1/status/leader", ssl=client_context))[0] == 200
        with pytest.raises((aiohttp.ClientError, ConnectionError)):
            await api.session.get(f"http://{api.server.addresses[0]}/v1/status/leader")


def _contexts(tmp_path: pathlib.Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    cert_file, key_file = _certificates(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(cert_file, key_file)
    client_context = ssl.create_default_context(cafile=str(cert_file))
    client_context.check_hostname = False
    return context, client_context


async def test_a_burst_of_tls_clients_is_accepted_a_few_at_a_time(tmp_path: pathlib.Path) -> None:
    context, client_context = _contexts(tmp_path)
    hellos = [0]

    def count_hello(*_: object) -> None:
        hellos[-1] += 1

    context.sni_callback = count_hello
    async with serving(caller(), tls=context) as api:
        burst = asyncio.gather(
            *(api.get("/v1/status/leader", ssl=client_context) for _ in range(40))
        )
        while not burst.done():
            hellos.append(0)
            await asyncio.sleep(0)
    assert {status for status, *_ in burst.result()} == {200}
    assert sum(hellos) == 40
    assert max(hellos) <= 10


async def test_handshakes_proceed_a_few_at_a_time(tmp_path: pathlib.Path, monkeypatch) -> None:
    context, client_context = _contexts(tmp_path)
    finished = record_calls(monkeypatch, sslproto.SSLProtocol, "connection_lost")
    steps = record_calls(monkeypatch, sslproto.SSLProtocol, "buffer_updated")
    async with serving(caller(), tls=context) as api:
        with contextlib.ExitStack() as stack:
            burst = [
                stack.enter_context(socket.create_connection(api.host_port)) for _ in range(20)
            ]
            hello = ssl.MemoryBIO()
            with pytest.raises(ssl.SSLWantReadError):
                client_context.wrap_bio(
                    ssl.MemoryBIO(), hello, server_hostname="localhost"
                ).do_handshake()
            first, rest = hello.read(1), hello.read()
            for sock in burst:
                sock.sendall(first)
            await per_iteration(steps, len(burst))
            for sock in burst:
                sock.sendall(rest)
            assert await per_iteration(steps, len(burst)) == TrafficClass.HANDSHAKES.value
        await per_iteration(finished, len(burst))
        # Let asyncio's handshake tasks finish.
        await asyncio.sleep(0)


async def test_a_tls_connection_has_a_large_buffer_only_after_large_reads(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sslproto, "SSLProtocol", sslproto.SSLProtocol)
    tls_buffers.use_growing_buffers()
    context, client_context = _contexts(tmp_path)
    large = "x" * (4 << 20)
    async with serving(FakeCaller(Status__Leader=json_answer(large)), tls=context) as api:
        reader, writer = await asyncio.open_connection(*api.host_port, ssl=client_context)
        protocol = writer.transport._ssl_protocol
        assert len(protocol.get_buffer(-1)) == tls_buffers.SMALLEST
        writer.write(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await reader.readuntil(b'\r\n\r\n"')
        assert await reader.readexactly(len(large)) == large.encode()
        assert tls_buffers.SMALLEST < len(protocol.get_buffer(-1)) <= tls_buffers.LARGEST
        writer.close()
        await writer.wait_closed()


async def test_a_file_at_the_address_of_a_unix_socket_is_kept(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "notes"
    path.write_text("mine")
    server = ApiServer(create_app(caller(), FakeLocal(), ApiConfig(addresses=(f"unix://{path}",))))
    with pytest.raises(ConfigError, match="in use"):
        await server.start()
    assert path.read_text() == "mine"


async def test_stopping_disconnects_an_unresponsive_tls_client(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nomadpy.api.listener.server.STOP_S", 0.05)
    context, client_context = _contexts(tmp_path)
    requested = asyncio.Event()

    async def block(_: object) -> None:
        requested.set()
        await asyncio.Event().wait()

    async with serving(FakeCaller(Job__List=block), tls=context) as api:
        _, writer = await asyncio.open_connection(*api.host_port, ssl=client_context)
        writer.write(b"GET /v1/jobs?index=9 HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await requested.wait()
        writer.transport._ssl_protocol._transport.pause_reading()
        try:
            await api.server.stop()
            async with asyncio.timeout(5):
                while api.server.connections:
                    await asyncio.sleep(0.01)
        finally:
            writer.transport.abort()


async def test_a_tls_connection_that_was_closed_twice_causes_no_error_later(
    tmp_path: pathlib.Path,
) -> None:
    context, client_context = _contexts(tmp_path)
    # The route closes the connection after the error, and aiohttp closes it again.
    broken = FakeCaller(**{client.CAT_FILE.name: FakeStream([b"part", ConfigError("gone")])})
    async with serving(broken, tls=context) as api:
        _, writer = await asyncio.open_connection(*api.host_port, ssl=client_context)
        writer.transport._ssl_protocol._transport.pause_reading()
        writer.write(b"GET /v1/client/fs/cat/a1?path=f HTTP/1.1\r\nHost: localhost\r\n\r\n")
        try:
            async with asyncio.timeout(5):
                while not broken.calls or api.server._runner.server.connections[0]._task_handler:
                    await asyncio.sleep(0.01)
            (connection,) = api.server._connections.open
            connection._check_timeouts()  # what its timer calls
        finally:
            writer.transport.abort()
