"""Services with a `proxy` block: port ownership, and the table that nodes watch."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.proxy import unpack
from nomadpy.rpc.methods import jobs, proxies, service_registrations
from nomadpy.runtime.errors import PermissionDeniedError, ValidationError
from tests.support.server.server_world import FakeNode, World, job, running

SECOND = 1_000_000_000


def proxied(name: str, port: int, service: str = "", **kwargs: Any) -> dict[str, Any]:
    """A job with one proxied service."""
    job_spec = job(name)
    job_spec["TaskGroups"][0]["Services"] = [
        {"Name": service or name, "PortLabel": "80", "Proxy": {"Port": port, **kwargs}}
    ]
    return job_spec


async def table(world: World, node: FakeNode, mark: str = "") -> calls.ProxyTable:
    """Return the table once its mark changes."""
    request = calls.ProxyTableRequest(
        node_id=node.id,
        secret_id=node.node.secret_id,
        mark=mark,
        options=QueryOptions(min_index=1 if mark else 0, wait_ns=60 * SECOND),
    )
    reply = await world.call(proxies.TABLE, request)
    assert isinstance(reply, calls.ProxyTable)
    return reply


async def test_two_services_cannot_have_one_port_or_name_and_both_are_named() -> None:
    async with running() as world:
        await world.register(proxied("web", 8080, HostNames=["www.example.org"]))
        with pytest.raises(ValidationError) as caught:
            await world.register(proxied("shop", 8080))
        assert (
            'service "shop" of job "shop" claims the proxy\'s tcp port 8080, which is already used by service "web" of job "web"'
            in caught.value.message
        )
        with pytest.raises(
            ValidationError, match=r"host name www\.example\.org, which is already used by service"
        ):
            await world.register(proxied("shop", 8081, HostNames=["WWW.example.org"]))
        with pytest.raises(ValidationError, match="has another proxy block than"):
            await world.register(proxied("web-2", 8081, "web"))
        await world.register(proxied("web-2", 8080, "web", HostNames=["www.example.org"]))
        await world.register(proxied("names", 8080, Protocol="udp"))


async def test_one_of_two_concurrent_jobs_gets_the_port() -> None:
    async with running() as world:
        job_specs = [proxied(name, 8080) for name in ("a", "b", "c")]
        results = await asyncio.gather(*map(world.register, job_specs), return_exceptions=True)
        rejected = [result for result in results if isinstance(result, ValidationError)]
        assert len(rejected) == 2


async def test_the_port_of_a_stopped_job_is_free() -> None:
    async with running() as world:
        await world.register(proxied("web", 8080))
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="web"))
        await world.register(proxied("shop", 8080))
        with pytest.raises(ValidationError, match="already used by service"):
            await world.register(proxied("web", 8080))


async def test_nodes_are_notified_only_of_changes() -> None:
    async with running() as world:
        node = await world.node()
        empty = await table(world, node)
        assert empty.services == []
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(table(world, node, empty.mark))
            await world.register(job("other"))
            await world.settled()
            assert not waiting.done()
            await world.register(proxied("web", 8080, Balance="least_connections"))
        (service,) = waiting.result().services
        assert (service.name, service.port, service.instances) == ("web", 8080, [])
        assert (service.balance, service.wait_s) == ("least_connections", 30.0)
        await world.settled()
        (alloc,) = [candidate for candidate in node.wanted() if candidate.job_id == "web"]
        rows = [
            ServiceRegistration(
                id=f"_{n}", service_name="web", address="10.0.0.1", port=n, status=s
            )
            for n, s in ((1, ""), (2, "failure"), (3, "pending"), (0, ""))
        ]
        reported = calls.ServiceReport(
            node_id=node.id, secret_id=node.node.secret_id, services={alloc.id: rows}
        )
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(table(world, node, waiting.result().mark))
            await world.call(service_registrations.REPORT, reported)
        (service,) = waiting.result().services
        assert [(instance.port, instance.alloc_id) for instance in service.instances] == [
            (1, alloc.id)
        ]
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(table(world, node, waiting.result().mark))
            await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="web"))
        assert waiting.result().services == []


async def test_only_the_node_itself_reads_the_table() -> None:
    async with running() as world:
        node = await world.node()
        request = calls.ProxyTableRequest(node_id=node.id, secret_id="guessed")
        for method in (proxies.TABLE, proxies.NAMES):
            with pytest.raises(PermissionDeniedError):
                await world.call(method, request)


async def test_dns_table_has_every_service_with_index_tags_and_health() -> None:
    async with running() as world:
        node = await world.node()

        async def names(mark: str = "", wait_s: int = 60) -> calls.NameTable:
            options = QueryOptions(min_index=1 if mark else 0, wait_ns=wait_s * SECOND)
            request = calls.ProxyTableRequest(
                node_id=node.id, secret_id=node.node.secret_id, mark=mark, options=options
            )
            reply = await world.call(proxies.NAMES, request)
            assert isinstance(reply, calls.NameTable)
            return reply

        async def report(*statuses: str) -> None:
            rows = [
                ServiceRegistration(
                    id=f"_{n}", service_name="db", address="10.0.0.1", port=n, tags=["a"], status=s
                )
                for n, s in enumerate(statuses)
            ]
            services = {alloc.id: rows}
            await world.call(
                service_registrations.REPORT,
                calls.ServiceReport(
                    node_id=node.id, secret_id=node.node.secret_id, services=services
                ),
            )

        empty = await names()
        assert unpack(empty.packed) == []
        await world.register(job("db"))
        await world.settled()
        (alloc,) = node.wanted()
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(names(empty.mark))
            await report("", "failure")
        first = waiting.result()
        (service,) = unpack(first.packed)
        assert (service.namespace, service.name) == ("default", "db")
        instances = [
            (instance.index, instance.tags, instance.failing) for instance in service.instances
        ]
        assert instances == [(0, ["a"], False), (0, ["a"], True)]
        # A node with an older table gets the most recently built one, and polls again soon.
        await report("")
        second = await names(first.mark)
        await report()
        assert await names(first.mark) == second
        assert unpack((await names(second.mark)).packed) == []
        last = await names()
        assert unpack(last.packed) == []
        # Nothing changes before the wait expires.
        assert await names(last.mark, 1) == calls.NameTable(mark=last.mark)


async def test_proxy_port_is_not_assigned_dynamically() -> None:
    async with running() as world:
        node = await world.node()
        resources = node.node.node_resources
        assert resources is not None
        narrow = msgspec.structs.replace(resources, min_dynamic_port=20000, max_dynamic_port=20002)
        await node.register(node_resources=narrow)
        await world.register(proxied("web", 20001))
        job_spec = job("busy", count=2)
        job_spec["TaskGroups"][0]["Networks"] = [{"DynamicPorts": [{"Label": "http"}]}]
        await world.register(job_spec)
        await world.settled()
        ports = [
            candidate.allocated_resources.shared.ports[0].value
            for candidate in node.wanted()
            if candidate.job_id == "busy"
        ]
        assert sorted(ports) == [20000, 20002]


async def test_only_redirected_upstreams_share_a_port() -> None:
    def job_with_addresses(*addresses: str) -> dict[str, Any]:
        upstreams = [
            {"DestinationName": "a", "LocalBindAddress": address, "LocalBindPort": 80}
            for address in addresses
        ]
        service = {"Name": "b", "Connect": {"SidecarService": {"Proxy": {"Upstreams": upstreams}}}}
        job_spec = job("b")
        job_spec["TaskGroups"][0].update(Networks=[{"Mode": "bridge"}], Services=[service])
        return job_spec

    async with running() as world:
        await world.register(job_with_addresses("127.77.0.1", "127.77.0.2", ""))
        for addresses in (("127.77.0.1", "127.77.0.1"), ("", "0.0.0.0")):
            with pytest.raises(ValidationError, match="two upstreams"):
                await world.register(job_with_addresses(*addresses))
