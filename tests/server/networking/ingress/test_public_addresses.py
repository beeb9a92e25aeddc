"""By default, no routed request crosses a public network unencrypted."""

import pytest

from nomadpy.feature_state.network.commands import ClusterNetworkSet
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.runtime.errors import ValidationError
from tests.support.server.server_world import job, running

PUBLIC = "9.9.9.9"


def routed(mode):
    network = {"Mode": mode, "ReservedPorts": [{"Label": "http", "Value": 8080}]}
    service = {"Name": "web", "PortLabel": "http", "Provider": "nomad"}
    service["Ingress"] = {"HostNames": ["web.example.test"]}
    return job(count=0, group={"Networks": [network], "Services": [service]})


async def set_up(world, address, **settings):
    """The nodes are simulated, so nothing is sent to the address."""
    config = ClusterNetwork(enabled=True, **settings)
    await world.leader.server.core.propose(ClusterNetworkSet(config=config, cas=0))
    for name in ("n1", "n2"):
        node = await world.node(name)
        attributes = node.node.attributes | {"unique.network.ip-address": address}
        await node.register(attributes=attributes)


async def test_a_static_host_port_is_rejected_and_bridge_mode_works():
    async with running() as world:
        await set_up(world, PUBLIC)
        with pytest.raises(ValidationError, match='not encrypted; set mode = "bridge"'):
            await world.register(routed("host"))
        assert "not encrypted" not in (await world.register(routed("bridge")))["Warnings"]


@pytest.mark.parametrize(
    ("address", "settings", "warns"),
    [("192.168.0.1", {}, False), (PUBLIC, {"allow_unencrypted": True}, True)],
)
async def test_a_private_network_or_the_operator_can_allow_it(address, settings, warns):
    async with running() as world:
        await set_up(world, address, **settings)
        assert ("not encrypted" in (await world.register(routed("host")))["Warnings"]) == warns


async def test_a_service_that_is_already_deployed_can_still_be_updated():
    async with running() as world:
        await world.register(routed("host"))
        await set_up(world, PUBLIC)
        assert "not encrypted" in (await world.register(routed("host")))["Warnings"]
