"""A pool token outlasts a week, admits clients to one pool only, and leaves a record of each use."""

import asyncio
import ssl

import pytest
from msgspec.structs import replace

from nomadpy.fsm import commands
from nomadpy.models.calls import AllocsGetRequest, NodeRegister, SignIdentitiesRequest, Write
from nomadpy.models.calls.runs import WorkerPoll
from nomadpy.models.cluster.joining import Renewal
from nomadpy.models.nodes.node import Node, NodePool
from nomadpy.pki.join_token import decode, encode
from nomadpy.pki.requests import Names, signing_request
from nomadpy.pki.tls import identity_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import allocs, joining, nodes, workers
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, PermissionDeniedError
from nomadpy.state.tables import joining as table
from tests.server.cluster.trust.test_joining import KEY, bootstrap_ca, joined, token
from tests.support.server.alert_world import advance_clocks
from tests.support.server.server_world import job, running

DAY_S = 86_400


async def pool_token(world, **fields):
    await bootstrap_ca(world)
    await world.leader.server.core.propose(commands.NodePoolUpsert(pools=[NodePool(name="spot")]))
    return await token(world, **{"node_pool": "spot", **fields})


def peer_of(pem):
    return identity_of(ssl.PEM_cert_to_DER_cert(pem))


@pytest.mark.slow
async def test_a_pool_token_works_after_a_year_until_it_is_deleted():
    async with running() as world:
        text = await pool_token(world)
        assert decode(encode(text)).node_pool == "spot"
        advance_clocks(world, 365 * DAY_S)
        # The leader repairs expiry times that lie too far ahead once it has led for an hour.
        await asyncio.sleep(4500)
        advance_clocks(world, 30 * DAY_S)
        await joined(world, text, node_name="web-1", node_pool="spot")
        await world.call(joining.DELETE_TOKEN, Write(id=text.id))
        with pytest.raises(PermissionDeniedError, match="unknown join token"):
            await joined(world, text, node_name="web-2", node_pool="spot")
        (use,) = await world.get(joining.JOIN_HISTORY)
        assert (use["TokenID"], use["NodeName"], use["NodePool"]) == (text.id, "web-1", "spot")


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"node_name": "web", "node_pool": "default"}, 'for node pool "spot"'),
        ({"node_name": "web"}, 'for node pool "spot"'),
        ({"role": "server"}, "not for servers"),
    ],
)
async def test_a_pool_token_admits_nothing_else(fields, reason, caplog):
    async with running() as world:
        with pytest.raises(PermissionDeniedError, match=reason):
            await joined(world, await pool_token(world), **fields)
        assert "rejected a join" in caplog.text


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"role": "server"}, "cannot add servers"),
        ({"node_pool": "all"}, "built-in"),
        ({"node_pool": "typo"}, "does not exist"),
        ({"ttl": 3651 * DAY_S * 10**9}, "10 years"),
    ],
)
async def test_an_invalid_pool_token_is_not_created(fields, reason):
    async with running() as world:
        with pytest.raises(InvalidRequestError, match=reason):
            await pool_token(world, **fields)


async def test_a_certificate_is_confined_to_its_pool_on_every_server_and_after_a_renewal():
    async with running(3) as world:
        peer = peer_of((await joined(world, await pool_token(world)))["Certificate"])
        renewal = Renewal(signing_request=signing_request(KEY, Names()))
        dispatch = world.leader.server.dispatcher.dispatch_local
        renewed = await dispatch(joining.RENEW, renewal, CallContext(peer=peer))
        context = CallContext(peer=peer_of(renewed.certificate.decode()))
        node = Node(id=world.entropy.uuid(), secret_id="secret", name="web", datacenter="dc1")
        for process in (world.leader, *world.followers):
            dispatch = process.server.dispatcher.dispatch_local
            with pytest.raises(PermissionDeniedError, match="cannot register in another"):
                await dispatch(nodes.REGISTER, NodeRegister(node=node), context)
            request = NodeRegister(node=replace(node, node_pool="spot"))
            await dispatch(nodes.REGISTER, request, context)
        assert world.state.node(node.id).node_pool == "spot"


async def test_a_node_gets_no_allocation_identity_or_variable_of_another_pool():
    async with running() as world:
        await pool_token(world)
        inside, outside = await world.node("n0"), await world.node("n1", node_pool="spot")
        await world.register(job())
        (alloc,) = await world.until(inside.allocs)
        own = {"node_id": outside.id, "secret_id": outside.node.secret_id}
        reply = await world.call(allocs.GET_MANY, AllocsGetRequest(**own, ids=[alloc.id]))
        assert reply.allocs == []
        for caller in (own, own | {"node_id": inside.id}):
            request = SignIdentitiesRequest(**caller, alloc_id=alloc.id, task="task")
            with pytest.raises((NotFoundError, PermissionDeniedError)):
                await world.call(allocs.SIGN_IDENTITIES, request)
            with pytest.raises((NotFoundError, PermissionDeniedError)):
                await world.call(workers.POLL, WorkerPoll(**caller, alloc_id=alloc.id))


async def test_the_history_keeps_the_latest_uses(monkeypatch):
    monkeypatch.setattr(table, "MAX_HISTORY", 2)
    async with running() as world:
        await bootstrap_ca(world)
        text = await token(world)
        for name in ("a", "b", "c\x1b"):
            await joined(world, text, node_name=name)
        uses = await world.get(joining.JOIN_HISTORY)
        assert [use["NodeName"] for use in uses] == ["b", "c\\u001b"]
