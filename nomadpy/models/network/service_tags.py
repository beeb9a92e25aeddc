"""The service tags and metadata that change a job's network behavior, mostly to match that of an imported job's source."""

import re
from collections.abc import Iterable

from nomadpy.models.jobs.job import TaskGroup

CLIENT_ADDRESS_TAG = "nomadpy.client-address"
"""A published port passes the client's address to the instances on the same node."""
IPV4_ONLY_TAG = "nomadpy.ipv4-only"
"""The service's port is closed over IPv6."""
IPV6_ONLY_TAG = "nomadpy.ipv6-only"
"""The service's port is closed over IPv4."""
RESET_TAG = "nomadpy.reset-on-failure"
"""Open connections to an instance are reset when one of its checks starts failing."""
ELECTED_TAG = "nomadpy.health=any"
"""Only the instance that its peers have elected passes the checks."""
FAILOVER_TAG = "nomadpy.reports-failover"
"""An instance fails the checks for a while after it takes over from one that failed, which raises an alert."""
HEADLESS_TAG = "nomadpy.headless"
"""The service's `cluster.local` name resolves to its allocations instead of its virtual address."""
NOT_READY_TAG = "nomadpy.not-ready"
"""That name also includes instances whose checks fail."""
DNSRR_TAG = "nomadpy.dnsrr"
"""The service's short and `virtual.nomad` names resolve to its allocations instead of its virtual address."""
HOSTNAME_TAG = "nomadpy.hostname="
"""Followed by the instance's own label under that name."""
ALIAS_TAG = "nomadpy.alias="
"""Followed by NAME.STACK, where NAME is the instance's own name for the containers of that stack."""
SRV_TAG = "nomadpy.srv."
"""Followed by `_NAME._PROTOCOL=PORT`."""
AWAIT_PORT_TAG = "nomadpy.await-port="
"""Followed by a TCP port. A new instance gets no traffic until the port accepts connections, for up to a minute."""
REQUIRE_PORT_TAG = "nomadpy.require-port="
"""The same without a time limit, so that a deployment fails if the port stays closed."""
PORT_UNUSED = "assuming that it is unused"
"""The end of a check's output after that minute."""
MAX_GATED_PORTS = 10
_GATE = re.compile(r"nomadpy\.(await|require)-port=([1-9][0-9]{0,4})")

CLUSTER_ZONE = "cluster"
"""`cluster.nomad` mirrors `cluster.local` for search domains, whose misses must not be forwarded."""

PUBLIC_PORTS_KEY = "nomadpy_public_ports"
"""Group metadata with the labels of the ports that stay open despite `isolate` or a route's access rules, separated by spaces."""
PRIVATE_PORTS_KEY = "nomadpy_private_ports"
"""Group metadata with the labels of the ports that only the cluster may reach, separated by spaces."""
IPV6_PORTS_KEY = "nomadpy_ipv6_ports"
"""Group metadata with the labels of the mapped ports that are also open over IPv6, separated by spaces."""
PORT_ALIASES_KEY = "nomadpy_port_aliases"
"""Group metadata such as "tcp/80=8080 udp/53=5353", which redirects incoming connections."""
MAX_PORT_ALIASES = 100
_ALIAS = re.compile(r"(tcp|udp)/([0-9]{1,5})=([0-9]{1,5})")


def gated_ports(tags: Iterable[str] | None) -> dict[int, bool]:
    """Return the ports that a service waits for, and whether each is required."""
    matches = list(filter(None, map(_GATE.fullmatch, tags or ())))
    return {int(match[2]): match[1] == "require" for match in matches[:MAX_GATED_PORTS]}


def parse_port_aliases(text: str) -> list[tuple[str, int, int]]:
    """Return the protocol, port and target port of each alias. Raises ValueError."""
    aliases = []
    for word in text.split():
        match = _ALIAS.fullmatch(word)
        if match is None or not all(0 < int(port) < 65536 for port in match.groups()[1:]):
            raise ValueError(f"{PORT_ALIASES_KEY} has {word[:40]!r}; use the form tcp/80=8080")
        aliases.append((match[1], int(match[2]), int(match[3])))
    if len(aliases) > MAX_PORT_ALIASES:
        raise ValueError(f"{PORT_ALIASES_KEY} has more than {MAX_PORT_ALIASES} entries")
    return aliases


def private_dynamic_labels(group: TaskGroup) -> set[str]:
    """Like `private_labels`, without static ports."""
    networks = group.networks or ()
    static = {port.label for network in networks for port in network.reserved_ports or ()}
    return private_labels(group) - static


def private_labels(group: TaskGroup) -> set[str]:
    """Return the labels of a group's ports that it does not declare public."""
    return {
        port.label
        for network in group.networks or ()
        for port in (*(network.reserved_ports or ()), *(network.dynamic_ports or ()))
    } - set((group.meta or {}).get(PUBLIC_PORTS_KEY, "").split())
