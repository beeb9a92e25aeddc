"""Lost hosts in a simulated cluster. Times are virtual, and the limits are those in the manual."""

import asyncio
import contextlib

import pytest

from nomadpy.agent.servers.link import Attachments, caller_of_servers
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.feature_state.kv.commands import SessionCreate
from nomadpy.feature_state.kv.schema import SESSIONS
from nomadpy.feature_state.network.dns_names import names_of
from nomadpy.feature_state.network.proxied_services import direct_instances
from nomadpy.models import calls
from nomadpy.models.consul.sessions import NODE_CHECK, Session
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.service import ReportedService
from nomadpy.models.nodes.node import is_suspect
from nomadpy.rpc.methods import jobs, nodes, service_registrations
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import ConflictError, ConnectionLostError, NomadError
from nomadpy.server.integrations.catalog.view import View
from tests.support.server.server_world import job, running


class HeartbeatingClient:
    """A client that connects to every server and sends heartbeats. Its instance of `web` has its number as the port."""

    def __init__(self, world, node, number):
        self.world, self.node, self.port = world, node, number
        self.name = f"host-{number}"
        entropy = SeededEntropy(self.name)
        self.pool = Pool(world.cluster.network.host(self.name, role="client"), None, entropy)
        self.servers = ServerList([server.address for server in world.servers], entropy)
        self.caller = caller_of_servers(self.pool, self.servers)
        self.proof = {"node_id": node.id, "secret_id": node.node.secret_id}
        attachments = Attachments(self.pool, self.servers, lambda: tuple(self.proof.values()))
        self.tasks = [asyncio.create_task(work) for work in (attachments.run(), self._heartbeat())]

    async def _heartbeat(self):
        while True:
            with contextlib.suppress(NomadError):
                request = calls.NodeHeartbeat(**self.proof, status="ready")
                await self.caller.call(nodes.HEARTBEAT, request, timeout_s=10)
            await asyncio.sleep(6)

    async def report(self, status="", tags=None, job_id="web"):
        (alloc,) = (alloc for alloc in self.node.wanted() if alloc.job_id == job_id)
        row = ReportedService(
            id=alloc.id,
            service_name="web",
            address="10.0.0.1",
            port=self.port,
            status=status,
            tags=tags,
        )
        request = calls.ServiceReport(**self.proof, services={alloc.id: [row]}, whole=True)
        await self.world.call(service_registrations.REPORT, request)

    def isolate(self, servers=None):
        for server in servers or self.world.servers:
            self.world.cluster.network.block(self.name, server.name)
            self.world.cluster.network.block(server.name, self.name)

    @property
    def stored(self):
        return self.world.state.node(self.node.id)


@contextlib.asynccontextmanager
async def site(**settings):
    defaults = {"heartbeat_min_ttl_s": 10, "heartbeat_grace_s": 10, "heartbeat_failover_ttl_s": 300}
    async with running(3, **defaults, **settings) as world:
        hosts = []
        try:
            for number in (1, 2, 3):
                node = await world.node(f"n{number}")
                await node.register(attributes={**node.node.attributes, "kernel.version": "6.1"})
                hosts.append(HeartbeatingClient(world, node, number))
            await deploy(world, hosts, "web")
            for host in hosts:
                await host.report()
            await asyncio.sleep(30)
            assert await discovered(world) == {1, 2, 3}
            assert (await world.get(jobs.HEALTH, "web"))["State"] == "healthy"
            yield world, hosts
        finally:
            for host in hosts:
                for task in host.tasks:
                    task.cancel()
                await asyncio.wait(host.tasks)
                await host.pool.close()


async def deploy(world, hosts, name):
    await world.register(job(name, count=3, Constraints=[{"Operand": "distinct_hosts"}]))
    await world.settled()
    for host in hosts:
        await host.node.obey()


async def discovered(world):
    """Return the ports of the instances in service, on which DNS, the proxies and both APIs must agree."""
    rows = await world.get(service_registrations.GET_SERVICE, "web")
    (service,) = names_of(world.state)
    dns = {row.port for row in service.instances if not row.failing}
    assert dns == {row["Port"] for row in rows if row.get("Status") != "failure"}
    assert dns == {row.port for row in direct_instances(world.state, "default", "web")}
    catalog = View(world.state, "default", []).instances("web")
    assert {row.service.port for row in catalog} == {row["Port"] for row in rows}
    return dns


@pytest.mark.slow
@pytest.mark.parametrize("with_leader", [False, True])
async def test_a_lost_host_leaves_discovery_in_8_seconds_and_is_down_in_30(with_leader):
    async with site() as (world, hosts):
        hosts[0].isolate()
        if with_leader:
            await world.leading.crash(power=True)
        await asyncio.sleep(8)
        assert await discovered(world) == {2, 3}
        health = await world.get(jobs.HEALTH, "web")
        assert health["State"] == "degraded"
        assert 'node "n1" is not responding' in health["Reason"]
        await asyncio.sleep(22)
        assert [host.stored.status for host in hosts] == ["down", "ready", "ready"]
        assert not any(is_suspect(host.stored) for host in hosts)


