"""Instances that are registered with a host name."""

import asyncio

import pytest

from nomadpy.agent.proxy.instance_resolver import Names
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService

RECORDS = {"lb.test": "192.0.2.7", "inside.test": "10.160.0.2", "mapped.test": "::ffff:10.160.0.2"}


@pytest.fixture
def names(monkeypatch):
    async def getaddrinfo(_loop, name, *_, **__):
        if name not in RECORDS:
            await asyncio.Event().wait()
        return [(0, 0, 0, "", (RECORDS[name], 0))]

    monkeypatch.setattr(asyncio.BaseEventLoop, "getaddrinfo", getaddrinfo)
    return Names()


def service(namespace, *addresses):
    instances = [
        ProxiedInstance(id=address, address=address, port=80, forbidden_cidr="10.160.0.0/11")
        for address in addresses
    ]
    return ProxiedService(namespace=namespace, name="db", instances=instances)


async def test_a_name_that_resolves_into_the_cluster_network_is_left_out(names):
    (resolved,) = await names.resolved([service("a", *RECORDS)])
    assert [instance.address for instance in resolved.instances] == ["192.0.2.7"]


async def test_slow_names_of_one_namespace_do_not_starve_anothers(names):
    services = [service("a", *(f"slow-{n}.test" for n in range(100))), service("b", "lb.test")]
    await names.resolved(services)
    _, resolved = await names.resolved(services)
    assert [instance.address for instance in resolved.instances] == ["192.0.2.7"]
