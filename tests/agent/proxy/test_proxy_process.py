"""The proxy process with real sockets: routing, retries, queueing, draining and upgrades."""

import asyncio
import contextlib
import os
import resource
import shutil
import signal
import socket
import ssl
import subprocess
from types import SimpleNamespace
from typing import Any

import msgspec
import psutil
import pytest

from nomadpy.agent.proxy.controller import client as client_module
from nomadpy.agent.proxy.controller.client import ProxyClient, ProxyError
from nomadpy.agent.proxy.messages import Request, Status
from nomadpy.agent.proxy.relay import reset
from nomadpy.agent.proxy.table import Table
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from tests.support.agent.proxy_world import TIMEOUT_S, Backend, World
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

POST = b"POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 0\r\n\r\n"


async def test_round_robin_skips_instances_that_refuse_connections(
    world: World, backends: list[Backend]
) -> None:
    await world.serve(*backends)
    assert sorted([await world.greeting() for _ in range(6)]) == list("aabbcc")
    backends[1].close()
    assert {await world.greeting() for _ in range(6)} == {"a", "c"}
    stats = await world.stats()
    assert (stats.connections, stats.refused) == (12, 0)
    assert stats.failures >= 1


class DroppingBackend(Backend):
    """Closes each connection after a request, without responding."""

    def _repeat(self, connection: socket.socket) -> None:
        with connection:
            connection.recv(65536)


class EchoBackend(Backend):
    """Echoes its input."""

    def _repeat(self, connection: socket.socket) -> None:
        with connection:
            while data := connection.recv(65536):
                connection.sendall(data)


@pytest.mark.parametrize(
    ("request_", "leaving", "responds"),
    [
        (b"GET / HTTP/1.1\r\nHost: web\r\n\r\n", 1, True),
        # A request that may have taken effect must not be repeated.
        (b"GET / HTTP/1.1\r\nHost: web\r\n\r\n" + POST, 1, False),
        (b"GET / HTTP/1.1\r\nHost: web\r\n", 1, False),
        (b"hello\r\n\r\n", 1, False),
        # A request that crashes instances must not reach all of them.
        (b"GET / HTTP/1.1\r\nHost: web\r\n\r\n", 3, False),
    ],
)
async def test_an_unanswered_request_is_retried_once(
    world: World, request_: bytes, leaving: int, responds: bool
) -> None:
    instances = [DroppingBackend(f"leaving {i}") for i in range(leaving)]
    instances.append(EchoBackend("answering"))
    await world.serve(*instances)
    async with asyncio.timeout(TIMEOUT_S):
        reader, writer = await world.connect()
        writer.write(request_)
        received = b""
        with contextlib.suppress(OSError):
            received = await reader.read(1000)
        assert received == (request_ if responds else b"")
        if responds:
            # The connection continues with the other instance.
            writer.write(b"and more")
            assert await reader.readexactly(8) == b"and more"
        writer.close()
    for instance in instances:
        instance.close()
    await until(lambda: _has_no_connections(world))


class CrashingBackend(Backend):
    """Resets each connection after a request and its body."""

    def _repeat(self, connection: socket.socket) -> None:
        with connection:
            if b"100-continue" in connection.recv(65536):
                connection.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
                connection.recv(65536)
            reset(connection)


@pytest.mark.parametrize(
    ("kind", "continues"),
    [(DroppingBackend, False), (CrashingBackend, False), (CrashingBackend, True)],
)
async def test_a_dropped_post_gets_a_502_and_no_other_instance(
    world: World, kind: type[Backend], continues: bool
) -> None:
    with contextlib.closing(kind("a")) as dropping, contextlib.closing(EchoBackend("b")) as echo:
        await world.serve(dropping, echo)
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await world.connect()
            if continues:
                writer.write(POST.replace(b"0\r\n", b"4\r\nExpect: 100-continue\r\n"))
                await reader.readuntil(b"\r\n\r\n")
            writer.write(b"body" if continues else POST)
            assert (await reader.read()).startswith(b"HTTP/1.1 502 ")
            writer.close()


