"""A node forwards only to an allocation's own ports. tests/drill/test_team_workflow.py covers a real cluster."""

import asyncio
import base64
import json
from types import SimpleNamespace

import pytest

from nomadpy.agent.port_forward import Target, serve, target_of
from nomadpy.agent.services.addresses import Place
from nomadpy.models.allocations.allocation import AllocNetworkStatus
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.runtime.errors import NomadError

PORTS = [PortMapping(label="http", value=23456, to=80, host_ip="192.0.2.1")]


def test_on_the_host_only_assigned_ports_resolve():
    places = [Place(host_ip="", ports=PORTS)]
    for port in ("http", "80", "23456"):
        assert target_of(places, port) == Target("192.0.2.1", 23456)
    for port in ("23457", "0", "", "admin"):
        with pytest.raises(NomadError, match="its ports are: http"):
            target_of(places, port)
    with pytest.raises(NomadError, match="no running task"):
        target_of([], "http")


def test_in_a_private_network_every_port_resolves_inside_it():
    network = AllocNetworkStatus(address="192.0.2.9")
    places = [Place(host_ip="", ports=PORTS, network=network, inside="netns")]
    assert target_of(places, "http") == Target("192.0.2.9", 80, "netns")
    assert target_of(places, "5432") == Target("192.0.2.9", 5432, "netns")


@pytest.mark.real_time
async def test_a_response_arrives_after_the_caller_has_finished_sending():
    incoming, received = asyncio.Queue(), []

    async def echo_uppercase(reader, writer):
        writer.write((await reader.read()).upper())
        writer.close()

    async def send(chunk):
        received.append(json.loads(chunk))
        if "done" in received[-1]:
            incoming.put_nowait(None)

    for message in (b"{}", b'{"data": "%s"}' % base64.b64encode(b"a"), b'{"close": true}'):
        incoming.put_nowait(message)
    async with (
        await asyncio.start_server(echo_uppercase, "127.0.0.1", 0) as server,
        asyncio.timeout(60),
    ):
        target = Target(*server.sockets[0].getsockname())
        await serve(SimpleNamespace(receive=incoming.get, send=send), lambda: target)
    assert received == [{}, {"data": "QQ=="}, {"close": True}, {"done": True}]
