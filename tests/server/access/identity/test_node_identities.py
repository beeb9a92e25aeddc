"""Signed node identities and introduction tokens."""

from typing import Any

import msgspec
import pytest

from nomadpy.models.calls import NodeIdentityRequest, NodeIntroduction, NodeRegister
from nomadpy.models.nodes.node import Node
from nomadpy.pki.identity import verify_identity
from nomadpy.pki.keyring import Keyring
from nomadpy.rpc.methods import acl, nodes
from nomadpy.runtime.errors import DefiniteError, PermissionDeniedError
from nomadpy.simulator.cluster import make_node
from tests.server.access.access_control.test_access_control import controlled, ids
from tests.support.server.server_world import World, body, running

SECOND = 1_000_000_000


async def introduction(world: World, **kwargs: Any) -> str:
    return str(body(await world.call(acl.INTRODUCE, NodeIntroduction(**kwargs)))["JWT"])


def other_node(world: World, name: str = "new", **changes: Any) -> Node:
    node = make_node("n9", world.entropy.uuid(), world.entropy.uuid(), world.entropy)
    return msgspec.structs.replace(node, name=name, **changes)


async def join(world: World, node: Node, token: str = "") -> None:
    await world.call(nodes.REGISTER, NodeRegister(node=node, introduction=token))


async def test_node_identity_names_the_node_and_works_as_a_credential() -> None:
    async with controlled() as (world, _):
        node = await world.node()
        request = NodeIdentityRequest(node_id=node.id, secret_id=node.node.secret_id)
        reply = await world.call(nodes.SIGN_IDENTITY, request)
        now_ns = world.leader.server.core.clock.now_ns()
        keys = [Keyring().open(key) for key in world.state.root_keys()]
        claims = verify_identity(reply.jwt, keys, now_ns=now_ns)
        assert claims["sub"] == f"node:global:default:{node.id}:default"
        assert claims["nomad_node_id"] == node.id
        assert "nomad_node_class" not in claims, "as on Nomad, for a node without a class"
        assert abs(reply.expires_ns - now_ns - 86_400 * SECOND) < 10 * SECOND
        assert await world.get(nodes.LIST, token=reply.jwt)
        assert await ids(world, reply.jwt) == []
        assert reply.jwt not in repr(reply)
        invalid = msgspec.structs.replace(request, secret_id="other")
        with pytest.raises(PermissionDeniedError):
            await world.call(nodes.SIGN_IDENTITY, invalid)


@pytest.mark.slow
async def test_enforcement_requires_a_matching_token_from_new_nodes() -> None:
    async with running(3, introduction_enforcement="strict") as world:
        node = other_node(world)
        with pytest.raises(PermissionDeniedError, match="has no introduction token"):
            await join(world, node)
        other = await introduction(world, node_name="other")
        with pytest.raises(PermissionDeniedError, match='for the name "other"'):
            await join(world, node, other)
        with pytest.raises(PermissionDeniedError, match="is invalid"):
            await join(world, node, other[:-4] + "AAAA")
        short = await introduction(world, ttl=SECOND)
        await join(world, node, await introduction(world, node_name="new"))
        # It is known now, and needs no token any more.
        await join(world, node)
        clock = world.leader.server.core.clock
        late = clock.monotonic() + 70
        await world.until(lambda: clock.monotonic() > late, seconds=100)
        with pytest.raises(PermissionDeniedError, match="has expired"):
            await join(world, other_node(world), short)


async def test_token_is_bound_to_a_pool_and_expires() -> None:
    async with running(introduction_enforcement="strict") as world:
        with pytest.raises(DefiniteError, match='node pool "none" does not exist'):
            await introduction(world, node_pool="none")
        with pytest.raises(DefiniteError, match="max_identity_ttl"):
            await introduction(world, ttl=1801 * SECOND)


async def test_nodes_need_no_token_by_default() -> None:
    async with running() as world:
        await join(world, other_node(world))
        assert world.state.node_count() == 1
