"""Let imported containers reach each other using their original hostnames and ports.

There is no overlay network. Each hostname gets a loopback address in every allocation's /etc/hosts, and each of its
ports gets a node proxy upstream on that address. This allows two services to both use port 80, regardless of
placement.
"""

from collections.abc import Iterator
from typing import NamedTuple

from nomadpy.importers.model import Group, Workload, reference
from nomadpy.models.allocations.allocation import SLOT_VARIABLE
from nomadpy.models.nodes.proxy import REDIRECTED_PREFIX
from nomadpy.runtime.errors import InvalidRequestError

MAX_ROUTES = 500
_SLOT = reference(SLOT_VARIABLE)


class Route(NamedTuple):
    """A hostname and port, and the service they route to."""

    host: str
    port: int
    namespace: str
    service: str


class Names(NamedTuple):
    """The name resolution that one group needs.

    hosts: entries in Docker's `NAME:ADDRESS` format. upstreams: keyed by address and port.
    """

    hosts: list[str]
    upstreams: dict[tuple[str, int], Route]


def member_service(service: str, index: object) -> str:
    """Return the name of the service that only the instance at `index` registers."""
    return f"{service}-i{index}"


def routes_of(workloads: list[Workload]) -> list[Route]:
    """Return all routes, sorted so that their order in the files does not affect the jobs."""
    routes: set[Route] = set()
    services: set[str] = set()
    for workload in workloads:
        for route in _routes(workload):
            routes.add(route)
            services.add(route.service)
            if len(services) > MAX_ROUTES:
                raise InvalidRequestError(
                    f"more than {MAX_ROUTES} ports are accessed by name; import the files in smaller batches"
                )
    return sorted(routes)


def _routes(workload: Workload) -> Iterator[Route]:
    for group in workload.groups:
        for endpoint in group.endpoints:
            if endpoint.udp:
                continue
            for host in endpoint.hosts:
                yield Route(host, endpoint.port, workload.namespace, endpoint.service)
            for host in endpoint.members:
                for index in range(group.count):
                    service = member_service(endpoint.service, index)
                    name = host.replace("{}", str(index)).replace(_SLOT, str(index + 1))
                    yield Route(name, endpoint.port, workload.namespace, service)


def names_for(group: Group, namespace: str, routes: list[Route]) -> Names:
    """Return the names that a group resolves. An unqualified name resolves only in its own namespace."""
    if group.network != "bridge" or not any(container.image for container in group.containers):
        return Names([], {})
    by_host: dict[str, dict[int, Route]] = {}
    for route in sorted(routes, key=lambda candidate: candidate.namespace != namespace):
        is_visible = route.namespace == namespace or "." in route.host
        if is_visible and route.host not in group.own_names:
            by_host.setdefault(route.host, {}).setdefault(route.port, route)
    result = Names([], {})
    addresses: dict[frozenset[object], str] = {}
    for host, ports in by_host.items():
        high, low = divmod(len(addresses), 250)
        # Names that route to the same services share an address.
        leads_to = frozenset(target._replace(host="") for target in ports.values())
        address = addresses.setdefault(leads_to, f"{REDIRECTED_PREFIX}{high}.{low + 1}")
        result.hosts.append(f"{host}:{address}")
        result.upstreams.update({(address, port): route for port, route in ports.items()})
    if result.hosts or group.own_names:
        own = _own_hosts(group)
        # The first entry for a name wins, and a member must be able to listen on its own hostname.
        members = {host for endpoint in group.endpoints for host in endpoint.members}
        is_member = group.hostname.replace(reference("NOMAD_ALLOC_INDEX"), "{}") in members
        return result._replace(hosts=own + result.hosts if is_member else result.hosts + own)
    return result


def _own_hosts(group: Group) -> list[str]:
    """Docker regenerates /etc/hosts for `extra_hosts`, dropping the allocation's own hostname."""
    label = next(iter(group.ports), "")
    address = reference(f"NOMAD_ALLOC_IP_{label}") if label else "127.0.0.1"
    names = [*group.own_names, group.hostname or reference("NOMAD_SHORT_ALLOC_ID")]
    return [f"{name}:{address}" for name in dict.fromkeys(names)]
