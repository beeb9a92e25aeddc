"""The proxy process's DNS server, on real sockets."""

import asyncio
import shutil
import socket
import tempfile
import threading
from collections.abc import Iterator

import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rrset
import pytest

from nomadpy.agent.dns.settings import DnsSettings
from nomadpy.agent.proxy.controller.client import ProxyClient
from nomadpy.agent.proxy.messages import Request, Status
from nomadpy.agent.proxy.table import Table
from nomadpy.demo.cluster import free_ports
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService

pytestmark = pytest.mark.real_time

LOCALHOST = "127.0.0.1"
TIMEOUT_S = 10


class OtherServer:
    """An upstream that resolves every name to one address over UDP and TCP, or fails every query if broken."""

    def __init__(self, *, broken: bool = False) -> None:
        self.broken = broken
        (self.port,) = free_ports(1)
        self.datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.datagrams.bind((LOCALHOST, self.port))
        self.streams = socket.create_server((LOCALHOST, self.port))
        for work in (self._by_udp, self._serve_tcp):
            threading.Thread(target=work, daemon=True).start()

    def _respond(self, data: bytes) -> bytes:
        query = dns.message.from_wire(data)
        response = dns.message.make_response(query)
        if self.broken:
            response.set_rcode(dns.rcode.SERVFAIL)
            return response.to_wire()
        response.answer = [dns.rrset.from_text(query.question[0].name, 60, "IN", "A", "192.0.2.7")]
        return response.to_wire()

    def _by_udp(self) -> None:
        try:
            while True:
                data, client = self.datagrams.recvfrom(4096)
                # Send a response to a different query first.
                self.datagrams.sendto(b"\0\0" + self._respond(data)[2:], client)
                self.datagrams.sendto(self._respond(data), client)
        except OSError:
            return

    def _serve_tcp(self) -> None:
        try:
            while True:
                client, _ = self.streams.accept()
                with client:
                    data = client.recv(4096)
                    response = self._respond(data[2:])
                    client.sendall(len(response).to_bytes(2, "big") + response)
        except OSError:
            return

    def close(self) -> None:
        for sock in (self.datagrams, self.streams):
            sock.shutdown(socket.SHUT_RDWR) if sock is self.streams else None
            sock.close()


class World:
    def __init__(self, directory: str) -> None:
        self.client = ProxyClient(directory)
        (self.port,) = free_ports(1)

    async def serve(self, count: int, forward: tuple[tuple[str, int], ...] | None = None) -> Status:
        instances = [
            ProxiedInstance(id=str(n), address=f"10.0.0.{n}", port=5000 + n, index=n)
            for n in range(count)
        ]
        table = Table(
            names=[ProxiedService(namespace="default", name="db", instances=instances)],
            dns=DnsSettings(listen=((LOCALHOST, self.port),), forward=forward),
        )
        return await self.client.request(Request(op="table", table=table))

    async def query(self, name: str, *, stream: bool = False) -> dns.message.Message:
        """Return the response, retrying on timeout as resolvers do."""
        query = dns.message.make_query(name, "A")
        send = dns.query.tcp if stream else dns.query.udp
        return await asyncio.to_thread(send, query, LOCALHOST, timeout=TIMEOUT_S, port=self.port)

    async def addresses(self, name: str, *, stream: bool = False) -> list[str]:
        response = await self.query(name, stream=stream)
        return sorted(str(record) for rrset in response.answer for record in rrset)


@pytest.fixture
def world() -> Iterator[World]:
    directory = tempfile.mkdtemp(prefix="nomadpy-dns-")
    try:
        world = World(directory)
        asyncio.run(world.client.ensure())
        yield world
    finally:
        # The process exits when its directory is removed.
        shutil.rmtree(directory, ignore_errors=True)


async def test_records_follow_the_table_across_a_process_replacement(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    await world.serve(2)
    for stream in (False, True):
        assert await world.addresses("db.service.nomad", stream=stream) == ["10.0.0.0", "10.0.0.1"]
    await world.serve(1)
    assert await world.addresses("db.service.nomad") == ["10.0.0.0"]
    assert (await world.query("1.db.service.nomad")).rcode() == dns.rcode.NXDOMAIN
    assert (await world.query("example.org")).rcode() == dns.rcode.REFUSED
    before = await world.client.request(Request(op="status"))
    real_request = world.client.request

    async def fake_request(request: Request) -> Status:
        """Make the first process look like one from an earlier release."""
        status = await real_request(request)
        return Status(version="earlier", pid=status.pid) if status.pid == before.pid else status

    monkeypatch.setattr(world.client, "request", fake_request)
    await world.client.ensure()
    after = await world.client.request(Request(op="status"))
    assert after.pid != before.pid
    assert after.name_errors == []
    assert await world.addresses("db.service.nomad") == ["10.0.0.0"]


async def test_repeated_queries_follow_the_table_and_get_several_addresses_in_any_order(world):
    for count in (0, 1, 2, 1):
        await world.serve(count)
        responses = [await world.query("db.service.nomad") for _ in range(40)]
        first = {str(rrset[0]) for response in responses for rrset in response.answer}
        assert first == {f"10.0.0.{n}" for n in range(count)}


async def test_large_responses_use_tcp(world: World) -> None:
    await world.serve(200)
    assert (await world.query("db.service.nomad")).flags & dns.flags.TC
    assert len(await world.addresses("db.service.nomad", stream=True)) == 200


async def test_other_names_are_forwarded_to_working_upstreams(world: World) -> None:
    other, broken = OtherServer(), OtherServer(broken=True)
    try:
        (closed,) = free_ports(1)
        # Its own address is skipped, to avoid a forwarding loop.
        others = [(LOCALHOST, port) for port in (world.port, closed, broken.port, other.port)]
        await world.serve(1, tuple(others))
        for stream in (False, True):
            assert await world.addresses("example.org", stream=stream) == ["192.0.2.7"]
        assert await world.addresses("db.service.nomad") == ["10.0.0.0"]
    finally:
        other.close()
        broken.close()
    await world.serve(1, ((LOCALHOST, closed),))
    failure = await world.query("example.org")
    assert failure.rcode() == dns.rcode.SERVFAIL
    assert [str(question.name) for question in failure.question] == ["example.org."]


async def test_a_busy_port_is_reported_and_retried(world: World) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as blocker:
        blocker.bind((LOCALHOST, world.port))
        status = await world.serve(1)
        (problem,) = status.name_errors
        assert (problem.listener.protocol, problem.reason) == (
            "udp",
            "another process on the node is using this port",
        )
    async with asyncio.timeout(TIMEOUT_S):
        while (await world.client.request(Request(op="status"))).name_errors:
            await asyncio.sleep(0.05)
    assert await world.addresses("db.service.nomad") == ["10.0.0.0"]
