"""Names in the `consul` domain. Record shapes and response codes are those of Consul 1.7.3."""

import asyncio
import random
import socket
from typing import Any

import dns.message
import dns.rcode
import pytest

from nomadpy.agent.dns.serving import NameServer
from nomadpy.agent.dns.settings import DnsSettings
from nomadpy.agent.proxy.table import Resident, Table
from nomadpy.models.nodes.proxy import ConsulNames, ConsulNode, ProxiedInstance, ProxiedService

pytestmark = pytest.mark.real_time


def service(namespace: str, name: str, *numbers: int, claimed_at: int = 0) -> ProxiedService:
    instances = [
        ProxiedInstance(
            id="",
            address=f"10.0.0.{number}",
            port=80,
            weight=5,
            tags=[f"Tag{number}", "a.b"],
            datacenter="east" if number == 1 else "west",
        )
        for number in numbers
    ]
    return ProxiedService(
        namespace=namespace, name=name, instances=instances, claimed_at=claimed_at
    )


def hosted(name: str, *hosts: str) -> ProxiedService:
    instances = [ProxiedInstance(id="", address=host, port=5432) for host in hosts]
    return ProxiedService(namespace="default", name=name, instances=instances)


FIELDS: dict[str, Any] = {
    "resolved": {"db.example.org": "192.0.2.1"},
    "services": [
        hosted("managed", "db.example.org"),
        hosted("unresolved", "gone.example.org"),
        hosted("mixed", "db.example.org", "gone.example.org", "192.0.2.2"),
        hosted("alias", "web.service.consul"),
        hosted("loop", "loop.service.consul"),
        hosted("foreign", "secret.service.consul"),
        hosted("invalid", "a..consul", "x" * 64, "é.example.org"),
        service("", "nomad", 9),
        service("default", "web", 1, 2),
        service("team", "web", 3),
        service("team", "secret", 4),
        service("newcomer", "db", 5, claimed_at=20),
        service("infra", "db", claimed_at=10),
        service("infra", "cache", 6, claimed_at=10),
    ],
    "nodes": [
        ConsulNode(namespace="default", name="hosted", address="db.example.org"),
        ConsulNode(name="N1", address="10.0.0.1", datacenter="east"),
        ConsulNode(name="n2.example.org", address="10.0.0.2", datacenter="west"),
        ConsulNode(namespace="default", name="n1", address="10.6.6.6"),
        ConsulNode(namespace="team", name="rds", address="10.0.0.7"),
    ],
    "shares": {"infra": {"*": 1}, "newcomer": {"*": 1}},
}
TEAM = Resident(
    alloc_id="a1",
    identity="",
    inside="/team",
    addresses=["127.0.0.1"],
    namespace="team",
    gateway="10.9.0.1",
)


async def lookup(
    name: str, kind: str = "A", *, inside: str = "", consul: bool = True, restricted: bool = False
) -> Any:
    """Return the sorted records, or the response code if it is an error."""
    loop, query = asyncio.get_running_loop(), dns.message.make_query(name, kind)
    async with asyncio.TaskGroup() as tasks:
        server = NameServer(tasks)
        table = Table(consul=ConsulNames(**FIELDS, restricted=restricted), residents=[TEAM])
        server.follow(table, DnsSettings(forward=None, consul=consul))
        with (
            socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as listening,
            socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as client,
        ):
            listening.bind(("127.0.0.1", 0))
            reader = server.datagrams(listening, inside)
            client.sendto(query.to_wire(), listening.getsockname())
            response = dns.message.from_wire(
                await asyncio.wait_for(loop.sock_recv(client, 4096), 5)
            )
            reader.close()
    if response.rcode():
        return dns.rcode.to_text(response.rcode())
    return sorted(str(record) for records in response.answer for record in records)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("Web.service.consul", ["10.0.0.1", "10.0.0.2"]),
        ("tag2.web.service.consul", ["10.0.0.2"]),
        ("a.b.web.service.consul", ["10.0.0.1", "10.0.0.2"]),
        ("other.web.service.consul", "NXDOMAIN"),
        ("web.service.east.consul", ["10.0.0.1"]),
        ("web.service.dc1.consul", ["10.0.0.1", "10.0.0.2"]),
        ("web.service.mars.consul", "SERVFAIL"),
        ("nomad.service.consul", ["10.0.0.9"]),
        ("n1.node.consul", ["10.0.0.1"]),
        ("n2.example.org.node.west.consul", ["10.0.0.2"]),
        ("0a000001.addr.east.consul", ["10.0.0.1"]),
        ("zz.addr.consul", "NXDOMAIN"),
        ("service.consul", []),
        ("web.query.consul", "NXDOMAIN"),
        ("cache.service.consul", ["10.0.0.6"]),
    ],
)
async def test_a_name_has_the_addresses_that_consul_would_return(name: str, expected: Any) -> None:
    assert await lookup(name) == expected


@pytest.mark.parametrize(
    "name", ["tag1.web.service.consul", "_web._tag1.service.consul", "_web._tcp.east.consul"]
)
async def test_both_forms_of_srv_give_the_weight_and_an_address_target(name: str) -> None:
    assert await lookup(name, "SRV") == ["1 5 80 0a000001.addr.east.consul."]


async def test_the_listener_decides_the_namespace_and_the_source_address_does_not() -> None:
    assert await lookup("web.service.consul", inside="/team") == ["10.0.0.3"]
    assert await lookup("rds.node.consul", inside="/team") == ["10.0.0.7"]
    # These queries come from the team's address too.
    assert await lookup("secret.service.consul") == await lookup("rds.node.consul") == "NXDOMAIN"


async def test_the_older_claim_keeps_a_name_without_a_healthy_instance() -> None:
    assert await lookup("db.service.consul") == "NXDOMAIN"


async def test_restricted_lookups_leave_unidentified_callers_only_the_agents() -> None:
    assert await lookup("web.service.consul", restricted=True) == "NXDOMAIN"
    assert await lookup("nomad.service.consul", restricted=True) == ["10.0.0.9"]


async def test_the_domain_is_not_ours_until_the_operator_opts_in() -> None:
    assert await lookup("web.service.consul", consul=False) == "REFUSED"


async def test_any_name_in_the_domain_gets_a_response() -> None:
    rng = random.Random(1)
    labels = "service node addr virtual web _web _tcp _ east dc1 consul 0a000001 \\200".split()
    for _ in range(300):
        name = ".".join([*rng.choices(labels, k=rng.randrange(5)), "consul"])
        await lookup(name, rng.choice(["A", "SRV", "ANY", "SOA", "AAAA"]))


@pytest.mark.parametrize(
    ("name", "kind", "expected"),
    [
        ("managed.service", "A", ["192.0.2.1", "db.example.org."]),
        ("managed.service", "AAAA", ["db.example.org."]),
        ("hosted.node", "A", ["192.0.2.1", "db.example.org."]),
        ("unresolved.service", "A", ["gone.example.org."]),
        ("unresolved.service", "SRV", ["1 1 5432 gone.example.org."]),
        ("mixed.service", "A", ["192.0.2.1", "192.0.2.2"]),
        ("alias.service", "A", ["10.0.0.1", "10.0.0.2", "web.service.consul."]),
        ("loop.service", "A", ["loop.service.consul."]),
        ("foreign.service", "A", ["secret.service.consul."]),
        ("invalid.service", "A", []),
    ],
)
async def test_an_address_that_is_a_host_name_becomes_a_cname(name, kind, expected) -> None:
    assert await lookup(f"{name}.consul", kind) == expected
