"""A route or proxy leads only to the port of the block that declares it, and never to someone else's port."""

import asyncio
from unittest import mock

import pytest
from msgspec.structs import replace

from nomadpy.agent.services.addresses import Place
from nomadpy.agent.services.registrations import registration_of
from nomadpy.feature_state.network import proxied_services
from nomadpy.feature_state.network.proxied_services import at_own_port
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import AllocNetworkStatus
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.rpc.methods import service_registrations
from tests.server.networking.ingress.test_route_table import (
    BOTH,
    HOST,
    TAGS,
    create_namespace,
    rejected,
    table,
)
from tests.support.server.routed_jobs import service_job
from tests.support.server.server_world import job, running

EXPOSED = {
    "ingress": {"Ingress": {"HostNames": [HOST]}},
    "tags": {"Tags": list(TAGS)},
    "proxy": {"Proxy": {"Port": 7000, "Publish": True}},
}
ADMIN_TAGS = ["traefik.enable=true", "traefik.http.routers.admin.rule=Host(`admin.example.org`)"]
PORTS = [{"ReservedPorts": [{"Label": "http", "Value": 8080}, {"Label": "admin", "Value": 9090}]}]
BRIDGE_STATUS = AllocNetworkStatus(address="172.26.64.2")


class Environment:
    @staticmethod
    def resolve(text):
        return text.replace("${NOMAD_JOB_NAME}", "web").replace("${NOMAD_META_port}", "admin")


def registrations(alloc, network=None):
    ports = alloc.allocated_resources.shared.ports
    location = Place(host_ip=ports[0].host_ip, ports=ports, network=network)
    services = alloc.job.task_groups[0].services or ()
    return [
        registration_of(alloc, "group-group", block, Environment, location) for block in services
    ]


async def start(world, node, definition):
    await world.register(definition)
    await world.settled()
    await node.obey()
    rows = {alloc.id: registrations(alloc) for alloc in node.wanted()}
    report = calls.ServiceReport(node_id=node.id, secret_id=node.node.secret_id, services=rows)
    await world.call(service_registrations.REPORT, report)


def reached(routing):
    return {
        instance.port for row in (*routing.routes, *routing.services) for instance in row.instances
    }


@pytest.mark.parametrize("method", EXPOSED)
@pytest.mark.parametrize(
    "other",
    [{}, {"Name": "${NOMAD_JOB_NAME}"}, {"PortLabel": "${NOMAD_META_port}"}, {"Tags": ADMIN_TAGS}],
    ids=str,
)
async def test_another_block_with_the_same_name_gets_no_traffic(method, other):
    services = [
        {"Name": "web", "Provider": "nomad", "PortLabel": "http", **EXPOSED[method]},
        {"Name": "web", "Provider": "nomad", "PortLabel": "admin", **other},
    ]
    async with running(ingress_tags=() if method == "proxy" else BOTH) as world:
        node = await world.node()
        await start(world, node, job(group={"Networks": PORTS, "Services": services}))
        assert len(list(world.state.services())) == 2
        assert reached(await table(world, node)) == {8080}


@pytest.mark.parametrize("method", EXPOSED)
async def test_old_instances_keep_serving_while_a_renamed_port_rolls_out(method):
    async with running(ingress_tags=BOTH) as world:
        node = await world.node()
        await start(world, node, service_job("web", EXPOSED[method], group={"Networks": PORTS}))
        renamed = {
            "Networks": [{"DynamicPorts": [{"Label": "www"}]}],
            "Update": {"Canary": 1, "MaxParallel": 1},
        }
        await world.register(
            service_job("web", {**EXPOSED[method], "PortLabel": "www"}, group=renamed)
        )
        await world.settled()
        assert reached(await table(world, node)) == {8080}


@pytest.mark.parametrize("method", EXPOSED)
async def test_a_host_port_is_cut_off_as_soon_as_another_allocation_has_it(method):
    async with running(ingress_tags=BOTH) as world:
        node = await world.node()
        await start(world, node, service_job("web", {**EXPOSED[method], "PortLabel": "8080"}))
        before = await table(world, node)
        assert reached(before) == {8080}
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            change = group.create_task(table(world, node, before.mark))
            await world.register(job("other", group={"Networks": PORTS}))
        assert reached(change.result()) == set()


@pytest.mark.parametrize("method", EXPOSED)
async def test_the_agents_own_port_cannot_be_published(method):
    async with running(ingress_tags=BOTH) as world:
        node = await world.node()
        await start(world, node, service_job("web", {**EXPOSED[method], "PortLabel": "4646"}))
        assert [row.port for row in world.state.services()] == [4646]
        assert reached(await table(world, node)) == set()


async def test_a_number_in_a_bridge_group_means_the_allocations_own_port(monkeypatch):
    async with running() as world:
        node = await world.node()
        await start(world, node, service_job("web", {**EXPOSED["ingress"], "PortLabel": "8500"}))
        (alloc,), (from_older_client,), state = node.wanted(), world.state.services(), world.state
    assert [(row.address, row.port) for row in registrations(alloc, BRIDGE_STATUS)] == [
        (BRIDGE_STATUS.address, 8500)
    ]
    group = replace(alloc.job.task_groups[0], networks=[NetworkResource(mode="bridge")])
    alloc = replace(alloc, job=replace(alloc.job, task_groups=[group]))
    monkeypatch.setattr(type(state), "alloc", lambda *_: alloc)
    assert at_own_port(state, from_older_client, meshed=False) is None
    alloc = replace(alloc, network_status=BRIDGE_STATUS)
    assert at_own_port(state, from_older_client, meshed=False).address == BRIDGE_STATUS.address


@pytest.mark.parametrize("method", EXPOSED)
async def test_the_setting_turns_the_warning_into_an_error_for_teams(method):
    service = {**EXPOSED[method], "PortLabel": "22"}
    async with running(ingress_tags=BOTH, require_declared_ports=True) as world:
        await create_namespace(world, "team")
        await rejected(
            world, service_job("web", service, Namespace="team"), "require_declared_ports"
        )
        assert "gets no traffic" in (await world.register(service_job("web", service)))["Warnings"]


async def test_tags_cannot_publish_the_agents_port_through_an_explicit_address():
    async with running(ingress_tags=BOTH) as world:
        node = await world.node()
        await start(world, node, job("other", group={"Networks": PORTS}))
        host = node.wanted()[0].allocated_resources.shared.ports[0].host_ip
        service = {**EXPOSED["tags"], "Address": host, "PortLabel": "4646"}
        await start(world, node, service_job("web", service))
        assert [(row.address, row.port) for row in world.state.services()] == [(host, 4646)]
        assert reached(await table(world, node)) == set()


async def test_a_new_service_does_not_recompute_the_instances_of_the_others():
    async with running() as world:
        node, computed = await world.node(), []
        for number in range(8):
            ingress = {"HostNames": [f"{number}.example.org"]}
            service = {"Name": f"web-{number}", "PortLabel": "http", "Ingress": ingress}
            group = {"Services": [service], "Networks": [{"DynamicPorts": [{"Label": "http"}]}]}
            await start(world, node, job(f"web-{number}", group=group))
            with mock.patch.object(proxied_services, "at_own_port", wraps=at_own_port) as spy:
                assert len(reached(await table(world, node))) == number + 1
            computed.append(spy.call_count)
        assert computed[-1] == computed[0] > 0
