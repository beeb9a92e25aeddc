"""Read a container's address and port mappings. Pure."""

from typing import Any

from nomadpy.agent.drivers.base import DriverNetwork
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.docker.policy import DockerTaskConfig

_SHARED = ("host", "none")


def driver_network(
    config: DockerTaskConfig, facts: dict[str, Any], ports: dict[str, int]
) -> DriverNetwork | None:
    """Return the container's network, or None if it has no address of its own. facts: Docker's inspect output.

    The address is advertised on networks other than Docker's bridge, and when an IPv6 address is requested.
    """
    key = "GlobalIPv6Address" if config.advertise_ipv6_address else "IPAddress"
    advertise = config.advertise_ipv6_address or config.network_mode not in (
        "",
        "bridge",
        "default",
    )
    networks = (facts.get("NetworkSettings") or {}).get("Networks") or {}
    for network in networks.values():
        if network.get(key):
            return DriverNetwork(ip=str(network[key]), auto_advertise=advertise, ports=ports)
    return None


def port_map(config: dict[str, Any]) -> dict[str, int]:
    """Map labels to the container ports in a task's config; {} if it is invalid or the host's ports apply."""
    if not config.get("port_map"):
        return {}
    try:
        decoded = decode(config, DockerTaskConfig)
    except ValueError:
        return {}
    shares = decoded.network_mode in _SHARED or decoded.network_mode.startswith("container:")
    return {} if shares else decoded.port_map
