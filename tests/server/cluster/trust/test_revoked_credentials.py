"""Tokens that a stolen client or server holds stop working."""

import pytest

from nomadpy.agent.servers.peer_reads import PeerReads
from nomadpy.fsm.commands import CertificatesRevoke
from nomadpy.models import calls
from nomadpy.models.cluster.trust import Revocation
from nomadpy.rpc.methods import allocs, keyring, nodes
from nomadpy.runtime.errors import PermissionDeniedError
from tests.support.server.server_world import job, running


async def node_with_tokens(world):
    """Return a node with an allocation, and its secret, its identity and its task's identity."""
    node = await world.node()
    await world.register(job())
    await world.settled()
    proof = {"node_id": node.id, "secret_id": node.node.secret_id}
    request = calls.SignIdentitiesRequest(**proof, alloc_id=node.wanted()[0].id, task="task")
    task = (await world.call(allocs.SIGN_IDENTITIES, request)).identities[0].jwt
    identity = (await world.call(nodes.SIGN_IDENTITY, calls.NodeIdentityRequest(**proof))).jwt
    return node, [node.node.secret_id, identity, task]


def accepted(world, tokens):
    return [world.leader.server.authenticator.look_up(token) is not None for token in tokens]


async def revoke(world, agent_id, kind):
    await world.leader.server.core.propose(
        CertificatesRevoke(revocations=[Revocation(id=agent_id, kind=kind)])
    )


async def test_the_tokens_of_a_revoked_client_and_its_tasks_are_rejected():
    async with running() as world:
        node, tokens = await node_with_tokens(world)
        assert accepted(world, tokens) == [True, True, True]
        await revoke(world, node.id, "client")
        assert accepted(world, tokens) == [False, False, False]


async def test_node_secrets_and_signatures_that_a_stolen_server_knows_are_rejected_after_the_runbook():
    async with running() as world:
        node, tokens = await node_with_tokens(world)
        stolen_key = world.state.active_root_key().key_id
        await revoke(world, "stolen", "server")
        assert accepted(world, tokens) == [False, True, True]
        await world.call(keyring.ROTATE, calls.Write(flags={"full": "true"}))
        await world.call(keyring.DELETE, calls.Write(id=stolen_key))
        assert accepted(world, tokens) == [False, False, False]
        later = await world.node("n1")
        assert accepted(world, [later.node.secret_id]) == [True]

        world.leader.server.authenticator.required = True
        alloc = node.wanted()[0]
        with pytest.raises(PermissionDeniedError):
            await world.read(allocs.GET, alloc.id, token=node.node.secret_id)
        reads = PeerReads(world.leader.server, lambda: (node.id, node.node.secret_id))
        assert not await reads.is_node_gone(node.id)
        assert await reads.alloc("0" * 8 + alloc.id[8:]) is None
        assert (await reads.alloc(alloc.id)).id == alloc.id
