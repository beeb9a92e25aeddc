"""Resolve Consul's DNS names for the callers in one namespace. Pure.

| Name | Records |
|---|---|
| `[TAG.]NAME.service[.DC].consul` | the instances that are not critical |
| `_NAME._TAG[.service][.DC].consul` | the same; the tags `_tcp` and `_udp` match all |
| `NAME.node[.DC].consul` | the node's address |
| `HEX.addr[.DC].consul` | the address itself; targets of SRV |
| `NAME.virtual.consul` | the address that a transparent proxy intercepts |
"""

import contextlib
import functools
import re
from collections.abc import Mapping

from nomadpy.agent.dns.directory import ADDRESS, SERVICE, Entry, Place, address_of
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.nodes.proxy import (
    DEFAULT_DATACENTER,
    ConsulNames,
    ConsulNode,
    ProxiedInstance,
    claim_age,
    shared_since,
)

TOP = "consul"
_NODE, _VIRTUAL = "node", "virtual"
_ZONES = (SERVICE, _NODE, ADDRESS, _VIRTUAL)
_HEX = re.compile(r"[0-9a-f]{8}|[0-9a-f]{32}")
_HOST_NAME = re.compile(r"(?=.{1,253}\Z)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")
_MAX_ALIASES = 8
"""How many host names in this domain one query follows. They can form loops."""
_MAX_PLACES = 2000
"""Bounds the work for many aliases of a large service."""
_NOTHING = Entry([])


class UnknownDatacenterError(LookupError):
    """A name has a datacenter that is not in this region. Consul answers SERVFAIL."""


class ConsulDirectory:
    """The names that one namespace sees, in lowercase."""

    def __init__(self, names: ConsulNames, reader: str | None) -> None:
        """reader: None for callers that may see only the agents."""
        self._datacenters = {node.datacenter.lower() for node in names.nodes if not node.namespace}
        self._resolved = names.resolved
        self._services: dict[str, list[ProxiedInstance]] = {}
        self._nodes: dict[str, ConsulNode] = {}
        # The agents' rows have the namespace "".
        order = ["", *([reader, *_shared_with(names, reader)] if reader else ())]
        rank = {namespace: number for number, namespace in reversed(list(enumerate(order)))}
        for node in sorted(names.nodes, key=lambda row: rank.get(row.namespace, -1)):
            if node.namespace in rank:
                self._nodes.setdefault(node.name.lower(), node)
        shared = []
        for service in names.services:
            if service.namespace in ("", reader):
                self._services.setdefault(service.name, []).extend(service.instances)
            elif reader and service.namespace in rank:
                age = claim_age(service.claimed_at, names.shares[service.namespace], reader)
                shared.append((age, service.namespace, service))
        for _, _, service in sorted(shared, key=lambda entry: entry[:2]):
            self._services.setdefault(service.name, service.instances)

    def find(
        self, labels: tuple[str, ...], api: Place | None, virtual: Mapping[str, str]
    ) -> Entry | None:
        """Return the records at `LABELS.consul`, or None if there is no such name. Raises UnknownDatacenterError.

        api: where the caller reaches Consul's HTTP API, if its node serves it. virtual: see `virtual_addresses`.
        """
        entry = self._find(labels, api, virtual)
        if entry is None:
            return None
        places, aliases = [], dict[str, list[str]]()
        for place in entry.places:
            if _is_ip(place.address):
                places.append(place)
                continue
            name = place.address.lower().removesuffix(".")
            name = name if _HOST_NAME.fullmatch(name) else ""
            addresses = self._addresses(place.address, aliases) or ([""] if name else [])
            places += [place._replace(address=address, host_name=name) for address in addresses]
            if len(places) > _MAX_PLACES:
                break
        return entry._replace(places=places)

    def _addresses(self, host: str, aliases: dict[str, list[str]]) -> list[str]:
        """Return a host's known IP addresses. aliases: those of the names that this query has followed."""
        if _is_ip(address := self._resolved.get(host, host)):
            return [address]
        *labels, top = host.lower().removesuffix(".").split(".")
        if top == TOP and all(labels) and host not in aliases and len(aliases) < _MAX_ALIASES:
            aliases[host] = []
            with contextlib.suppress(UnknownDatacenterError):
                entry = self._find(tuple(labels), None, {}) or _NOTHING
                targets = dict.fromkeys(place.address for place in entry.places)
                addresses = (ip for target in targets for ip in self._addresses(target, aliases))
                aliases[host] = list(dict.fromkeys(addresses))
        return aliases.get(host, [])

    def _find(
        self, labels: tuple[str, ...], api: Place | None, virtual: Mapping[str, str]
    ) -> Entry | None:
        """Like `find`, with the addresses as they were registered."""
        if len(labels) in (2, 3) and labels[0][0] == labels[1][0] == "_" and SERVICE not in labels:
            labels = (*labels[:2], SERVICE, *labels[2:])
        datacenter = ""
        if len(labels) > 1 and labels[-1] not in _ZONES and labels[-2] in _ZONES:
            labels, datacenter = labels[:-1], self._datacenter(labels[-1])
        if len(labels) < 2:
            # Names below these exist, so NXDOMAIN would mislead resolvers that minimize queries.
            parents = (*_ZONES, *self._datacenters, DEFAULT_DATACENTER)
            return _NOTHING if not labels or labels[0] in parents else None
        zone, name = labels[-1], ".".join(labels[:-1])
        endpoints: list[Place] = []
        if zone == SERVICE:
            endpoints = self._service(labels[:-1], datacenter, api)
        elif zone == ADDRESS and _HEX.fullmatch(name):
            endpoints = [Place(address_of(name), 0)]
        elif zone == _VIRTUAL and name in virtual:
            endpoints = [Place(virtual[name], 0)]
        elif zone == _NODE and (node := self._nodes.get(name)):
            matches = node.address and datacenter in ("", node.datacenter.lower())
            endpoints = [Place(node.address, 0)] if matches else []
        return Entry(endpoints, with_ports=zone == SERVICE) if endpoints else None

    def _service(self, labels: tuple[str, ...], datacenter: str, api: Place | None) -> list[Place]:
        name, tag = labels[-1], ".".join(labels[:-1])
        if len(labels) == 2 and labels[0][0] == labels[1][0] == "_":
            name, tag = labels[0][1:], "" if labels[1] in ("_tcp", "_udp") else labels[1][1:]
        if name == TOP and not tag and api is not None:
            # Other nodes serve the API only to their own tasks.
            return [api]
        endpoints = (
            Place(instance.address, instance.port, instance.weight, instance.datacenter)
            for instance in self._services.get(name, ())
            if datacenter in ("", instance.datacenter.lower())
            and (not tag or tag in map(str.lower, instance.tags))
        )
        return list(dict.fromkeys(endpoints))

    def _datacenter(self, label: str) -> str:
        """Return the datacenter to narrow to, or "" for the whole region."""
        if label in self._datacenters:
            return label
        if label == DEFAULT_DATACENTER:
            return ""
        raise UnknownDatacenterError(label)


@functools.lru_cache(maxsize=16384)
def _is_ip(address: str) -> bool:
    return destination_of(address) is not None


def _shared_with(names: ConsulNames, reader: str) -> list[str]:
    return [
        namespace
        for namespace, since in names.shares.items()
        if shared_since(since, reader) is not None
    ]
