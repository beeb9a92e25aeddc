"""Authorization and data transfer between two proxies that use task certificates."""

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from nomadpy.agent.proxy import peers
from nomadpy.agent.proxy.peers import Certificates, PeerError, Peers
from nomadpy.agent.proxy.relay import End, Relay
from nomadpy.agent.proxy.secure import SecureEnd
from nomadpy.agent.proxy.services import dial
from nomadpy.agent.proxy.stats import ServiceStats
from nomadpy.agent.proxy.table import Listener, Resident
from nomadpy.agent.services.certificates import key_and_request
from nomadpy.demo.cluster import free_ports
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.pki.workload import create_workload_ca, job_identity, sign_task_certificate, spiffe_id
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.event_loop.relay_selector import RelaySelector, make_loop

pytestmark = pytest.mark.real_time


class Jobs:
    """Allocations whose task certificates come from one CA."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._now_ns = SystemClock().now_ns()
        self._ca = create_workload_ca("global.nomad", now_ns=self._now_ns)

    def resident(self, job: str, port: int = 0) -> Resident:
        """An allocation of the job with the job's name as its id."""
        home = self._directory / job
        (home / "secrets").mkdir(parents=True)
        key, request = key_and_request(job)
        name = spiffe_id("global", "default", job, "group", "task")
        pem = sign_task_certificate(*self._ca, request, name, now_ns=self._now_ns)
        for file, data in ((peers.CERTIFICATE, pem), (peers.KEY, key), (peers.BUNDLE, self._ca[0])):
            (home / file).write_bytes(data)
        return Resident(
            alloc_id=job,
            identity=job_identity("global", "default", job),
            inside="",
            ports={"db": port} if port else {},
            secrets=[str(home)],
        )


def run(test: Callable[[RelaySelector], Coroutine[Any, Any, None]]) -> None:
    """Run a test on the loop of the proxy process."""
    loop, selector = make_loop(SystemClock().monotonic)
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(test(selector))


@contextlib.asynccontextmanager
async def node(
    selector: RelaySelector, server: Resident, allow: list[str]
) -> AsyncIterator[ProxiedInstance]:
    """Run a node's proxy with one instance, whose service allows these identities."""
    service = ProxiedService(namespace="default", name="db", allow=allow, meshed=True)

    def connected(_: Resident, port: int) -> socket.socket:
        return dial("127.0.0.1", port)

    (port,) = free_ports(1)
    async with asyncio.TaskGroup() as tasks:
        peers = Peers(
            selector,
            tasks,
            Certificates(),
            lambda: {server.alloc_id: server},
            lambda _: service,
            connected,
        )
        peers.follow(Listener("tcp", "127.0.0.1", port))
        assert peers.problem == ""
        yield ProxiedInstance(
            id="i", address="", port=1, alloc_id=server.alloc_id, via=f"127.0.0.1:{port}"
        )
        peers.close()
        while peers.open:
            await asyncio.sleep(0.01)


class ProxiedClient:
    """A client whose connection goes through both proxies."""

    def __init__(self, selector: RelaySelector, remote: ssl.SSLSocket) -> None:
        self.closed = asyncio.Event()
        self._selector = selector
        self.retries: list[bytes] = []
        self.sock, proxy_side = socket.socketpair()
        proxy_side.setblocking(False)
        Relay(
            proxy_side,
            remote,
            selector,
            ServiceStats(),
            self._end,
            self._send_again,
            ends=(End, SecureEnd),
        )

    def _end(self) -> None:
        self.closed.set()
        # A relay's events do not wake asyncio.
        self._selector.attend()

    def _send_again(self, request: bytes) -> None:
        self.retries.append(request)


SERVICE = ProxiedService(namespace="default", name="db")
LARGE_PAYLOAD = bytes(range(256)) * 40_000


async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Respond after the client's EOF, like many protocols without length prefixes."""
    writer.write(b"got " + str(len(await reader.read(-1))).encode())
    writer.close()


async def send_greeting(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"hello")
    while data := await reader.read(100_000):
        writer.write(data)
        await writer.drain()
    writer.close()


async def leave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.read(100)
    writer.close()


def test_a_half_closed_client_still_gets_the_response(tmp_path: Path) -> None:
    async def test(selector: RelaySelector) -> None:
        async with proxied_client(selector, tmp_path, handle) as client:
            reader, writer = await asyncio.open_connection(sock=client.sock)
            writer.write(LARGE_PAYLOAD)
            writer.write_eof()
            assert await reader.read(-1) == b"got " + str(len(LARGE_PAYLOAD)).encode()
            writer.close()
            await client.closed.wait()

    run(test)


