"""List the ports that an agent and its proxy process listen on, so that the servers keep jobs off them."""

from nomadpy.agent.dns.settings import PORT, DnsSettings
from nomadpy.agent.ingress.settings import OFF, ingress_settings
from nomadpy.agent.proxy.table import Table
from nomadpy.config.addresses import split_host_port
from nomadpy.config.integrations.consul import consul_of
from nomadpy.config.model import Config
from nomadpy.config.validation import listen_addresses_for
from nomadpy.models.nodes.host_ports import (
    ANY_ADDRESS,
    BRIDGES,
    CONSUL,
    DNS,
    HTTP,
    INGRESS,
    INGRESS_HTTP,
    PEERS,
    RPC,
    AgentPort,
)


def own_ports(config: Config, proxy: Table, dns: DnsSettings | None) -> list[AgentPort]:
    """Return the ports. `proxy` holds the node's proxy settings, and `dns` is None if cluster DNS
    is disabled.
    """
    ports = [
        # An address template could resolve to any address.
        AgentPort(
            use,
            ANY_ADDRESS if "{{" in address else split_host_port(address)[0],
            getattr(config.ports, use),
        )
        for use in ((HTTP, RPC) if config.server.enabled else (HTTP,))
        for address in listen_addresses_for(config, use)
        if not address.startswith("unix://")
    ]
    if (consul := consul_of(config)).builtin:
        ports.append(AgentPort(CONSUL, ANY_ADDRESS, consul.http_port))
        ports.append(AgentPort(DNS, ANY_ADDRESS, consul.dns_port))
    if proxy.peers is not None:
        ports.append(AgentPort(PEERS, ANY_ADDRESS, proxy.peers.port))
    ports.append(AgentPort(INGRESS, ANY_ADDRESS, proxy.web_port))
    if (ingress := ingress_settings(config.client.options)).program != OFF:
        ports.append(AgentPort(INGRESS_HTTP, ANY_ADDRESS, ingress.http_port))
    if dns is not None:
        ports += [AgentPort(DNS, *address) for address in ((BRIDGES, PORT), *dns.listen)]
    return ports


def consul_ports(config: Config) -> list[tuple[str, int]]:
    """Return the protocols and ports of the built-in Consul API and DNS, if they are enabled."""
    consul = consul_of(config)
    ports = [("tcp", consul.http_port), ("tcp", consul.dns_port), ("udp", consul.dns_port)]
    return [(protocol, port) for protocol, port in ports if consul.builtin and port > 0]
