"""A real proxy process keeps tenants apart: restricted lookups, the ingress port, and tables of a restarting agent."""

import asyncio
import contextlib

import dns.message
import dns.query
import dns.rcode
import msgspec
import pytest

from nomadpy.agent.dns.settings import DnsSettings
from nomadpy.agent.proxy.lookups import readable
from nomadpy.agent.proxy.messages import Request
from nomadpy.agent.proxy.table import Resident, Table, Upstream
from nomadpy.models.nodes.proxy import LookupGrant, ProxiedInstance, ProxiedService
from tests.support.agent.proxy_world import TIMEOUT_S

pytestmark = pytest.mark.real_time

LOCALHOST, TASK = "127.0.0.1", "127.0.0.2"
WEB = Resident(
    alloc_id="1",
    identity="a/web/",
    inside="/proc/self/ns/net",
    addresses=[TASK],
    namespace="a",
    job="web",
    group="g",
    tasks=["one", "two"],
)
GRANT = LookupGrant(namespace="a", job="web", readable=["b"])


async def send(world, **fields):
    return await world.client.request(
        Request(op="table", table=Table(addresses=(LOCALHOST,), **fields))
    )


def names(world):
    instances = [ProxiedInstance(id="", address="10.0.0.1", port=1)]
    return {
        "dns": DnsSettings(listen=((LOCALHOST, world.port),), forward=None),
        "names": [
            ProxiedService(namespace=namespace, name="db", instances=instances)
            for namespace in ("a", "b", "default")
        ],
    }


async def visible_namespaces(world, source, transport=dns.query.udp):
    """The namespaces whose service resolves."""
    seen = []
    for namespace in ("a", "b", "default"):
        query = dns.message.make_query(f"db.{namespace}.service.nomad", "A")
        reply = await asyncio.to_thread(
            transport, query, LOCALHOST, timeout=TIMEOUT_S, port=world.port, source=source
        )
        assert reply.rcode() == (dns.rcode.NOERROR if reply.answer else dns.rcode.NXDOMAIN)
        seen += [namespace] if reply.answer else []
    return seen


async def first_byte(world, source, request=b""):
    async with asyncio.timeout(TIMEOUT_S):
        with contextlib.suppress(ConnectionError):
            reader, writer = await asyncio.open_connection(
                LOCALHOST, world.port, local_addr=(source, 0)
            )
            with contextlib.closing(writer):
                writer.write(request)
                return await reader.read(1)
    return b""


@pytest.mark.parametrize("transport", [dns.query.udp, dns.query.tcp])
async def test_dns_answers_depend_on_the_client(world, transport):
    common = {**names(world), "residents": [WEB], "unattributed": ("default",)}
    await send(world, **common)
    assert await visible_namespaces(world, TASK, transport) == ["a", "b", "default"]
    await send(world, **common, lookups=[])
    assert await visible_namespaces(world, TASK, transport) == ["a"]
    assert await visible_namespaces(world, LOCALHOST, transport) == ["default"]
    await send(world, **common, lookups=[GRANT])
    assert await visible_namespaces(world, TASK, transport) == ["a", "b"]


def test_an_allocation_gets_the_narrowest_grant_of_each_task():
    wide = LookupGrant(namespace="a", readable=["wide"])
    task = LookupGrant(namespace="a", job="web", group="g", task="two", readable=["c"])
    foreign = LookupGrant(namespace="z", job="web", readable=["z"])
    assert readable(Table(lookups=[wide, GRANT, task, foreign]), WEB) == {"a", "b", "c"}
    assert readable(Table(lookups=[wide], unattributed=("*",)), None) is None


async def test_a_private_host_name_of_another_namespace_is_unknown(world, backends):
    request = b"GET / HTTP/1.1\r\nHost: db.example.org\r\n\r\n"
    service = ProxiedService(
        namespace="b", name="db", host_names=["db.example.org"], instances=[backends[0].instance]
    )
    for lookups, publish, expected in (([], False, b"H"), ([GRANT], False, b"a"), ([], True, b"a")):
        services = [msgspec.structs.replace(service, publish=publish)]
        await send(world, services=services, residents=[WEB], web_port=world.port, lookups=lookups)
        assert await first_byte(world, TASK, request) == expected


async def test_an_upstream_in_another_namespace_needs_a_grant(world, backends):
    upstream = Upstream(address=LOCALHOST, port=world.port, namespace="b", service="db")
    residents = [msgspec.structs.replace(WEB, upstreams=[upstream])]
    services = [ProxiedService(namespace="b", name="db", instances=[backends[0].instance])]
    for lookups, expected in (([], b""), ([GRANT], b"a")):
        await send(world, services=services, residents=residents, lookups=lookups)
        assert await first_byte(world, LOCALHOST) == expected


async def test_a_service_on_the_ingress_port_does_not_get_other_host_names(world, backends):
    thief = ProxiedService(
        namespace="a", name="x", port=world.port, publish=True, instances=[backends[0].instance]
    )
    shop = ProxiedService(
        namespace="b", name="shop", host_names=["shop"], instances=[backends[1].instance]
    )
    status = await send(world, services=[thief, shop], web_port=world.port)
    assert await first_byte(world, LOCALHOST, b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n") == b"b"
    assert {problem.listener.port for problem in status.problems} == {world.port}


async def test_running_tasks_keep_their_names_while_the_agent_restores_them(world):
    await send(world, **names(world), residents=[WEB], lookups=[])
    await send(world, lookups=[], partial=True)
    assert await visible_namespaces(world, TASK) == ["a"]
    await send(world, **names(world), lookups=[])
    assert await visible_namespaces(world, TASK) == []
