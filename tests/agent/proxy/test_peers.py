"""Two proxies with certificates of tasks: who gets through, and what arrives."""

from __future__ import annotations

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
    """Allocations whose tasks have certificates of one authority."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._now_ns = SystemClock().now_ns()
        self._ca = create_workload_ca("global.nomad", now_ns=self._now_ns)

    def resident(self, job: str, port: int = 0) -> Resident:
        """An allocation of the job with the job's name as its id."""
        home = self._folder / job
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
    """The proxy of a node with one instance, whose service lets these identities in."""
    service = ProxiedService(namespace="default", name="db", allow=allow, meshed=True)

    def connected(_: Resident, port: int) -> socket.socket:
        return dial("127.0.0.1", port)

    (port,) = free_ports(1)
    async with asyncio.TaskGroup() as tasks:
        found = Peers(
            selector,
            tasks,
            Certificates(),
            lambda: {server.alloc_id: server},
            lambda _: service,
            connected,
        )
        found.follow(Listener("tcp", "127.0.0.1", port))
        assert found.problem == ""
        yield ProxiedInstance(
            id="i", address="", port=1, alloc_id=server.alloc_id, via=f"127.0.0.1:{port}"
        )
        found.close()
        while found.open:
            await asyncio.sleep(0.01)


class Through:
    """A client whose connection goes through both proxies."""

    def __init__(self, selector: RelaySelector, there: ssl.SSLSocket) -> None:
        self.ended = asyncio.Event()
        self._selector = selector
        self.again: list[bytes] = []
        self.sock, near = socket.socketpair()
        near.setblocking(False)
        Relay(
            near,
            there,
            selector,
            ServiceStats(),
            self._end,
            self._send_again,
            ends=(End, SecureEnd),
        )

    def _end(self) -> None:
        self.ended.set()
        # A relay's events do not wake asyncio.
        self._selector.attend()

    def _send_again(self, request: bytes) -> None:
        self.again.append(request)


SERVICE = ProxiedService(namespace="default", name="db")
MUCH = bytes(range(256)) * 40_000


async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer when the client has said all, as many a protocol without lengths does."""
    writer.write(b"got " + str(len(await reader.read(-1))).encode())
    writer.close()


async def speak_first(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"hello")
    while data := await reader.read(100_000):
        writer.write(data)
        await writer.drain()
    writer.close()


async def leave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.read(100)
    writer.close()


def test_a_client_that_has_said_all_still_gets_the_answer(tmp_path: Path) -> None:
    async def test(selector: RelaySelector) -> None:
        async with talking(selector, tmp_path, answer) as through:
            reader, writer = await asyncio.open_connection(sock=through.sock)
            writer.write(MUCH)
            writer.write_eof()
            assert await reader.read(-1) == b"got " + str(len(MUCH)).encode()
            writer.close()
            await through.ended.wait()

    run(test)


def test_the_instance_may_speak_first_and_slow_readers_lose_nothing(tmp_path: Path) -> None:
    async def test(selector: RelaySelector) -> None:
        async with talking(selector, tmp_path, speak_first) as through:
            reader, writer = await asyncio.open_connection(sock=through.sock, limit=1000)
            assert await reader.readexactly(5) == b"hello"
            writer.write(MUCH)
            writer.write_eof()
            # Until every buffer on the way is full.
            await asyncio.sleep(0.3)
            found = b""
            while data := await reader.read(70_000):
                found += data
            assert found == MUCH
            writer.close()
            await through.ended.wait()

    run(test)


def test_a_request_that_an_instance_leaves_unanswered_can_go_to_another_one(tmp_path: Path) -> None:
    request = b"GET / HTTP/1.1\r\n\r\n"

    async def test(selector: RelaySelector) -> None:
        async with talking(selector, tmp_path, leave) as through:
            through.sock.sendall(request)
            await through.ended.wait()
            assert through.again == [request]
            through.sock.close()

    run(test)


@contextlib.asynccontextmanager
async def talking(selector: RelaySelector, folder: Path, serve: Any) -> AsyncIterator[Through]:
    """A client that is connected to an instance with this behaviour."""
    jobs = Jobs(folder)
    instance = await asyncio.start_server(serve, "127.0.0.1", 0)
    server = jobs.resident("server", instance.sockets[0].getsockname()[1])
    friend = jobs.resident("friend")
    async with asyncio.timeout(20), node(selector, server, [friend.identity]) as there:
        secure = await peers.call(Certificates(), friend, SERVICE, there, server.identity)
        yield Through(selector, secure)
    instance.close()


def test_strangers_and_impostors_are_refused(tmp_path: Path) -> None:
    async def test(selector: RelaySelector) -> None:
        jobs = Jobs(tmp_path)
        instance = await asyncio.start_server(answer, "127.0.0.1", 0)
        server = jobs.resident("server", instance.sockets[0].getsockname()[1])
        friend, stranger = jobs.resident("friend"), jobs.resident("stranger")
        foreign = Jobs(tmp_path / "other").resident("friend")
        own = Certificates()
        async with asyncio.timeout(20), node(selector, server, [friend.identity]) as there:
            with pytest.raises(PeerError, match="refused the connection"):
                await peers.call(own, stranger, SERVICE, there, server.identity)
            with pytest.raises(PeerError, match="not the expected instance"):
                await peers.call(own, friend, SERVICE, there, stranger.identity)
            # Of another cluster, though its name is right.
            with pytest.raises(OSError):
                await peers.call(own, foreign, SERVICE, there, server.identity)
            other = ProxiedService(namespace="default", name="other")
            with pytest.raises(PeerError, match="refused the connection"):
                await peers.call(own, friend, other, there, server.identity)
        instance.close()

    run(test)


@pytest.mark.parametrize("linked", ["files", "directory"])
def test_a_task_cannot_link_to_the_certificate_of_another(tmp_path: Path, linked: str) -> None:
    jobs = Jobs(tmp_path)
    jobs.resident("friend")
    stranger = jobs.resident("stranger")
    own, other = tmp_path / "stranger", tmp_path / "friend"
    for name in (peers.CERTIFICATE, peers.KEY) if linked == "files" else ("secrets",):
        (own / name).rename(own / f"{name}.old")
        (own / name).symlink_to(other / name)
    with pytest.raises(OSError, match="outside"):
        Certificates().context(stranger, server=False)


@pytest.mark.parametrize("name", [peers.CERTIFICATE, peers.KEY, peers.BUNDLE])
def test_a_pipe_among_the_files_of_a_task_does_not_block_the_proxy(
    tmp_path: Path, name: str
) -> None:
    resident = Jobs(tmp_path).resident("job")
    (tmp_path / "job" / name).unlink()
    os.mkfifo(tmp_path / "job" / name)
    with pytest.raises(OSError, match="not a regular file"):
        Certificates().context(resident, server=True)
