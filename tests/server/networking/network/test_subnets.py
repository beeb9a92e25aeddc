"""Servers assign subnets, never reuse one too early, and send nodes only what changed."""

import asyncio

import pytest
from msgspec.structs import replace

from nomadpy.agent.overlay import plan
from nomadpy.agent.overlay.membership import WIREGUARD, Member
from nomadpy.agent.overlay.peers import PeerTable
from nomadpy.feature_state.network import node_subnets
from nomadpy.feature_state.network.schema import NODE_SUBNETS
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models import calls
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.network.overlay import ClusterNetwork, Endpoint
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import nodes, overlay
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, PermissionDeniedError
from nomadpy.server.networking.network.subnets import changes_since
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.table import Table
from tests.support.server.server_world import running

TWO_SUBNETS = ClusterNetwork(enabled=True, cidr="10.160.0.0/23")
VXLAN_ONLY = Endpoint(address="192.0.2.1", vxlan=True)


def with_key(number):
    return Endpoint(address="192.0.2.1", public_key=f"{number:042}A=")


async def claim(world, node, endpoint=VXLAN_ONLY, **kwargs):
    proof = {"node_id": node.id, "secret_id": node.node.secret_id, **kwargs}
    await world.call(overlay.CLAIM, calls.SubnetClaimRequest(endpoint=endpoint, **proof))
    return node_subnets.node_subnet(world.state, node.id).subnet


async def configure(world, **changes):
    config = replace(node_subnets.cluster_network(world.state), **changes)
    await world.call(overlay.CONFIGURE, calls.ClusterNetworkWrite(config=config))


async def test_a_cluster_has_no_network_until_an_operator_enables_it():
    async with running() as world:
        node = await world.node(attributes={"unique.network.ip-address": "10.0.0.1"})
        assert not (await node.heartbeat()).cluster_network
        with pytest.raises(ConflictError, match="disabled"):
            await claim(world, node)
        with pytest.raises(InvalidRequestError, match="node n0 has address"):
            await configure(world, enabled=True, cidr="10.0.0.0/16")
        await configure(world, enabled=True)
        assert (await node.heartbeat()).cluster_network
        assert await claim(world, node) == "10.160.0.0/24"


async def test_a_purged_nodes_subnet_stays_reserved_until_it_is_released():
    async with running(cluster_network=TWO_SUBNETS) as world:
        first, second, third = [await world.node(f"n{number}") for number in range(3)]
        subnet = await claim(world, first)
        assert await claim(world, second) != subnet
        release = calls.SubnetReleaseWrite(subnets=[subnet])
        with pytest.raises(ConflictError, match="belongs to node n0"):
            await world.call(overlay.RELEASE, release)
        await world.call(nodes.PURGE, calls.Write(id=first.id))
        with pytest.raises(ConflictError, match="all 2 subnets"):
            await claim(world, third, in_use=subnet)
        await first.register()
        assert await claim(world, first) == subnet
        await world.call(nodes.PURGE, calls.Write(id=first.id))
        await world.call(overlay.RELEASE, release)
        assert await claim(world, third) == subnet


async def test_a_node_cannot_use_another_nodes_identity_or_key_or_send_text_to_its_peers():
    async with running(cluster_network=TWO_SUBNETS) as world:
        first, second = await world.node("n0"), await world.node("n1")
        await claim(world, first, with_key(1))
        with pytest.raises(ConflictError, match="same WireGuard key"):
            await claim(world, second, with_key(1))
        with pytest.raises(PermissionDeniedError):
            await claim(world, first, secret_id=second.node.secret_id)
        for endpoint in (
            Endpoint(address="192.0.2.1\nlink list"),
            Endpoint(address="fe80::1%eth0 remove"),
            Endpoint(address="2001:db8::1", vxlan=True),
            Endpoint(address="192.0.2.1", public_key="key remove"),
        ):
            with pytest.raises(InvalidRequestError):
                await claim(world, second, endpoint)


async def test_a_key_rotation_waits_for_a_peer_that_is_down():
    async with running(cluster_network=TWO_SUBNETS) as world:
        first, second = await world.node("n0"), await world.node("n1")
        await claim(world, first, with_key(1))
        await claim(world, second, with_key(2))
        known = world.state.index
        await second.heartbeat("down")
        with pytest.raises(ConflictError, match="n1 is down"):
            await claim(world, first, with_key(3), can_wait=True)
        await second.heartbeat()
        await claim(world, first, with_key(3), can_wait=True)
        request = calls.NetworkChangesRequest(
            node_id=second.id,
            secret_id=second.node.secret_id,
            options=QueryOptions(min_index=known),
        )
        update = await world.call(overlay.CHANGES, request)
        assert [row.endpoint for row in update.subnets] == [with_key(3)]


async def test_a_node_that_saw_another_history_is_answered_immediately():
    async with running(cluster_network=TWO_SUBNETS) as world:
        node = await world.node()
        request = calls.NetworkChangesRequest(
            node_id=node.id,
            secret_id=node.node.secret_id,
            restored=7,
            options=QueryOptions(min_index=10**6),
        )
        async with asyncio.timeout(1):
            assert (await world.call(overlay.CHANGES, request)).restored == 0


def cluster_of(count, store=None, start=0):
    store = store or StateStore(SCHEMA)
    with store.transaction(store.snapshot().index + 1, 0, "test") as tx:
        if not start:
            node_subnets.configure(tx, ClusterNetwork(enabled=True), 0)
        for number in range(start, start + count):
            tx.put(schema.NODES, f"n{number}", Node(id=f"n{number}", name=f"n{number}"))
            node_subnets.claim(tx, f"n{number}", with_key(number), "")
    return store


def test_a_restore_keeps_the_subnets_of_nodes_that_joined_after_the_snapshot():
    store = cluster_of(2)
    saved = store.snapshot()
    current = cluster_of(1, store, start=2).snapshot()
    restored = node_subnets.restored_tables(current, saved)[NODE_SUBNETS.name]
    assert restored.get("10.160.2.0/24").node_id == "n2"


def work_for_one_join(count, monkeypatch):
    """The rows that a server reads and sends for one node, and the commands that the node runs."""
    store, table = cluster_of(count), PeerTable()
    table.apply(changes_since(store.snapshot(), 0))
    assert len(table.subnets) == count
    snapshot = cluster_of(1, store, start=count).snapshot()
    reads, get = [], Table.get
    with monkeypatch.context() as patch:
        patch.setattr(Table, "get", lambda self, key: reads.append(key) or get(self, key))
        update = changes_since(snapshot, table.index)
    member = Member(config=table.config, subnet="10.160.0.0/24", tunnels=(WIREGUARD,), mtu=1420)
    batch = plan.batch_for(member, table.apply(update), keepalive=False)
    return len(reads), len(update.subnets), len(batch.ip + batch.bridge + batch.nft + batch.wg)


def test_per_node_join_cost_is_the_same_for_5_and_5000_nodes(monkeypatch):
    assert work_for_one_join(5000, monkeypatch) == work_for_one_join(5, monkeypatch) == (2, 1, 2)