@pytest.mark.slow
async def test_without_suspicion_a_host_lost_with_the_leader_keeps_its_traffic():
    async with site(suspect_after_probes=0) as (world, hosts):
        hosts[0].isolate()
        await world.leading.crash(power=True)
        await asyncio.sleep(60)
        assert await discovered(world) == {1, 2, 3}


@pytest.mark.slow
@pytest.mark.parametrize(("lost", "explicit_ttl"), [(1, True), (2, False)])
async def test_the_failover_ttl_applies_if_it_is_set_or_most_clients_are_silent(lost, explicit_ttl):
    async with site(always_wait_for_failover_ttl=explicit_ttl) as (world, hosts):
        for host in hosts[:lost]:
            host.isolate()
        await world.leading.crash(power=True)
        await asyncio.sleep(60)
        assert {host.stored.status for host in hosts} == {"ready"}
        assert await discovered(world) == {host.port for host in hosts[lost:]}


@pytest.mark.slow
async def test_a_node_that_only_a_follower_can_reach_is_never_suspect():
    async with site() as (world, hosts):
        hosts[0].isolate([world.leading])
        await asyncio.sleep(60)
        assert [event.message for event in hosts[0].stored.events] == ["Node registered"]


@pytest.mark.slow
async def test_a_brief_outage_ends_no_session_and_replaces_nothing():
    async with site() as (world, hosts):
        session = Session(
            id="s",
            namespace="default",
            node="n1",
            node_id=hosts[0].node.id,
            node_checks=(NODE_CHECK,),
        )
        await world.leader.server.core.propose(SessionCreate(session=session))
        hosts[0].isolate()
        await world.until(lambda: is_suspect(hosts[0].stored))
        world.cluster.network.heal()
        await world.until(lambda: not is_suspect(hosts[0].stored), seconds=10)
        assert await discovered(world) == {1, 2, 3}
        assert (await world.get(jobs.HEALTH, "web"))["State"] == "healthy"
        assert len(world.state.rows(SESSIONS)) == 1
        assert len(list(world.state.allocs())) == 3


@pytest.mark.slow
async def test_a_suspect_instance_is_in_service_exactly_while_it_has_no_substitute():
    async with site() as (world, hosts):
        await deploy(world, hosts, "other")
        hosts[0].isolate()
        await world.until(lambda: is_suspect(hosts[0].stored))
        await hosts[0].report(tags=["primary"])
        await hosts[1].report("failure")
        assert await discovered(world) == {3}
        await hosts[2].report("failure")
        assert await discovered(world) == {1}
        await hosts[1].report(tags=["replica"], job_id="other")
        assert await discovered(world) == {1, 2}
        await hosts[1].report(tags=["primary"], job_id="other")
        assert await discovered(world) == {2}


@pytest.mark.slow
async def test_a_small_cluster_keeps_its_work_while_most_nodes_are_briefly_silent():
    async with site() as (world, hosts):
        for host in hosts[:2]:
            host.isolate()
        await asyncio.sleep(40)
        assert {host.stored.status for host in hosts} == {"ready"}
        await world.until(
            lambda: hosts[0].stored.status == hosts[1].stored.status == "down", seconds=60
        )


async def test_only_a_silent_node_can_be_declared_lost():
    async with site() as (world, hosts):
        node_id = hosts[0].node.id
        with pytest.raises(ConflictError, match="still connected"):
            await world.write(nodes.DECLARE_LOST, node_id)
        hosts[0].isolate()
        assert (await world.write(nodes.DECLARE_LOST, node_id))["EvalIDs"]
        assert not (await world.write(nodes.DECLARE_LOST, node_id))["EvalIDs"]
        await world.settled()
        assert [alloc.client_status for alloc in hosts[0].node.allocs()] == ["lost"]


async def test_a_blocking_query_leaves_a_silent_server_within_6_seconds():
    async with site() as (world, (host, *_)):
        address = host.servers.ordered()[0]
        host.isolate([server for server in world.servers if server.address == address])
        options = QueryOptions(min_index=10**9, wait_ns=300 * 10**9)
        request = calls.ClientAllocsRequest(**host.proof, options=options)
        with pytest.raises(ConnectionLostError, match="not responding"):
            await host.caller.call(nodes.CLIENT_ALLOCS, request, timeout_s=6)
        assert host.servers.ordered()[0] != address


@pytest.mark.slow
async def test_a_job_is_failing_in_8_seconds_if_its_elected_instance_is_lost():
    async with site() as (world, hosts):
        for host in hosts:
            await host.report("" if host is hosts[0] else "failure", ["nomadpy.health=any"])
        assert (await world.get(jobs.HEALTH, "web"))["State"] == "healthy"
        hosts[0].isolate()
        await world.leading.crash(power=True)
        await asyncio.sleep(8)
        health = await world.get(jobs.HEALTH, "web")
        assert health["State"] == "failing"
        # The UI's overview finds a lost host's consequences by these words.
        assert 'node "n1" is not responding' in health["Reason"]
        await hosts[1].node.report(*hosts[1].node.wanted(), status="failed")
        assert 'node "n1" is not responding' in (await world.get(jobs.HEALTH, "web"))["Reason"]
