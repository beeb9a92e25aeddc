"""Mapped ports respond over IPv6 where the catalog or the job says that they do, and nowhere else."""

import asyncio
import socket

import pytest

from nomadpy.agent.proxy.controller.local_allocations import relayed_ports
from nomadpy.agent.proxy.messages import Request
from nomadpy.agent.proxy.table import RelayedPort, Table
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import AllocatedResources, AllocatedSharedResources, PortMapping
from nomadpy.models.network.service_tags import IPV6_PORTS_KEY
from tests.support.agent.proxy_world import TIMEOUT_S


@pytest.mark.parametrize(
    ("host_ip", "listed", "any_address", "own_addresses", "expected"),
    [
        ("192.0.2.1", "", True, ["10.64.0.2"], []),
        ("192.0.2.1", "other", True, ["10.64.0.2"], []),
        ("192.0.2.1", "other http", True, ["10.64.0.2"], ["::"]),
        ("192.0.2.1", "http", False, ["10.64.0.2"], []),
        ("2001:db8::1", "", True, ["10.64.0.2"], ["::"]),
        ("2001:db8::1", "", False, ["10.64.0.2"], ["2001:db8::1"]),
        ("2001:db8::1", "", True, ["172.26.64.2", "fd00::2"], []),
    ],
)
def test_a_port_is_relayed_only_if_it_must_respond_and_the_kernel_cannot_translate_it(
    host_ip, listed, any_address, own_addresses, expected
):
    port = PortMapping(label="http", value=20000, to=80, host_ip=host_ip)
    alloc = Allocation(
        id="a",
        task_group="g",
        job=Job(id="web", task_groups=[TaskGroup(name="g", meta={IPV6_PORTS_KEY: listed})]),
        allocated_resources=AllocatedResources(shared=AllocatedSharedResources(ports=[port])),
    )
    relayed = relayed_ports(alloc, own_addresses, any_address=any_address)
    assert [(row.address, row.port, row.target_port) for row in relayed] == [
        (address, 20000, 80) for address in expected
    ]


@pytest.mark.real_time
async def test_the_proxy_relays_tcp_and_udp_until_the_port_is_removed(world, backends):
    target = backends[0].instance
    relayed = RelayedPort(
        address="::1",
        port=world.port,
        alloc_id="a",
        target_address=target.address,
        target_port=target.port,
    )
    status = await world.client.request(Request(op="table", table=Table(relayed=[relayed])))
    assert (status.services, status.problems) == ([], [])
    async with asyncio.timeout(TIMEOUT_S):
        reader, writer = await asyncio.open_connection("::1", world.port)
        assert await reader.readexactly(1) == b"a"
        writer.close()
    with (
        socket.socket(type=socket.SOCK_DGRAM) as task,
        socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as client,
    ):
        task.bind((target.address, target.port))
        task.settimeout(TIMEOUT_S)
        client.settimeout(TIMEOUT_S)
        client.sendto(b"ping", ("::1", world.port))
        task.sendto(b"pong", task.recvfrom(16)[1])
        assert client.recv(16) == b"pong"

    await world.client.request(Request(op="table", table=Table()))
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("::1", world.port)