async def test_a_post_that_meets_an_expired_keep_alive_is_left_for_its_client_to_retry(
    world: World,
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        instance = ProxiedInstance(id="a", address="127.0.0.1", port=listener.getsockname()[1])
        status = await world.serve(SimpleNamespace(instance=instance))
        with socket.create_connection(("127.0.0.1", world.port), TIMEOUT_S) as client:
            connection, _ = listener.accept()
            connection.sendall(b"x")
            assert client.recv(1) == b"x"
            await world.stats()
            # The proxy then handles the request first, and passes it to a closed connection.
            proxy = psutil.Process(status.pid)
            proxy.suspend()
            await until(lambda: proxy.status() == psutil.STATUS_STOPPED)
            client.sendall(POST)
            connection.close()
            proxy.resume()
            with contextlib.suppress(ConnectionResetError):
                assert client.recv(100) == b""


async def test_only_requests_from_before_an_instance_left_count_as_unfinished(world: World) -> None:
    async def in_progress() -> tuple[dict[str, int], list[str]]:
        status = await world.client.request(Request(op="in_progress"))
        return status.unfinished, status.routed

    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as stack:
        port = listener.getsockname()[1]
        instance = ProxiedInstance(id="a", alloc_id="old", address="127.0.0.1", port=port)
        await world.serve(SimpleNamespace(instance=instance))
        for request in (b"another protocol", POST):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", world.port)))
            client.sendall(request)
            connection = stack.enter_context(listener.accept()[0])
            assert connection.recv(100) == request
        assert await in_progress() == ({}, ["old"])
        await world.serve()
        assert await in_progress() == ({"old": 1}, [])
        connection.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
        client.recv(100)
        client.sendall(POST)
        connection.recv(100)
        assert await in_progress() == ({}, [])


class ExitingBackend(Backend):
    """Closes each connection before the client has sent anything, as a server that exits does."""

    resets = False

    def _repeat(self, connection: socket.socket) -> None:
        if self.resets:
            reset(connection)
        connection.close()


@pytest.mark.parametrize("resets", [False, True])
async def test_a_connection_that_an_instance_closes_before_any_data_goes_to_another(
    world: World, backends: list[Backend], resets: bool
) -> None:
    exiting = ExitingBackend("exiting")
    exiting.resets = resets
    with contextlib.closing(exiting):
        await world.serve(exiting, backends[0])
        assert [await world.greeting() for _ in range(2)] == ["a", "a"]
        await world.serve(exiting)
        with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
            await world.greeting()


async def _has_no_connections(world: World) -> bool:
    return (await world.stats()).open == 0


async def test_an_instance_that_left_keeps_its_connections_and_gets_no_new_ones(
    world: World, backends: list[Backend]
) -> None:
    await world.serve(backends[0])
    reader, writer = await world.connect()
    assert await reader.readexactly(1) == b"a"
    await world.serve(backends[1])
    assert {await world.greeting() for _ in range(3)} == {"b"}
    writer.write(b"still here")
    assert await reader.readexactly(10) == b"still here"
    writer.close()


async def test_a_service_can_leave_and_come_back(world: World, backends: list[Backend]) -> None:
    before = await world.serve(backends[0])
    for _ in range(3):
        emptied = await world.client.request(Request(op="table", table=Table()))
        with pytest.raises(ConnectionRefusedError):
            await world.connect()
        restored = await world.serve(backends[0])
        assert await world.greeting() == "a"
        assert before.pid == emptied.pid == restored.pid


async def test_large_transfers_arrive_intact_with_a_slow_reader(
    world: World, backends: list[Backend]
) -> None:
    await world.serve(backends[0])
    data = bytes(range(256)) * 40_000
    reader, writer = await world.connect()
    assert await reader.readexactly(1) == b"a"

    async def send() -> None:
        for start in range(0, len(data), 1 << 20):
            writer.write(data[start : start + (1 << 20)])
            await writer.drain()
        writer.write_eof()

    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        group.create_task(send())
        await asyncio.sleep(0.3)
        received = await reader.read(-1)
    assert received == data
    writer.close()

    async def closed() -> bool:
        return (await world.stats()).open == 0

    await until(closed)
    stats = await world.stats()
    assert (stats.bytes_in, stats.bytes_out) == (len(data), len(data) + 1)


async def test_requests_are_counted_by_round_trips(world: World, backends: list[Backend]) -> None:
    await world.serve(backends[0])
    reader, writer = await world.connect()
    await reader.readexactly(1)
    for _ in range(5):
        writer.write(b"ask")
        await reader.readexactly(3)
    assert (await world.stats()).requests == 5
    writer.close()


async def test_a_connection_waiting_for_an_instance_is_reported_immediately(
    world: World, backends: list[Backend]
) -> None:
    status = await world.serve()
    async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as group:
        alarm = group.create_task(
            world.client.request(Request(op="status", alarms=status.alarms, wait_s=60))
        )
        reader, writer = await world.connect()
        waiting = await alarm
        assert waiting.services[0].waiting == 1
        await world.serve(backends[2])
        assert await reader.readexactly(1) == b"c"
        writer.close()
    assert (await world.stats()).waiting == 0


async def test_a_connection_without_an_instance_times_out(world: World) -> None:
    for wait_s in (0.0, 0.2):
        await world.serve(wait_s=wait_s)
        with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
            await world.greeting()
    assert (await world.stats()).refused == 2


async def test_a_busy_port_is_reported_and_bound_once_it_is_free(
    world: World, backends: list[Backend]
) -> None:
    with socket.create_server(("127.0.0.1", world.port)):
        (problem,) = (await world.serve(backends[0])).problems
        assert (problem.listener.port, problem.reason) == (
            world.port,
            "another process on the node is using this port",
        )

    async def free() -> bool:
        return not (await world.client.request(Request(op="status"))).problems

    await until(free)
    assert await world.greeting() == "a"


async def test_the_agents_ports_are_not_bound(world: World, backends: list[Backend]) -> None:
    service = ProxiedService(
        namespace="default", name="web", port=world.port, instances=[backends[0].instance]
    )
    table = Table(services=[service], addresses=("127.0.0.1",), kept=(world.port,))
    (problem,) = (await world.client.request(Request(op="table", table=table))).problems
    assert problem.reason == "the agent is already using this port"
    with socket.create_server(("127.0.0.1", world.port)):
        pass


async def test_a_new_version_takes_over_without_refusing_a_connection(
    world: World, backends: list[Backend], monkeypatch: pytest.MonkeyPatch
) -> None:
    await world.serve(*backends)
    old = await world.client.request(Request(op="status"))
    kept_reader, kept_writer = await world.connect()
    await kept_reader.readexactly(1)
    rejected: list[BaseException] = []
    stop = asyncio.Event()

    async def keep_connecting() -> int:
        count = 0
        while not stop.is_set():
            try:
                await world.greeting()
            except (OSError, asyncio.IncompleteReadError) as error:
                rejected.append(error)
            count += 1
        return count

    # Make the process look like one from an earlier release.
    newer = ProxyClient(world.directory)
    real_request = newer.request

    async def fake_request(request: Request) -> Status:
        status = await real_request(request)
        if status.pid != old.pid:
            return status
        return Status(version="earlier", pid=status.pid)

    monkeypatch.setattr(newer, "request", fake_request)
    async with asyncio.TaskGroup() as group:
        clients = [group.create_task(keep_connecting()) for _ in range(4)]
        await asyncio.sleep(0.1)
        new = await newer.ensure()
        await asyncio.sleep(0.1)
        stop.set()
    assert new.pid != old.pid
    assert not rejected
    assert sum(client.result() for client in clients) > 20
    kept_writer.write(b"old")
    assert await kept_reader.readexactly(3) == b"old"
    os.kill(old.pid, 0)
    kept_writer.close()

    async def old_has_exited() -> bool:
        return not os.path.exists(f"/proc/{old.pid}")

    await until(old_has_exited)
    assert await world.greeting() in "abc"
    assert (await world.stats()).connections >= sum(client.result() for client in clients)


async def test_a_restarted_agent_replaces_a_proxy_whose_libraries_were_updated(
    world: World, backends: list[Backend], monkeypatch: pytest.MonkeyPatch
) -> None:
    await world.serve(backends[0])
    old = await world.client.ensure()
    assert (await ProxyClient(world.directory).ensure()).pid == old.pid
    monkeypatch.setattr(f"{ProxyClient.__module__}.replaced_files", lambda _: ["libssl.so.3"])
    with monkeypatch.context() as broken:
        broken.setattr("sys.executable", "/bin/false")
        assert (await ProxyClient(world.directory).ensure()).pid == old.pid
    assert (await ProxyClient(world.directory).ensure()).pid != old.pid
    assert await world.greeting() == "a"


async def test_the_proxy_restarts_if_killed_and_exits_without_its_directory(
    world: World, backends: list[Backend]
) -> None:
    first = await world.client.ensure()
    assert (await world.client.ensure()).pid == first.pid
    os.kill(first.pid, signal.SIGKILL)
    with pytest.raises(ProxyError, match="is not responding"):
        while True:
            await world.client.request(Request(op="status"))
    second = await world.client.ensure()
    await world.serve(backends[0])
    assert await world.greeting() == "a"
    shutil.rmtree(world.directory)

    async def gone() -> bool:
        return not os.path.exists(f"/proc/{second.pid}")

    await until(gone)


async def test_a_process_that_cannot_start_explains_why(
    tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = tmp_path / "broken.py"
    script.write_text("import os, sys\nif os.fork(): os._exit(0)\nsys.exit('no such thing')\n")
    monkeypatch.setattr(client_module, "_SCRIPT", str(script))
    monkeypatch.setattr(client_module, "START_S", 0.5)
    with pytest.raises(ProxyError, match="failed to start: no such thing"):
        await ProxyClient(str(tmp_path / "proxy")).ensure()


class Repeater(asyncio.DatagramProtocol):
    """Echoes each datagram, prefixed with its name."""

    def __init__(self, name: str) -> None:
        self.name = name.encode()
        self.transport: asyncio.DatagramTransport

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, address: Any) -> None:
        self.transport.sendto(self.name + data, address)


@pytest.mark.parametrize("publish", [False, True])
async def test_a_udp_client_sticks_to_one_instance(world: World, publish: bool) -> None:
    loop = asyncio.get_running_loop()
    instances = []
    for name in "ab":
        transport, _ = await loop.create_datagram_endpoint(
            lambda name=name: Repeater(name), ("127.0.0.1", 0)
        )
        port = transport.get_extra_info("sockname")[1]
        instances.append(ProxiedInstance(id=name, address="127.0.0.1", port=port))

    async def serve(*instances: ProxiedInstance) -> None:
        service = ProxiedService(
            namespace="default",
            name="web",
            port=world.port,
            protocol="udp",
            publish=publish,
            instances=list(instances),
        )
        table = Table(services=[service], addresses=("127.0.0.1",))
        assert (await world.client.request(Request(op="table", table=table))).problems == []

    async def round_trip(sock: socket.socket, data: bytes) -> str:
        async with asyncio.timeout(TIMEOUT_S):
            await loop.sock_sendall(sock, data)
            return (await loop.sock_recv(sock, 100)).decode()

    await serve(*instances)
    clients = [socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) for _ in range(4)]
    # A connected socket accepts replies only from its peer address, so use one that is not the interface's primary address.
    for sock in clients:
        sock.connect(("127.0.0.7" if publish else "127.0.0.1", world.port))
    replies = [[await round_trip(sock, b"1"), await round_trip(sock, b"2")] for sock in clients]
    assert all(pair in (["a1", "a2"], ["b1", "b2"]) for pair in replies)
    await serve(instances[1])
    assert {await round_trip(sock, b"3") for sock in clients} == {"b3"}
    stats = await world.stats()
    assert (stats.open, stats.requests) == (4, 12)
    # A client that keeps sending while there is no instance is served by the next one.
    await serve()
    clients[0].send(b"lost")
    await serve(instances[0])
    assert await round_trip(clients[0], b"4") == "a4"
    for sock in clients:
        sock.close()


