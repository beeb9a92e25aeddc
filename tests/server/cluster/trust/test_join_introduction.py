"""Under strict client introduction, a join token admits the node that used it, and no other."""

import msgspec
import pytest

from nomadpy.models.calls import NodeRegister
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import nodes
from nomadpy.runtime.errors import PermissionDeniedError
from tests.server.cluster.trust.test_joining import bootstrap_ca, joined, token
from tests.support.server.server_world import running


async def test_the_introduction_from_a_join_is_bound_to_the_node_name():
    async with running(introduction_enforcement="strict") as world:
        await bootstrap_ca(world)
        await world.until(lambda: world.state.active_root_key(), "a root key")
        admission = await joined(world, await token(world), node_name="worker")
        node = Node(id=world.entropy.uuid(), secret_id="secret", name="worker", datacenter="dc1")

        async def register(node):
            request = NodeRegister(node=node, introduction=admission["Introduction"])
            await world.call(nodes.REGISTER, request)

        with pytest.raises(PermissionDeniedError, match='for the name "worker"'):
            await register(msgspec.structs.replace(node, name="other"))
        await register(node)
        assert world.state.node(node.id).name == "worker"


async def test_a_join_without_a_node_name_gets_no_introduction():
    async with running(introduction_enforcement="strict") as world:
        await bootstrap_ca(world)
        assert not (await joined(world, await token(world))).get("Introduction")
