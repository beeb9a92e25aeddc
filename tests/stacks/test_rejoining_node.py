"""A deployment just after a reboot waits for the node to report its tunnels."""

from types import SimpleNamespace

import pytest

from nomadpy.models.network.overlay import NOT_JOINED
from nomadpy.stacks.cluster import has_network


@pytest.mark.parametrize(("subnet", "expected"), [("10.160.0.0/24", True), ("", False)])
def test_only_a_node_that_has_a_subnet_is_awaited(subnet, expected):
    responses = (
        {"Config": {"Enabled": True}, "Nodes": [{"Status": "ready", "Subnet": subnet, **report}]}
        for report in ({"Backend": "", "Problem": NOT_JOINED}, {"Backend": "vxlan", "Problem": ""})
    )
    client = SimpleNamespace(get=lambda *_, **__: next(responses))
    assert has_network(client) is expected