def certificate(directory: Any, name: str) -> str:
    """Create a PEM file with a self-signed certificate and its key."""
    path = directory / f"{name}.pem"
    line = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    line += [
        "-nodes",
        "-days",
        "2",
        "-subj",
        f"/CN={name}",
        "-addext",
        f"subjectAltName=DNS:{name}",
    ]
    subprocess.run(
        [*line, "-keyout", path, "-out", directory / "own"], check=True, capture_output=True
    )
    path.write_bytes(path.read_bytes() + (directory / "own").read_bytes())
    return str(path)


async def http_response(port: int, name: str, tls: ssl.SSLContext | None = None) -> str:
    """Return the response to an HTTP request for a host, or "" if there is none."""
    async with asyncio.timeout(TIMEOUT_S):
        server_name = name if tls else None
        try:
            reader, writer = await asyncio.open_connection(
                "127.0.0.1", port, ssl=tls, server_hostname=server_name
            )
            # Send in pieces, because the host name can arrive late.
            writer.write(b"GET / HTTP/1.1\r\nHo")
            await asyncio.sleep(0.05)
            writer.write(f"st: {name}\r\n\r\n".encode())
            text = (await reader.read(-1)).decode()
        except ssl.SSLError, ConnectionError:
            return ""
        writer.close()
        return text


