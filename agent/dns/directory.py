"""Resolve a DNS name to service instances. Pure.

| Name | Instances |
|---|---|
| `NAME.service.nomad`, `NAME.NAMESPACE.service.nomad` | all healthy ones |
| `_NAME._tcp.service.nomad`, `_NAME._tcp.NAMESPACE.service.nomad` | the same, by SRV only |
| `TAG.NAME[.NAMESPACE].service.nomad` | healthy ones with the tag |
| `INDEX.NAME[.NAMESPACE].service.nomad` | those with that allocation index; failing ones only if none is healthy |
| `NAME[.NAMESPACE].proxy.nomad` | the node's proxy, for services that have a port there |
| `NAME[.NAMESPACE].virtual.nomad` | the service's virtual address or, with DNSRR_TAG, its allocations' addresses |
| `NAME.STACK.NAMESPACE.virtual.nomad` | that of the service `STACK-NAME`, with hyphens for the dots and underscores in NAME |
| `[PREFIX.]NAME[.NAMESPACE].alloc.nomad` | as for `service`, but the allocations' addresses in the cluster network |
| `tasks.NAME.STACK.NAMESPACE.virtual.nomad` | the allocations of that service, as in Swarm |
| `[tasks.]OTHER_NAME.STACK.NAMESPACE.virtual.nomad` | the same for the service `OTHER-NAME`, which Swarm calls OTHER_NAME |
| `ALIAS.STACK.NAMESPACE.virtual.nomad` | the allocations with that ALIAS_TAG |
| `[HOST.]NAME.NAMESPACE.svc.cluster.local` | as in Kubernetes; see models/network/service_tags.py |
| `HEX.addr.nomad` | the address itself; targets of SRV |
"""

import functools
import ipaddress
import re
from collections.abc import Collection, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.agent.proxy.table import ServiceKey
from nomadpy.models.network.policy import VIRTUAL_ZONE
from nomadpy.models.network.service_tags import (
    ALIAS_TAG,
    CLUSTER_ZONE,
    HEADLESS_TAG,
    HOSTNAME_TAG,
    NOT_READY_TAG,
    SRV_TAG,
)
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService

SERVICE, PROXY, ADDRESS, ALLOC = "service", "proxy", "addr", "alloc"
ZONES = (SERVICE, PROXY, ADDRESS, ALLOC, VIRTUAL_ZONE, CLUSTER_ZONE)
"""The zones under `nomad`. All other names are forwarded."""
DEFAULT = "default"
_SRV = re.compile(re.escape(SRV_TAG) + r"(.+)=([0-9]{1,5})")
_MAX_PORTS = 20
_PROTOCOLS = ("_tcp", "_udp")


class Place(NamedTuple):
    """An instance's address. port: 0 if unknown. Only Consul's names have the other fields.

    host_name: the name that it was registered with instead of an address. `address` is "" if that does not resolve.
    """

    address: str
    port: int
    weight: int = 1
    datacenter: str = ""
    host_name: str = ""


class Entry(NamedTuple):
    """The records for a name. ports_only: it has SRV records but no address records.

    with_ports: it has an SRV record for every place, even one without a port, as in Consul.
    """

    places: list[Place]
    ports_only: bool = False
    with_ports: bool = False


_NOTHING = Entry([])


