"""`strict_network_policy` validates a task's effective network, and extends `isolate` to mapped ports and the proxy."""

import asyncio

import pytest

from nomadpy.agent.proxy.controller.local_destinations import BlockedDestinations
from nomadpy.agent.proxy.table import Resident, policy_admits
from nomadpy.fsm import commands
from nomadpy.models.access.namespace import Namespace, NamespaceCapabilities
from nomadpy.server.networking.network.reachability import check
from tests.server.networking.ingress.test_route_table import rejected, table
from tests.support.server.network_world import BRIDGE, two_clients
from tests.support.server.server_world import job

ISOLATE = {"Isolate": True, "AllowFrom": ["other/friend"]}
MAPPED = {"Networks": [{"Mode": "bridge", "ReservedPorts": [{"Label": "sql", "Value": 15432}]}]}
ESCAPES = [
    ("docker", {"network_mode": "host"}),
    ("docker", {"network_mode": "bridge"}),
    ("docker", {"network_mode": "container:another"}),
    ("docker", {"network_mode": "${NOMAD_META_mode}"}),
    ("docker", {"${NOMAD_META_key}": "host"}),
    ("podman", {"network_mode": "slirp4netns"}),
    ("podman", {"network_mode": "ns:/run/netns/another"}),
]


def task_job(driver, config, network=BRIDGE, **fields):
    task = {"Name": "t", "Driver": driver, "Config": {"image": "example:1", **config}}
    return job(count=0, group={**network, "Tasks": [task]}, **fields)


async def disable_host_mode(world):
    rules = NamespaceCapabilities(enabled_network_modes=["bridge"])
    await world.leader.server.core.propose(
        commands.NamespaceUpsert(namespaces=[Namespace(name="other", capabilities=rules)])
    )


async def warnings(world, spec):
    return (await world.register(spec, namespace=spec.get("Namespace", "default")))["Warnings"]


async def start_db(world, client, **fields):
    on_node = {"LTarget": "${node.unique.id}", "RTarget": client.node.id, "Operand": "="}
    await world.register(
        job("db", group={**MAPPED, **fields}, Constraints=[on_node], NetworkPolicy=ISOLATE)
    )
    [alloc] = await world.until(lambda: world.state.allocs_by_job("default", "db"))
    await client.bind(alloc, "10.160.0.2")
    return alloc, alloc.allocated_resources.shared.ports[0].host_ip


@pytest.mark.parametrize("strict", [True, False])
async def test_leaving_the_group_network_is_an_error_or_a_warning(strict):
    specs = [task_job(*escape, NetworkPolicy=ISOLATE) for escape in ESCAPES]
    specs += [task_job(*escape, Namespace="other") for escape in ESCAPES]
    specs += [task_job("docker", {}, {}, Namespace="other"), job(Namespace="other")]
    async with two_clients(strict_network_policy=strict) as (world, *_):
        await disable_host_mode(world)
        for spec in specs:
            if strict:
                await rejected(world, spec, "which bypasses")
            else:
                assert "which bypasses" in await warnings(world, spec)
        for driver, mode in (
            ("docker", "none"),
            ("docker", "container:t-${NOMAD_ALLOC_ID}"),
            ("podman", "task:t"),
        ):
            spec = task_job(driver, {"network_mode": mode}, Namespace="other")
            assert "bypasses" not in await warnings(world, spec)
        assert "bypasses" not in await warnings(world, task_job(*ESCAPES[0]))


@pytest.mark.parametrize("strict", [True, False])
async def test_an_isolated_job_is_warned_about_the_paths_that_stay_open(strict):
    spec = job("db", group=MAPPED, NetworkPolicy=ISOLATE)
    async with two_clients(strict_network_policy=strict) as (world, *_):
        text = await warnings(world, spec)
        assert "no group network" not in text
        rules = NamespaceCapabilities(enabled_network_modes=["host"])
        await world.leader.server.core.propose(
            commands.NamespaceUpsert(namespaces=[Namespace(name="other", capabilities=rules)])
        )
        assert "no group network" in await warnings(world, spec)
        assert ("mapped ports" in text) is not strict
        await disable_host_mode(world)
        assert "no group network" not in await warnings(world, spec)
        await world.register(job("neighbor"))
        assert 'no group network, such as those of job "neighbor"' in await warnings(world, spec)


async def test_other_nodes_learn_when_a_port_closes_and_reopens():
    async with two_clients(strict_network_policy=True) as (world, first, second):
        await second.start("guest", "10.160.1.2", "other")
        await second.fetch()
        async with asyncio.timeout(10), asyncio.TaskGroup() as tasks:
            tasks.create_task(second.fetch(block=True))
            _, host = await start_db(world, first)
        assert (await second.fetch()).closed is None
        await second.start("friend", "10.160.1.3", "other")
        for name, allowed in (("guest", False), ("friend", True)):
            result = check(world.state, "other", name, f"{host}:15432", bool, second.view.closed)
            assert result.allowed is allowed
        await world.register(job("db", group=MAPPED))
        await second.fetch()
        assert second.view.closed == []


@pytest.mark.parametrize(("strict", "public"), [(False, ""), (True, "sql")])
async def test_ports_stay_open_without_the_setting_or_if_declared_public(strict, public):
    async with two_clients(strict_network_policy=strict) as (world, first, second):
        await start_db(world, first, Meta={"nomadpy_public_ports": public})
        await second.fetch()
        assert second.view.closed == []


@pytest.mark.parametrize(("strict", "publish"), [(True, False), (True, True), (False, False)])
async def test_an_unpublished_proxy_admits_only_what_policy_does(strict, publish):
    service = {"Name": "db", "PortLabel": "sql", "Proxy": {"Port": 7000, "Publish": publish}}
    async with two_clients(strict_network_policy=strict) as (world, first, second):
        alloc, host = await start_db(world, first, Services=[service])
        await first.serve(alloc, "db", address=host, port=15432)
        [instance] = (await table(world, first.node)).services[0].instances
        await second.start("guest", "10.160.1.2", "other")
        await second.start("friend", "10.160.1.3", "other")
        state = world.state
    for name, allowed in (("friend", True), ("guest", publish or not strict)):
        caller = Resident(alloc_id="", identity="", inside="", namespace="other", job=name)
        assert policy_admits(instance, caller) is allowed
        assert (
            check(state, "other", name, "10.160.1.1:7000", bool, strict=strict).allowed is allowed
        )


@pytest.mark.parametrize("strict", [True, False])
async def test_a_chosen_address_cannot_lead_where_the_job_may_not_connect(strict):
    async with two_clients(strict_network_policy=strict) as (world, first, second):
        _, host = await start_db(world, first)
        service = {"Name": "out", "Address": host, "PortLabel": "1", "Proxy": {"Port": 7000}}
        policy = {"Egress": {"Allow": [host]}}
        alloc = await second.start("out", "10.160.1.2", services=[service], NetworkPolicy=policy)
        for address, port, allowed in (
            (host, 9100, True),
            (host, 4646, False),
            (host, 7000, False),
            (host, 15432, False),
            (f"::ffff:{host}", 15432, False),
            ("10.160.0.2", 5432, False),
            ("10.160.1.2", 5432, True),
            ("203.0.113.9", 9100, False),
        ):
            await second.serve(alloc, "out", address=address, port=port)
            services = (await table(world, first.node)).services
            [row] = await BlockedDestinations().removed_from(services)
            assert bool(row.instances) is (allowed or not strict), (address, port)
