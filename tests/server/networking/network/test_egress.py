"""A job is warned if its containers may run on a node from which they have no way out."""

import pytest

from nomadpy.models.network.overlay import IPV6_ONLY_ATTRIBUTE
from tests.support.server.network_world import BRIDGE, two_clients
from tests.support.server.server_world import job

KEEPS_OFF = [{"LTarget": f"${{attr.{IPV6_ONLY_ATTRIBUTE}}}", "Operand": "is_not_set"}]


@pytest.mark.parametrize(
    ("fields", "is_warned"),
    [({"group": BRIDGE}, True), ({}, False), ({"group": BRIDGE, "Constraints": KEEPS_OFF}, False)],
)
async def test_the_warning_starts_when_a_node_has_only_ipv6(fields, is_warned):
    async with two_clients() as (world, first, _):
        assert "IPv6" not in (await world.register(job("web", **fields))).get("Warnings", "")
        attributes = first.node.node.attributes | {IPV6_ONLY_ATTRIBUTE: "true"}
        await first.node.register(attributes=attributes)
        warnings = (await world.register(job("other", **fields))).get("Warnings", "")
    assert ("only IPv6" in warnings) == is_warned
