"""Host ports that jobs claim and that agents listen on.

A node reports its agent's ports in one attribute, such as `http=0.0.0.0:4646,ingress=0.0.0.0:443,dns=bridge:53`.
"""

import functools
from collections.abc import Iterable
from typing import NamedTuple

from nomadpy.models.jobs.job import Job, proxied_services_of
from nomadpy.models.nodes.node import Node

CLAIMS_FORMAT = 10
"""The log format from which port conflicts are enforced by the state machine, and namespaces have port and host name rules."""
AGENT_PORTS_ATTRIBUTE = "unique.agent.ports"
MAX_PORT = 65535

HTTP, RPC, PEERS, INGRESS, DNS = "http", "rpc", "proxy", "ingress", "dns"
CONSUL = "consul"
INGRESS_HTTP = "ingress-http"
ON_DEMAND = (INGRESS, INGRESS_HTTP)
"""The uses whose ports are reserved only while some job needs them."""
ANY_ADDRESS = "0.0.0.0"  # noqa: S104 - describes a listener, binds nothing
BRIDGES = "bridge"
"""A placeholder for the gateway addresses of the node's bridges."""

_DESCRIPTIONS = {
    HTTP: "the agent's HTTP API",
    RPC: "the agent's RPC listener",
    PEERS: "traffic between service proxies",
    INGRESS: "the ingress for host names",
    INGRESS_HTTP: "plain HTTP to the ingress",
    DNS: "cluster DNS",
    CONSUL: "the built-in Consul API (consul.builtin)",
}


class AgentPort(NamedTuple):
    """A port of the agent or its proxy process. The ingress listens only while some service has host names."""

    use: str
    address: str
    port: int

    @property
    def description(self) -> str:
        """The port's purpose, for error messages."""
        return _DESCRIPTIONS.get(self.use, "the agent")

    def covers(self, address: str) -> bool:
        """Whether it listens on this address of the node."""
        return self.address in (ANY_ADDRESS, "::", address)


DEFAULT_AGENT_PORTS = (
    AgentPort(HTTP, ANY_ADDRESS, 4646),
    AgentPort(PEERS, ANY_ADDRESS, 4649),
    AgentPort(INGRESS, ANY_ADDRESS, 443),
    AgentPort(DNS, BRIDGES, 53),
)


def agent_ports_attribute(ports: Iterable[AgentPort]) -> dict[str, str]:
    """Return the node attribute that reports these ports."""
    return {AGENT_PORTS_ATTRIBUTE: ",".join(f"{p.use}={p.address}:{p.port}" for p in ports)}


def agent_ports(node: Node) -> tuple[AgentPort, ...]:
    """Return the ports that a node reports; none for an older agent."""
    return _parse((node.attributes or {}).get(AGENT_PORTS_ATTRIBUTE, ""))


@functools.lru_cache(maxsize=1024)
def _parse(text: str) -> tuple[AgentPort, ...]:
    ports = []
    for entry in text.split(","):
        use, _, endpoint = entry.partition("=")
        address, _, port = endpoint.rpartition(":")
        if number := _port_number(port):
            ports.append(AgentPort(use, address, number))
    return tuple(ports)


def port_range(text: str) -> range:
    """Return the ports of `443` or `8000-8999`; an empty range for anything else."""
    low, dash, high = text.partition("-")
    first = _port_number(low)
    return range(first, _port_number(high if dash else low) + 1) if first else range(0)


def _port_number(text: str) -> int:
    valid = text.isascii() and text.isdigit() and len(text) <= 5 and int(text) <= MAX_PORT
    return int(text) if valid else 0


def static_ports(job: Job) -> list[int]:
    """Return the distinct static ports of a job's groups and tasks."""
    ports: dict[int, None] = {}
    for group in job.task_groups or ():
        networks = list(group.networks or ())
        for task in group.tasks or ():
            if task.resources:
                networks += task.resources.networks or ()
        for network in networks:
            ports |= {port.value: None for port in network.reserved_ports or ()}
    return list(ports)


def proxy_ports(job: Job) -> list[tuple[str, int]]:
    """Return a job's distinct (protocol, port) proxy listeners. A stopped job has none."""
    proxies = (service.proxy for service in proxied_services_of(job))
    return list(dict.fromkeys((p.protocol or "tcp", p.port) for p in proxies if p and p.port))


def host_names(job: Job) -> list[str]:
    """Return a job's distinct host names in lowercase. A stopped job has none."""
    blocks = (
        block for service in proxied_services_of(job) for block in (service.proxy, service.ingress)
    )
    return list(dict.fromkeys(name.lower() for b in blocks if b for name in b.host_names or ()))


def ingress_uses(job: Job) -> frozenset[str]:
    """Return the ON_DEMAND listeners that a job requires on every node."""
    if any(service.ingress is not None for service in proxied_services_of(job)):
        return frozenset(ON_DEMAND)
    return frozenset([INGRESS] if host_names(job) else [])
