"""Find the hostnames and ports that exported tasks use to call services, and report those that the target format
cannot preserve.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

from nomadpy.importers.export.jobs import Unit
from nomadpy.importers.source import Field
from nomadpy.models.nodes.proxy import REDIRECTED_PREFIX


class Address(NamedTuple):
    """`caller` connects to `host` and `port`, which routes to port `inside` on `target`."""

    caller: Unit
    host: str
    port: int
    target: Unit
    inside: int


def carry_addresses(units: list[Unit], keep: Callable[[Address], bool]) -> None:
    """Pass each upstream address to `keep`, and report those that it cannot preserve in the target format."""
    served: dict[tuple[str, str], list[tuple[Unit, int]]] = defaultdict(list)
    for unit in units:
        for service in unit.services:
            if container_port := unit.port(service["PortLabel"]):
                served[unit.namespace, service["Name"].text()].append((unit, container_port))
    for unit in units:
        hosts = _hosts(unit)
        for upstream in _upstreams(unit):
            namespace = upstream["DestinationNamespace"].text() or unit.namespace
            targets = served[namespace, upstream["DestinationName"].text()]
            bound, port = upstream["LocalBindAddress"].text(), upstream["LocalBindPort"].port()
            if not bound.startswith(REDIRECTED_PREFIX) or bound not in hosts:
                upstream.skip(
                    "nothing listens on the upstream's local port after export; connect to the service by name"
                )
                continue
            lost = [
                f"{host}:{port}"
                for host in hosts[bound]
                if not sum(keep(Address(unit, host, port, *target)) for target in targets)
            ]
            if lost:
                reason = "" if targets else " because the service is not exported"
                upstream.differs(f"the exported task cannot reach {', '.join(lost)}{reason}")


def own_names(unit: Unit) -> list[str]:
    """Return the static hostnames that an import mapped to the instance itself."""
    self_names = (
        names for address, names in _hosts(unit).items() if "${NOMAD_ALLOC_IP_" in address
    )
    return [name for names in self_names for name in names if "${" not in name]


def _hosts(unit: Unit) -> dict[str, list[str]]:
    """The names of each address in `extra_hosts`."""
    hosts: dict[str, list[str]] = {}
    for entry in sorted(
        {host for task in unit.tasks for host in task["Config"]["extra_hosts"].texts()}
    ):
        name, _, address = entry.partition(":")
        hosts.setdefault(address, []).append(name)
    return hosts


def _upstreams(unit: Unit) -> Iterator[Field]:
    for service in unit.services:
        upstreams = list(service["Connect"]["SidecarService"]["Proxy"]["Upstreams"])
        if not upstreams:
            service["Connect"].skip("the exported files have no service mesh")
        yield from upstreams