def test_the_instance_may_speak_first_and_slow_readers_lose_nothing(tmp_path: Path) -> None:
    async def test(selector: RelaySelector) -> None:
        async with proxied_client(selector, tmp_path, send_greeting) as client:
            reader, writer = await asyncio.open_connection(sock=client.sock, limit=1000)
            assert await reader.readexactly(5) == b"hello"
            writer.write(LARGE_PAYLOAD)
            writer.write_eof()
            # Wait until every buffer along the path is full.
            await asyncio.sleep(0.3)
            received = b""
            while data := await reader.read(70_000):
                received += data
            assert received == LARGE_PAYLOAD
            writer.close()
            await client.closed.wait()

    run(test)


def test_an_unanswered_request_can_be_retried_on_another_instance(tmp_path: Path) -> None:
    request = b"GET / HTTP/1.1\r\n\r\n"

    async def test(selector: RelaySelector) -> None:
        async with proxied_client(selector, tmp_path, leave) as client:
            client.sock.sendall(request)
            await client.closed.wait()
            assert client.retries == [request]
            client.sock.close()

    run(test)


@contextlib.asynccontextmanager
async def proxied_client(
    selector: RelaySelector, directory: Path, serve: Any
) -> AsyncIterator[ProxiedClient]:
    """Yield a client connected to an instance that runs `serve`."""
    jobs = Jobs(directory)
    instance = await asyncio.start_server(serve, "127.0.0.1", 0)
    server = jobs.resident("server", instance.sockets[0].getsockname()[1])
    allowed = jobs.resident("friend")
    async with asyncio.timeout(20), node(selector, server, [allowed.identity]) as remote:
        secure = await peers.call(Certificates(), allowed, SERVICE, remote, server.identity)
        yield ProxiedClient(selector, secure)
    instance.close()


def test_unauthorized_and_forged_identities_are_rejected(tmp_path: Path) -> None:
    async def test(selector: RelaySelector) -> None:
        jobs = Jobs(tmp_path)
        instance = await asyncio.start_server(handle, "127.0.0.1", 0)
        server = jobs.resident("server", instance.sockets[0].getsockname()[1])
        allowed, outsider = jobs.resident("friend"), jobs.resident("stranger")
        foreign = Jobs(tmp_path / "other").resident("friend")
        certificates = Certificates()
        async with asyncio.timeout(20), node(selector, server, [allowed.identity]) as remote:
            with pytest.raises(PeerError, match="refused the connection"):
                await peers.call(certificates, outsider, SERVICE, remote, server.identity)
            with pytest.raises(PeerError, match="not the expected instance"):
                await peers.call(certificates, allowed, SERVICE, remote, outsider.identity)
            # The name is correct, but the certificate is from another cluster.
            with pytest.raises(OSError):
                await peers.call(certificates, foreign, SERVICE, remote, server.identity)
            other = ProxiedService(namespace="default", name="other")
            with pytest.raises(PeerError, match="refused the connection"):
                await peers.call(certificates, allowed, other, remote, server.identity)
        instance.close()

    run(test)


@pytest.mark.parametrize("linked", ["files", "directory"])
def test_a_task_cannot_link_to_the_certificate_of_another(tmp_path: Path, linked: str) -> None:
    jobs = Jobs(tmp_path)
    jobs.resident("friend")
    outsider = jobs.resident("stranger")
    own, other = tmp_path / "stranger", tmp_path / "friend"
    for name in (peers.CERTIFICATE, peers.KEY) if linked == "files" else ("secrets",):
        (own / name).rename(own / f"{name}.old")
        (own / name).symlink_to(other / name)
    with pytest.raises(OSError, match="outside"):
        Certificates().context(outsider, server=False)


@pytest.mark.parametrize("name", [peers.CERTIFICATE, peers.KEY, peers.BUNDLE])
def test_a_fifo_among_task_files_does_not_block_the_proxy(tmp_path: Path, name: str) -> None:
    resident = Jobs(tmp_path).resident("job")
    (tmp_path / "job" / name).unlink()
    os.mkfifo(tmp_path / "job" / name)
    with pytest.raises(OSError, match="not a regular file"):
        Certificates().context(resident, server=True)
