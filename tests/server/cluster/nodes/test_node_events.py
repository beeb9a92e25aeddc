"""Clients add events to their own nodes."""

import pytest
from msgspec.structs import replace

from nomadpy.models.calls import NodeEventReport
from nomadpy.rpc.methods import nodes
from nomadpy.runtime.errors import InvalidRequestError, PermissionDeniedError
from tests.support.server.server_world import running


async def test_an_event_needs_the_nodes_secret_and_a_short_message():
    async with running() as world:
        node = await world.node()
        report = NodeEventReport(
            node_id=node.id, secret_id=node.node.secret_id, subsystem="Driver", message="Removed"
        )
        await world.call(nodes.EMIT_EVENT, report)
        with pytest.raises(PermissionDeniedError):
            await world.call(nodes.EMIT_EVENT, replace(report, secret_id="other", message="Forged"))
        with pytest.raises(InvalidRequestError, match="limited to 1024"):
            await world.call(nodes.EMIT_EVENT, replace(report, message="x" * 1024))
        stored = world.state.node(node.id)
        assert (stored.status, stored.events[-1].message) == ("ready", "Removed")
