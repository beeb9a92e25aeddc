"""Simulated servers with two scripted nodes in the cluster network."""

import contextlib

from msgspec.structs import replace

from nomadpy.agent.policy.view import View
from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls.network_policy import AddressBindRequest, EndpointsRequest
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.jobs.service import ReportedService
from nomadpy.models.network.overlay import BACKEND_ATTRIBUTE, ClusterNetwork, Endpoint
from nomadpy.rpc.methods import network_policy, overlay
from tests.support.server.server_world import job, running

NETWORK = ClusterNetwork(enabled=True, allow_unencrypted=True, isolate_namespaces=True)
PLUGINS = ("bridge", "firewall", "host-local", "loopback", "portmap")
BRIDGE = {"Networks": [{"Mode": "bridge"}]}


class Client:
    """A node in the cluster network that follows its view."""

    def __init__(self, world, node):
        self.world, self.node, self.view = world, node, View()
        self.proof = {"node_id": node.id, "secret_id": node.node.secret_id}

    async def submit(self, name, namespace="default", services=(), **fields):
        on_node = {"LTarget": "${node.unique.id}", "RTarget": self.node.id, "Operand": "="}
        group = {**BRIDGE, "Services": list(services)}
        await self.world.register(
            job(name, group=group, Constraints=[on_node], **fields), namespace=namespace
        )

    async def start(self, name, address, namespace="default", **fields):
        await self.submit(name, namespace, **fields)
        [alloc] = await self.world.until(lambda: self.world.state.allocs_by_job(namespace, name))
        await self.bind(alloc, address)
        await self.node.report(alloc)
        return alloc

    async def bind(self, alloc, address):
        request = AddressBindRequest(alloc_id=alloc.id, address=address, **self.proof)
        await self.world.call(network_policy.BIND, request)

    async def serve(self, alloc, name, **fields):
        row = ReportedService(id=alloc.id, service_name=name, **fields)
        await self.world.leader.server.core.propose(
            commands.ServiceReport(node_id=self.node.id, services={alloc.id: [row]})
        )

    async def fetch(self, *, block=False):
        options = QueryOptions(min_index=int(block), wait_ns=30 * 10**9)
        request = EndpointsRequest(
            since=self.view.index,
            mark=self.view.mark,
            closed_mark=self.view.closed_mark,
            options=options,
            **self.proof,
        )
        changes = await self.world.call(network_policy.ENDPOINTS, request)
        self.view = self.view.updated(changes)
        return changes


@contextlib.asynccontextmanager
async def two_clients(**settings):
    attributes = {f"plugins.cni.version.{name}": "1.1.1" for name in PLUGINS}
    attributes |= {BACKEND_ATTRIBUTE: "vxlan", "nomad.service_discovery": "true"}
    async with running(cluster_network=NETWORK, **settings) as world:
        await world.leader.server.core.propose(
            commands.NamespaceUpsert(namespaces=[Namespace(name="other")])
        )
        clients = []
        for name in ("n0", "n1"):
            node = await world.node(name)
            resources = node.node.node_resources
            networks = [*resources.networks, NetworkResource(mode="bridge")]
            await node.register(
                attributes=node.node.attributes | attributes,
                node_resources=replace(resources, networks=networks),
            )
            client = Client(world, node)
            endpoint = Endpoint(address="192.0.2.1", vxlan=True)
            await world.call(
                overlay.CLAIM, calls.SubnetClaimRequest(endpoint=endpoint, **client.proof)
            )
            clients.append(client)
        yield world, *clients