async def test_a_shared_port_routes_by_host_name(world: World, tmp_path: Any) -> None:
    backend_cert = certificate(tmp_path, "b.example")

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str) -> None:
        request = await reader.readuntil(b"\r\n\r\n")
        assert request.startswith(b"GET / HTTP/1.1\r\nHost: ")
        writer.write(name.encode())
        writer.close()

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(backend_cert)
    services = []
    for name, tls in (("a", None), ("b", context)):
        server = await asyncio.start_server(
            lambda r, w, name=name: handle(r, w, name), "127.0.0.1", 0, ssl=tls
        )
        port = server.sockets[0].getsockname()[1]
        instance = ProxiedInstance(id=name, address="127.0.0.1", port=port)
        services.append(
            ProxiedService(
                namespace="default",
                name=name,
                host_names=[f"{name}.example"],
                instances=[instance],
            )
        )
    table = Table(services=services, addresses=("127.0.0.1",), web_port=world.port)
    await world.client.request(Request(op="table", table=table))
    assert await http_response(world.port, "a.example") == "a"
    assert "No service has this host name" in await http_response(world.port, "c.example")
    # At a gateway, only the callers behind a task bridge get an unpublished name.
    for subnet, is_served in (("172.17.0.0/16", False), ("127.0.0.0/8", True)):
        confined = msgspec.structs.replace(
            table, gateways=table.addresses, interfaces=(1,), subnets=(subnet,)
        )
        await world.client.request(Request(op="table", table=confined))
        assert (await http_response(world.port, "a.example") == "a") == is_served
    # A client that closes before it sends a host name is handled immediately.
    reader, writer = await world.connect()
    writer.write(b"GET / HTTP/1.1\r\n")
    writer.write_eof()
    assert (await reader.read()).startswith(b"HTTP/1.1 404")
    writer.close()
    trusting = ssl.create_default_context(cafile=backend_cert)
    assert await http_response(world.port, "b.example", trusting) == "b"
    assert await http_response(world.port, "c.example", trusting) == ""
    # With an operator's certificate, the proxy terminates TLS and forwards plaintext.
    proxy_cert = certificate(tmp_path, "a.example")
    table = msgspec.structs.replace(table, web_certificate=proxy_cert)
    await world.client.request(Request(op="table", table=table))
    assert (
        await http_response(world.port, "a.example", ssl.create_default_context(cafile=proxy_cert))
        == "a"
    )


async def test_the_proxy_survives_file_descriptor_exhaustion(
    world: World, backends: list[Backend]
) -> None:
    pid = (await world.serve(*backends, protocol="udp")).pid
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (0, limits[1]))
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.sendto(b"x", ("127.0.0.1", world.port))
    pending = asyncio.ensure_future(world.client.request(Request(op="status")))
    await asyncio.wait([pending], timeout=0.2)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
    assert (await pending).pid == pid
