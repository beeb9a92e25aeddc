"""What the servers keep of a node that left, and what they report about its data."""

import asyncio

from nomadpy.feature_state.network.schema import NODE_SUBNETS
from nomadpy.models import calls
from nomadpy.models.cluster.alerts import RebootReport
from nomadpy.models.nodes.node import DrainSpec, HostVolumeInfo
from nomadpy.rpc.methods import nodes
from nomadpy.rpc.methods.alerts import NODE_REBOOT
from tests.server.networking.network.test_subnets import claim, configure
from tests.support.server.alert_world import alerts
from tests.support.server.server_world import job, running
from tests.support.server.volume_storage import storage

SETTINGS = {"gc_interval_s": 300}
FORGOTTEN_S = 610
FORCED = DrainSpec(deadline=-1)


async def request_leave(world, node, spec=FORCED, **fields):
    proof = {"node_id": node.id, "secret_id": node.node.secret_id}
    request = calls.NodeLeave(**proof, spec=spec, **fields)
    return await world.call(nodes.LEAVE, request)


async def leave(world, node, spec=FORCED):
    while not (reply := await request_leave(world, node, spec)).is_drained:
        await node.obey()
        await asyncio.sleep(1)
    await node.heartbeat("down")
    return reply


async def test_a_node_that_left_is_forgotten_in_ten_minutes_and_its_subnet_is_reused():
    async with running(**SETTINGS) as world:
        await configure(world, enabled=True, cidr="10.160.0.0/23")
        left, crashed = await world.node("n0"), await world.node("n1")
        subnet = await claim(world, left)
        await claim(world, crashed)
        assert not (await leave(world, left)).holds_data
        await crashed.heartbeat("down")
        await asyncio.sleep(FORGOTTEN_S)
        assert [node.name for node in world.state.nodes()] == ["n1"]
        assert [alert.subject for alert in alerts(world, "node-lost")] == ["host/n1"]
        assert await claim(world, await world.node("n2")) == subnet


async def test_the_subnet_of_a_node_that_left_with_running_tasks_stays_reserved():
    async with running(**SETTINGS) as world:
        await configure(world, enabled=True, cidr="10.160.0.0/23")
        node = await world.node()
        subnet = await claim(world, node)
        await world.register(job())
        await world.settled()
        await node.obey()
        await request_leave(world, node)
        await node.heartbeat("down")
        await asyncio.sleep(FORGOTTEN_S)
        assert not world.state.node(node.id)
        assert world.state.rows(NODE_SUBNETS).get(subnet).state == "retired"


async def test_a_node_that_left_with_the_only_copy_of_a_volume_is_reported_and_kept():
    async with storage(**SETTINGS) as site:
        await site.create()
        world, (owner,) = site.world, [host.node for host in site.nodes if host.reported]
        assert (await leave(world, owner)).holds_data
        await asyncio.sleep(FORGOTTEN_S)
        (alert,) = alerts(world)
        assert (alert.kind, alert.subject) == ("volume-missing", "volume/data")
        assert alert.cause.endswith("left the cluster with the only copy of the volume")
        assert "only copy" in world.state.node(owner.id).events[-1].message


async def test_a_node_that_left_with_a_written_static_volume_is_reported():
    async with running(**SETTINGS) as world:
        node = await world.node()
        names = ("data", "certificates")
        await node.register(host_volumes={n: HostVolumeInfo(name=n, path=f"/{n}") for n in names})
        requests = {n: {"Type": "host", "Source": n, "ReadOnly": n != "data"} for n in names}
        await world.register(job(group={"Volumes": requests}))
        await world.settled()
        await node.obey()
        assert (await leave(world, node)).holds_data
        await asyncio.sleep(FORGOTTEN_S)
        (alert,) = alerts(world, "node-lost")
        assert alert.cause.endswith("static host volumes: data")
        # A cloud reuses names and addresses, but not disks.
        await (await world.node("n9")).register(name=node.node.name, http_addr=node.node.http_addr)
        await asyncio.sleep(FORGOTTEN_S)
        assert alerts(world, "node-lost") == [alert]


async def test_the_advice_to_replace_a_node_has_its_id_if_another_has_its_name():
    async with storage() as site:
        await site.create()
        world, (owner,) = site.world, [host.node for host in site.nodes if host.reported]
        await (await world.node("n9")).register(name=owner.node.name, http_addr="new:4646")
        await owner.heartbeat("down")
        await world.register(job(group={"Volumes": {"data": {"Type": "host", "Source": "data"}}}))
        await asyncio.sleep(120)
        advice = f"cluster replace {owner.id[:8]} USER@NEW"
        assert advice in alerts(world, "node-lost")[0].next_step
        assert advice in alerts(world, "job-unhealthy")[0].cause


async def test_an_agent_that_is_being_upgraded_leaves_only_if_its_host_shuts_down():
    async with running() as world:
        node = await world.node()
        proof = {"node_id": node.id, "secret_id": node.node.secret_id}
        await world.call(NODE_REBOOT, RebootReport(**proof, keeps_tasks=True))
        assert (await request_leave(world, node)).stays
        assert not world.state.node(node.id).drain
        assert not (await request_leave(world, node, stops_host=True)).stays
        assert world.state.node(node.id).scheduling_eligibility == "ineligible"
