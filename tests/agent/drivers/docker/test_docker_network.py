"""The container network that the Docker driver reports."""

from typing import Any

import pytest

from nomadpy.agent.drivers.base import DriverNetwork
from nomadpy.agent.drivers.docker.network import driver_network, port_map
from nomadpy.agent.drivers.docker.policy import DockerTaskConfig

FACTS = {
    "NetworkSettings": {
        "Networks": {"any": {"IPAddress": "172.17.0.2", "GlobalIPv6Address": "fd00::2"}}
    }
}
PORTS = {"http": 8080}


@pytest.mark.parametrize(
    ("config", "ip", "advertise"),
    [
        ({}, "172.17.0.2", False),
        ({"network_mode": "bridge"}, "172.17.0.2", False),
        ({"network_mode": "weave"}, "172.17.0.2", True),
        ({"advertise_ipv6_address": True}, "fd00::2", True),
    ],
)
def test_non_bridge_addresses_are_advertised(
    config: dict[str, Any], ip: str, advertise: bool
) -> None:
    network = driver_network(DockerTaskConfig(image="app", **config), FACTS, PORTS)
    assert network == DriverNetwork(ip=ip, auto_advertise=advertise, ports=PORTS)


def test_a_container_in_the_hosts_network_has_no_its_own_address() -> None:
    facts = {"NetworkSettings": {"Networks": {"host": {"IPAddress": ""}}}}
    assert driver_network(DockerTaskConfig(image="app", network_mode="host"), facts, PORTS) is None


@pytest.mark.parametrize(
    ("config", "ports"),
    [
        ({"port_map": [{"http": 8080}]}, {"http": 8080}),
        ({"port_map": {"http": 8080}, "network_mode": "host"}, {}),
        ({"port_map": {"http": "${meta.port}"}}, {}),
        ({"ports": ["http"]}, {}),
    ],
)
def test_port_map_applies_only_if_ports_are_mapped(
    config: dict[str, Any], ports: dict[str, int]
) -> None:
    assert port_map({"image": "app", **config}) == ports