class Directory:
    """All DNS names in one table, in lowercase because DNS is case-insensitive."""

    def __init__(
        self,
        services: Iterable[ProxiedService] = (),
        proxied: Iterable[ProxiedService] = (),
        near: Collection[str] = (),
    ) -> None:
        """services: all services, with hostnames resolved. proxied: those served by the node's proxy.

        near: the proxy's addresses for unpublished services.
        """
        self._services: dict[ServiceKey, list[ProxiedInstance]] = {}
        self._virtual: dict[ServiceKey, list[Place]] = {}
        for service in services:
            key = service.namespace.lower(), service.name.lower()
            if service.is_dnsrr:
                self._virtual[key] = _allocation_addresses(service.instances)
            elif service.virtual_address:
                self._virtual.setdefault(key, []).append(Place(service.virtual_address, 0))
            if service.instances or not service.virtual_address:
                self._services.setdefault(key, []).extend(service.instances)
        self._namespaces = {namespace for namespace, _ in self._services}
        self._proxied = {
            (service.namespace.lower(), service.name.lower()): service
            for service in proxied
            if service.port
        }
        self._unpublished_addresses = near

    @functools.cached_property
    def _addresses(self) -> frozenset[str]:
        """All addresses as DNS labels. Clients rarely query them, because SRV responses include them."""
        known = {
            instance.address for instances in self._services.values() for instance in instances
        }
        known |= {row.alloc_address for instances in self._services.values() for row in instances}
        known |= {
            endpoint.address for endpoints in self._virtual.values() for endpoint in endpoints
        }
        return frozenset(map(hexadecimal, known - {""}))

    @functools.cached_property
    def _allocations(self) -> Directory:
        """The same services, at their allocations' own addresses."""
        return Directory(
            ProxiedService(
                namespace=namespace,
                name=name,
                instances=[
                    replace(instance, address=instance.alloc_address, port=0)
                    for instance in instances
                    if instance.alloc_address
                ],
            )
            for (namespace, name), instances in self._services.items()
        )

    @functools.cached_property
    def _virtual_namespaces(self) -> frozenset[str]:
        return frozenset(namespace for namespace, _ in self._virtual)

    @functools.cached_property
    def _aliases(self) -> dict[tuple[str, str], list[ProxiedInstance]]:
        """The instances with ALIAS_TAG, by namespace and NAME.STACK."""
        aliases: dict[tuple[str, str], list[ProxiedInstance]] = {}
        for (namespace, _), instances in self._services.items():
            for instance in instances:
                for tag in instance.tags:
                    if tag.startswith(ALIAS_TAG):
                        key = namespace, tag.removeprefix(ALIAS_TAG).lower()
                        aliases.setdefault(key, []).append(instance)
        return aliases

    def find(self, zone: str, labels: tuple[str, ...], came_to: str) -> Entry | None:
        """Return the records at `LABELS.ZONE.nomad`, or None if there is no such name. came_to: the queried address."""
        if not labels:
            return _NOTHING
        if zone == ALLOC:
            return self._allocations.find(SERVICE, labels, came_to)
        if zone == VIRTUAL_ZONE:
            return self._find_virtual(labels)
        if zone == CLUSTER_ZONE:
            return self._find_kubernetes(labels)
        if zone == ADDRESS:
            known = len(labels) == 1 and (
                labels[0] in self._addresses or labels[0] == hexadecimal(came_to)
            )
            return Entry([Place(address_of(labels[0]), 0)]) if known else None
        if len(labels) > 1 and labels[0].startswith("_") and labels[1] in _PROTOCOLS:
            endpoints = self._find_service(zone, (labels[0][1:], *labels[2:]), came_to)
            return None if endpoints is None else Entry(endpoints, ports_only=True)
        if labels[0] in _PROTOCOLS and len(labels) < 3:
            # Names below it exist.
            return _NOTHING if len(labels) == 1 or labels[1] in self._namespaces else None
        endpoints = self._find_service(zone, labels, came_to)
        if endpoints is None and zone == SERVICE:
            endpoints = self._find_prefixed(labels)
        if endpoints is None and len(labels) == 1 and labels[0] in self._namespaces:
            return _NOTHING
        return None if endpoints is None else Entry(endpoints)

    def _find_virtual(self, labels: tuple[str, ...]) -> Entry | None:
        if len(labels) > 2:
            *name, stack, namespace = labels
            return self._find_in_stack(".".join(name), stack, namespace)
        key = (labels[1] if len(labels) == 2 else DEFAULT, labels[0])
        if key in self._virtual:
            return Entry(self._virtual[key])
        return _NOTHING if len(labels) == 1 and labels[0] in self._virtual_namespaces else None

    def _find_in_stack(self, name: str, stack: str, namespace: str) -> Entry | None:
        for service in _services_named(name, stack):
            if (namespace, service) in self._virtual:
                return Entry(self._virtual[namespace, service])
        if instances := self._aliases.get((namespace, f"{name}.{stack}")):
            return Entry(_allocation_addresses(instances))
        if name.startswith("tasks."):
            for service in _services_named(name.removeprefix("tasks."), stack):
                if entry := self._allocations.find(SERVICE, (service, namespace), ""):
                    return entry
        return None

    def _find_kubernetes(self, labels: tuple[str, ...]) -> Entry | None:
        if len(labels) < 3 or labels[-1] != "svc":
            return None
        *prefix, name, namespace, _ = labels
        instances = [row for row in self._services.get((namespace, name), ()) if row.alloc_address]
        if len(prefix) == 1:
            # Members of a cluster have to find each other before they are healthy.
            matching = [row for row in instances if HOSTNAME_TAG + prefix[0] in row.tags]
            endpoints = [Place(row.alloc_address, 0) for row in _healthy(matching) or matching]
            return Entry(endpoints) if endpoints else None
        tags = dict.fromkeys(tag for row in instances for tag in row.tags)
        endpoints = self._virtual.get((namespace, name), [])
        if HEADLESS_TAG in tags:
            ready = instances if NOT_READY_TAG in tags else _healthy(instances)
            endpoints = [Place(row.alloc_address, 0) for row in ready]
        ports = [
            int(match[2])
            for match in map(_SRV.fullmatch, tags)
            if match and int(match[2]) < 65536 and (not prefix or match[1] == ".".join(prefix))
        ]
        if ports or prefix:
            endpoints = [
                Place(location.address, port)
                for location in endpoints
                for port in ports[:_MAX_PORTS]
            ]
        return Entry(endpoints, ports_only=bool(prefix)) if endpoints else None

    def _find_service(
        self, zone: str, labels: tuple[str, ...], local_address: str
    ) -> list[Place] | None:
        """Look up NAME or NAME.NAMESPACE."""
        if len(labels) > 2:
            return None
        key = (labels[1] if len(labels) == 2 else DEFAULT, labels[0])
        if zone == PROXY:
            service = self._proxied.get(key)
            if service is None:
                return None
            reached = service.publish or local_address in self._unpublished_addresses
            return [Place(local_address, service.port)] if reached else []
        if len(labels) == 2 and labels[0].isdigit():
            # A number is always an index, even if a service or namespace has that name.
            return None
        instances = self._services.get(key)
        return None if instances is None else _endpoints(_healthy(instances))

    def _find_prefixed(self, labels: tuple[str, ...]) -> list[Place] | None:
        """Look up a TAG or INDEX prefix on NAME or NAME.NAMESPACE. A namespace takes precedence over a service of that name."""
        if len(labels) not in (2, 3):
            return None
        selector, name = labels[:2]
        if len(labels) == 2 and name in self._namespaces and not selector.isdigit():
            return None
        instances = self._services.get((labels[2] if len(labels) == 3 else DEFAULT, name), [])
        if selector.isdigit():
            chosen = [instance for instance in instances if str(instance.index) == selector]
            # Members of a cluster have to find each other before they are healthy.
            chosen = _healthy(chosen) or chosen
        else:
            tagged = [
                instance for instance in instances if selector in map(str.lower, instance.tags)
            ]
            chosen = _healthy(tagged)
            if tagged and not chosen:
                return []
        return _endpoints(chosen) or None


def hexadecimal(address: str) -> str:
    """Encode an address as a DNS label."""
    return ipaddress.ip_address(address).packed.hex()


def address_of(label: str) -> str:
    """Decode a label created by `hexadecimal`."""
    return str(ipaddress.ip_address(bytes.fromhex(label)))


def _services_named(name: str, stack: str) -> list[str]:
    """Return the services that a stack's containers may mean by a name. Swarm's full names are STACK_SERVICE."""
    service = name.replace(".", "-").replace("_", "-")
    in_stack = f"{stack.replace('_', '-')}-{service}"
    return [in_stack, service] if "_" in name.strip("_") else [in_stack]


def _healthy(instances: list[ProxiedInstance]) -> list[ProxiedInstance]:
    return [instance for instance in instances if not instance.failing]


def _allocation_addresses(instances: list[ProxiedInstance]) -> list[Place]:
    """Members of a cluster have to find each other before they are healthy."""
    members = [instance for instance in instances if instance.alloc_address]
    return [Place(instance.alloc_address, 0) for instance in _healthy(members) or members]


def _endpoints(instances: list[ProxiedInstance]) -> list[Place]:
    return list(dict.fromkeys(Place(instance.address, instance.port) for instance in instances))
