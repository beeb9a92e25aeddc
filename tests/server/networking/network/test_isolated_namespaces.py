"""With default settings, a namespace reaches another one by no path: host mode, dynamic ports or the proxy."""

import asyncio

import pytest

from nomadpy.agent.proxy.table import Resident, policy_admits
from nomadpy.fsm import commands
from nomadpy.models.access.namespace import Namespace, NamespaceCapabilities
from nomadpy.server.networking.network.reachability import check
from tests.server.networking.ingress.test_route_table import rejected, table
from tests.server.networking.network.test_strict_policy import ESCAPES, task_job
from tests.support.server.network_world import two_clients
from tests.support.server.server_world import job

DYNAMIC = {"Networks": [{"Mode": "bridge", "DynamicPorts": [{"Label": "sql"}]}]}
COMMAND = "nomadpy namespace apply -network-modes bridge,none,host other"


async def upsert(world, name, **fields):
    command = commands.NamespaceUpsert(namespaces=[Namespace(name=name, **fields)])
    await world.leader.server.core.propose(command)


async def allow_modes(world, *modes):
    rules = NamespaceCapabilities(enabled_network_modes=list(modes))
    await upsert(world, "other", capabilities=rules)


def mode_of(world, namespace, name):
    networks = world.state.job(namespace, name).task_groups[0].networks
    return networks[0].mode if networks else ""


async def test_only_default_and_namespaces_that_list_it_use_the_hosts_network():
    async with two_clients() as (world, *_):
        for namespace, mode in (("default", ""), ("other", "bridge")):
            await world.register(job(count=0), namespace=namespace)
            assert mode_of(world, namespace, "web") == mode
        host = job("host", count=0, Namespace="other", group={"Networks": [{"Mode": "host"}]})
        for spec in (host, *(task_job(*escape, Namespace="other") for escape in ESCAPES)):
            await rejected(world, spec, COMMAND)
        cni = job("cni", count=0, Namespace="other", group={"Networks": [{"Mode": "cni/lan"}]})
        await rejected(world, cni, "bridge,none,host,cni/lan other")
        await allow_modes(world, "bridge", "none", "host")
        await world.register(host, namespace="other")
        assert mode_of(world, "other", "host") == "host"


async def test_a_job_that_runs_in_the_hosts_network_is_rejected_instead_of_moved():
    async with two_clients() as (world, *_):
        await allow_modes(world, "host")
        await world.register(job(count=0), namespace="other")
        await allow_modes(world)
        await rejected(world, job(count=0, Namespace="other"), COMMAND)


@pytest.mark.parametrize("opened_by", ["nothing", "allow_from", "sharing"])
async def test_dynamic_ports_and_proxies_are_closed_to_other_namespaces(opened_by):
    service = {"Name": "db", "PortLabel": "sql", "Proxy": {"Port": 7000}}
    policy = {"AllowFrom": ["other/guest"]} if opened_by == "allow_from" else None
    async with two_clients() as (world, first, second):
        await second.start("guest", "10.160.1.2", "other")
        await second.start("neighbor", "10.160.1.3")
        on_node = {"LTarget": "${node.unique.id}", "RTarget": first.node.id, "Operand": "="}
        group = {**DYNAMIC, "Services": [service]}
        await world.register(job("db", group=group, Constraints=[on_node], NetworkPolicy=policy))
        [alloc] = await world.until(lambda: world.state.allocs_by_job("default", "db"))
        await first.bind(alloc, "10.160.0.2")
        port = alloc.allocated_resources.shared.ports[0]
        await first.serve(alloc, "db", address=port.host_ip, port=port.value)
        await second.fetch()
        await table(world, first.node)
        if opened_by == "sharing":
            async with asyncio.timeout(10), asyncio.TaskGroup() as tasks:
                tasks.create_task(second.fetch(block=True))
                await upsert(world, "default", shared_with=["other"])
        [instance] = (await table(world, first.node)).services[0].instances
        for namespace, name in (("default", "neighbor"), ("other", "guest")):
            allowed = namespace == "default" or opened_by != "nothing"
            target = f"{port.host_ip}:{port.value}"
            assert (
                check(world.state, namespace, name, target, bool, second.view.closed).allowed
                is allowed
            )
            caller = Resident(alloc_id="", identity="", inside="", namespace=namespace, job=name)
            assert policy_admits(instance, caller) is allowed
