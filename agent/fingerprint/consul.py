"""The `consul.*` node attributes of the built-in catalog, named as Nomad names those of a Consul agent."""

from nomadpy.config.integrations.consul import consul_of
from nomadpy.config.model import Config
from nomadpy.models.consul.catalog import AUTO_ADVERTISE, CONSUL_VERSION


def consul_attributes(config: Config, *, serves_dns: bool) -> dict[str, str]:
    """Return the attributes, or none if the node uses an external Consul.

    `consul.builtin` and `consul.resolve_dns` are extensions, and are present only where those settings are on.
    """
    block = consul_of(config)
    if block.external:
        return {}
    attributes = {
        "consul.connect": "true",
        "consul.datacenter": config.datacenter,
        "consul.ft.namespaces": "false",
        "consul.server": str(config.server.enabled).lower(),
        "consul.sku": "oss",
        "consul.version": CONSUL_VERSION,
        "unique.consul.name": config.name,
    }
    if not block.auto_advertise:
        attributes[AUTO_ADVERTISE] = "false"
    if block.builtin:
        attributes |= {"consul.builtin": "true", "consul.dns.port": str(block.dns_port)}
    if block.resolve_dns and serves_dns:
        attributes["consul.resolve_dns"] = "true"
    return attributes
