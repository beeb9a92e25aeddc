"""The perimeter: the task ports that a node closes to machines outside the cluster."""

import ipaddress

import msgspec

from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.network.ingress import has_routing_tags
from nomadpy.models.network.service_tags import PRIVATE_PORTS_KEY

DYNAMIC_PORTS_SETTING = "network.dynamic_ports_allow"
TRUSTED_SETTING = "network.trusted_sources"
ALL, NONE = "all", "none"
MAX_NETWORKS = 32

ACCESS_RULES = "a route to it has access rules"
UNPUBLISHED = "it is not published"
BY_DEFAULT = "it is a dynamic port"
BY_SETTING = f"{DYNAMIC_PORTS_SETTING} is set"


class ClosedPort(msgspec.Struct, frozen=True, order=True):
    """A host port, for TCP and UDP. container_port: its target on Docker's or Podman's own bridge, or 0."""

    port: int
    label: str
    reason: str
    container_port: int = 0


class Perimeter(msgspec.Struct, frozen=True, kw_only=True):
    """What one node enforces.

    ports: by allocation, with an entry for each one that has host ports. trusted: the CIDR blocks that reach every port.
    allowed: those that also reach the ports closed BY_SETTING, or None if the node's ordinary dynamic ports are open.
    """

    ports: dict[str, tuple[ClosedPort, ...]] = {}
    trusted: tuple[str, ...] = ()
    allowed: tuple[str, ...] | None = None


def may_have_private_ports(group: TaskGroup) -> bool:
    """Whether the job itself could close one of a group's ports. Only the servers know for certain."""
    return PRIVATE_PORTS_KEY in (group.meta or {}) or any(
        service.ingress.middleware if service.ingress else has_routing_tags(service.tags)
        for holder in (group, *(group.tasks or ()))
        for service in holder.services or ()
    )


def dynamic_labels(group: TaskGroup) -> set[str]:
    """Return the labels of the dynamic ports of a group and its tasks."""
    of_tasks = (task.resources.networks for task in group.tasks or () if task.resources)
    return {
        port.label
        for networks in (group.networks, *of_tasks)
        for network in networks or ()
        for port in network.dynamic_ports or ()
    }


def parse_networks(text: str) -> tuple[str, ...]:
    """Return the canonical CIDR blocks in a comma-separated list, or () for NONE. Raises ValueError."""
    words = [] if text == NONE else text.split(",")
    if len(words) > MAX_NETWORKS or "%" in text:
        raise ValueError("too many networks, or an IPv6 zone")
    return tuple(dict.fromkeys(str(ipaddress.ip_network(word.strip())) for word in words))
