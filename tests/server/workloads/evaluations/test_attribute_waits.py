"""Work that waits for a unique attribute is placed once a node has it, although the node's class stays the same."""

import pytest

from tests.support.server.server_world import job, running


@pytest.mark.parametrize("kind", ["service", "system"])
@pytest.mark.parametrize(("field", "prefix"), [("attributes", "attr"), ("meta", "meta")])
async def test_a_node_that_joins_the_cluster_network_after_it_is_ready_gets_its_work(
    kind, field, prefix
):
    key = "unique.network.cluster.backend"
    constraint = {"LTarget": f"${{{prefix}.{key}}}", "Operand": "is_set"}
    async with running(1) as world:
        node = await world.node()
        response = await world.register(job(Type=kind, Constraints=[constraint]))
        await world.evaluated(response["EvalID"])
        await world.settled()
        assert not node.wanted()
        await node.register(**{field: {**(getattr(node.node, field) or {}), key: "vxlan"}})
        await world.until(node.wanted, "the placement", seconds=5)
