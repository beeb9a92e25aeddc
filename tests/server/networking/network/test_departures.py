"""A node resets the connections to instances that are gone, and no others. The servers are real, and time is virtual."""

import asyncio
import contextlib

import pytest

from nomadpy.agent.resets.connections import Connection
from nomadpy.agent.resets.resetter import PROBE_S, ConnectionResetter
from nomadpy.agent.resets.sockets import TcpSocket
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.feature_state.network.node_subnets import node_subnet
from nomadpy.feature_state.network.virtual_addresses import virtual_address
from nomadpy.fsm import commands
from nomadpy.models.calls import JobDeregister, ProxyTableRequest
from nomadpy.models.calls.departures import BOOT_ATTRIBUTE
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.network.service_tags import RESET_TAG
from nomadpy.rpc.methods import jobs, proxies
from tests.support.server.network_world import BRIDGE, two_clients
from tests.support.server.server_world import SECOND, job


class FakeConnections:
    """The connections of the node that does not run the database."""

    def __init__(self, world, owner, observer, alloc, address):
        self.world, self.owner, self.observer = world, owner, observer
        self.alloc, self.address = alloc, address
        self.open, self.is_reachable = {}, True

    def connect(self, name, *, to=None, via=None, alloc_id="", is_busy=False):
        instance = to or (self.address, 5432)
        sock = TcpSocket(name, ("192.0.2.9", 1), (via, 5432) if via else instance, 0)
        heard_s = None if is_busy else asyncio.get_running_loop().time() - 1
        self.open[name] = Connection(sock, instance, alloc_id), heard_s

    async def find(self, *_):
        now_s = asyncio.get_running_loop().time()
        return [
            row._replace(sock=row.sock._replace(quiet_s=now_s - (heard_s or now_s)))
            for row, heard_s in self.open.values()
        ]

    async def reset(self, connections, *_):
        for row in connections:
            self.open.pop(row.sock.namespace, None)

    async def responds(self, _):
        await asyncio.sleep(0 if self.is_reachable else PROBE_S)
        return self.is_reachable

    async def after(self, seconds):
        await asyncio.sleep(seconds)
        return set(self.open)

    async def serve(self, status, **fields):
        fields = {"address": self.address, "port": 5432, "status": status} | fields
        await self.owner.serve(self.alloc, "db", **fields)

    async def boot(self, boot_id):
        node = self.owner.node
        await node.register(attributes=node.node.attributes | {BOOT_ATTRIBUTE: boot_id})

    async def mark_down(self):
        command = commands.NodeStatus(node_id=self.owner.node.id, status="down")
        await self.world.leader.server.core.propose(command)


@contextlib.asynccontextmanager
async def database():
    async with two_clients() as (world, owner, observer):
        address = node_subnet(world.state, owner.node.id).subnet.replace(".0/24", ".2")
        host = FakeConnections(world, owner, observer, await owner.start("db", address), address)
        proof = NodeProof(**observer.proof)
        resetter = ConnectionResetter(host, world.leader.server, lambda: proof, world.entropy)
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(resetter.run())
            await host.boot("first")
            host.connect("idle")
            assert await host.after(10) == {"idle"}
            yield host
            running.cancel()


async def test_a_stopped_agent_resets_nothing_until_its_host_stops_responding():
    async with database() as host:
        await host.mark_down()
        assert await host.after(120) == {"idle"}
        host.is_reachable = False
        assert await host.after(20) == set()


async def test_connections_survive_short_network_outages():
    async with database() as host:
        await host.mark_down()
        for is_reachable in (False, True) * 3:
            host.is_reachable = is_reachable
            assert await host.after(8) == {"idle"}


async def test_a_quick_reboot_resets_only_the_connections_from_before_it():
    async with database() as host:
        await host.boot("first")
        assert await host.after(10) == {"idle"}
        await host.boot("second")
        await asyncio.sleep(2)
        host.connect("new")
        assert await host.after(10) == {"new"}


async def test_a_planned_stop_drains_first():
    async with database() as host:
        await host.world.call(jobs.DEREGISTER, JobDeregister(job_id="db"))
        assert await host.after(60) == {"idle"}
        await host.owner.node.report(host.alloc, status="complete")
        host.connect("to the address's next owner", is_busy=True)
        assert await host.after(5) == {"to the address's next owner"}


async def test_clients_leave_a_lost_instance_once_its_replacement_runs():
    async with database() as host:
        host.connect("busy", is_busy=True)
        await host.mark_down()
        await host.world.register(job("db", group=BRIDGE))
        (replacement,) = await host.world.until(host.observer.node.allocs)
        assert await host.after(30) == {"idle", "busy"}
        await host.observer.node.report(replacement)
        assert await host.after(5) == set()


@pytest.mark.parametrize("tags", [[], [RESET_TAG]])
async def test_a_failed_check_resets_the_clients_of_a_service_that_opts_in(tags):
    async with database() as host:
        await host.serve("", tags=tags)
        virtual = virtual_address(host.world.state, "default", "db")
        host.connect("app", via=virtual, alloc_id="app", is_busy=True)
        host.connect("replica", alloc_id="replica")
        host.connect("metrics", to=(host.address, 8008))
        await host.serve("failure", tags=tags)
        assert await host.after(5) == {"replica", "metrics", *(() if tags else ("idle", "app"))}


async def test_a_job_cannot_reset_connections_to_an_address_that_it_only_registers():
    async with database() as host:
        host.connect("ssh", to=("192.0.2.1", 22))
        for status in ("", "failure"):
            await host.serve(status, tags=[RESET_TAG], address="192.0.2.1", port=22)
        assert await host.after(10) == {"idle", "ssh"}


@pytest.mark.parametrize(("setting", "wait_s"), [({}, 0), ({"Wait": 30 * SECOND}, 30)])
async def test_a_published_port_waits_only_for_an_instance_that_is_on_its_way(setting, wait_s):
    async with two_clients() as (world, client, _):
        proxy = {"Port": 8080, "Publish": True, **setting}
        service = {"Name": "web", "Provider": "nomad", "PortLabel": "80", "AddressMode": "alloc"}
        await client.submit("web", services=[service | {"Proxy": proxy}])
        (alloc,) = await world.until(client.node.allocs)
        table = await world.call(proxies.TABLE, ProxyTableRequest(**client.proof))
        assert table.services[0].wait_s == 30
        options = QueryOptions(min_index=1, wait_ns=20 * SECOND)
        request = ProxyTableRequest(mark=table.mark, options=options, **client.proof)
        await client.node.register(drivers={}, attributes={})
        table, _ = await asyncio.gather(
            world.call(proxies.TABLE, request), client.node.report(alloc, status="lost")
        )
        assert table.services[0].wait_s == wait_s
