"""Import a Compose service's networking: hostnames, exposed ports, and published ports."""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from nomadpy.importers.compose.loading.derived import is_job
from nomadpy.importers.compose.project import Project
from nomadpy.importers.compose.swarm.names import full_names, hostname_of
from nomadpy.importers.compose.swarm.templates import is_template
from nomadpy.importers.model import MARK, Container, Endpoint, Group, Workload, slug
from nomadpy.importers.source import Field
from nomadpy.models.network.service_tags import (
    CLIENT_ADDRESS_TAG,
    IPV4_ONLY_TAG,
    IPV6_ONLY_TAG,
    IPV6_PORTS_KEY,
    MAX_GATED_PORTS,
)

MAX_RANGE = 512
"""Each published port is a service, and a job can have 1,000."""
_MAX_CHECKED_PORTS = 100
"""Each port runs its own copy of the health check."""
USUAL_PORTS = {
    "elasticsearch": 9200, "httpd": 80, "mariadb": 3306, "memcached": 11211, "minio": 9000, "mongo": 27017, "mysql": 3306,
    "nats": 4222, "nginx": 80, "postgis": 5432, "postgres": 5432, "rabbitmq": 5672, "redis": 6379, "valkey": 6379,
    "zookeeper": 2181,
}  # fmt: skip
"""Default ports by image name. Compose files rarely list ports that only other services use."""
_WILDCARD_VERSIONS = {"0.0.0.0": 4, "::": 6, "[::]": 6}  # noqa: S104 - compared, not bound
_SHORT = re.compile(r"(?:(?:(.*):)?([\d-]*):)?([\d-]+)(?:/(tcp|udp))?", re.IGNORECASE)
_MENTION = re.compile(r"(?<![\w.-])(?:(https?)://)?([\w.-]++)(?::(\d{2,5})\b)?", re.ASCII)


class _Mapping(NamedTuple):
    inside: int
    outside: int = 0
    udp: bool = False
    address: str = ""
    on_host: bool = False
    is_checked: bool = True
    ip_version: int = 0
    """The version of a wildcard address, or 0 if the entry has none."""


def connect(project: Project, workloads: dict[str, Workload]) -> None:
    """Add ports and endpoints to the workloads, which are keyed by service name."""
    mentioned = {
        mention for workload in workloads.values() for mention in _mentions(workload.groups[0])
    }
    links = [link.partition(":") for s in project.services.values() for link in s["links"].texts()]
    routed = project.in_cluster_network
    containers = (task for workload in workloads.values() for task in workload.groups[0].containers)
    settings = "\n".join(container.settings_text() for container in containers)
    for name, workload in workloads.items():
        service, group = workload.origin, workload.groups[0]
        hosts = _names(project, name, service, group)
        if not (routed or project.inputs.compose_semantics):
            hosts += full_names(project, name, settings)
        hosts += [alias for linked, _, alias in links if linked == name and alias]
        group.own_names = hosts
        entries = [*service["ports"], *service["expose"]]
        mappings = {
            mapping: entry for entry in entries for mapping in _mappings(entry, routed=routed)
        }
        guessed = {port for host, port in mentioned if host in hosts}
        image = image_name(service)
        guessed |= {USUAL_PORTS[image]} if image in USUAL_PORTS else set()
        mappings |= {_Mapping(port): service for port in sorted(guessed)}
        for mapping, entry in mappings.items():
            _add(mapping, entry, workload, hosts)
        if project.inputs.compose_semantics:
            _preserve_client_addresses(service, group)
            _limit_ip_versions(mappings, group)
        if not (project.inputs.compose_semantics and routed):
            for entry in service["ports"]:
                for mapping in _mappings(entry, routed=routed):
                    if not mapping.outside and not mapping.address:
                        group.ports[group.port(mapping.inside)].is_public = True
        may_serve = project.inputs.compose_semantics or workload.type in ("service", "system")
        is_task = is_job(service) or name in project.steps
        if not routed and len(workloads) > 1 and may_serve and not is_task:
            ports = ", ".join(map(str, sorted({mapping.inside for mapping in mappings})))
            service.differs(
                f"other services can reach it only on these ports: {ports}; add any others to `expose`"
                if ports
                else "the service declares no ports; add `expose` if other services connect to it"
            )


def image_name(service: Field) -> str:
    """Return the name of a service's image without its registry, owner and tag, or "" if it has none."""
    return re.split("[:@]", service["image"].text().rpartition("/")[2])[0]


def gate_ports(project: Project, workload: Workload) -> None:
    """Without a health check, keep traffic from a new instance until its declared TCP ports accept connections."""
    service, group = workload.origin, workload.groups[0]
    # The option is set both for a health check and for one that the file disables.
    if "batch" in workload.type or any("healthchecks" in task.options for task in group.containers):
        return
    declared = {endpoint.port for endpoint in group.endpoints if endpoint.is_routed}
    for entry in (*service["ports"], *service["expose"]) if group.network == "bridge" else ():
        mappings = _mappings(entry, routed=project.in_cluster_network)
        # A large range is for ports that open on demand, as in passive FTP.
        if len(mappings) <= MAX_GATED_PORTS:
            declared |= {mapping.inside for mapping in mappings if not mapping.udp}
    for endpoint in group.endpoints:
        if not endpoint.label:
            # A name covers every port. Its fallback keeps the others reachable while no instance is ready.
            endpoint.gated_ports = sorted(declared)[:MAX_GATED_PORTS]
        elif endpoint.port in declared and not endpoint.udp:
            endpoint.gated_ports = [endpoint.port]


def _preserve_client_addresses(service: Field, group: Group) -> None:
    for endpoint in group.endpoints:
        if endpoint.published and not endpoint.local:
            endpoint.tags.append(CLIENT_ADDRESS_TAG)
            service["ports"].differs(
                "an instance sees the client's address only for IPv4 connections to its own node; "
                "other clients appear to come from a private address"
            )


def _limit_ip_versions(mappings: Mapping[_Mapping, Field], group: Group) -> None:
    """Behind NAT, 0.0.0.0 keeps a port off the internet, because the host's IPv6 address is public."""
    entries: dict[tuple[int, bool], dict[int, Field]] = {}
    for mapping, entry in mappings.items():
        if not mapping.address and not mapping.on_host:
            entries.setdefault((mapping.outside, mapping.udp), {})[mapping.ip_version] = entry
    for endpoint in group.endpoints:
        if not endpoint.published or endpoint.local:
            continue
        by_version = entries[endpoint.published, endpoint.udp]
        if by_version.keys() == {4}:
            endpoint.tags.append(IPV4_ONLY_TAG)
        elif by_version.keys() == {6}:
            endpoint.tags.append(IPV6_ONLY_TAG)
    _open_mapped_ports_over_ipv6(mappings, group)


def _open_mapped_ports_over_ipv6(mappings: Mapping[_Mapping, Field], group: Group) -> None:
    mapped = [mapping for mapping in mappings if mapping.on_host and not mapping.address]
    over_ipv4 = {mapping.inside for mapping in mapped if mapping.ip_version != 6}
    over_ipv6 = [mapping for mapping in mapped if mapping.ip_version != 4]
    if over_ipv6 and group.network == "bridge":
        labels = {group.port(mapping.inside) for mapping in over_ipv6}
        group.meta[IPV6_PORTS_KEY] = " ".join(sorted(labels))
    for mapping in over_ipv6:
        if mapping.inside not in over_ipv4:
            mappings[mapping].blocks("a port with `mode: host` is also open over IPv4")


def _names(project: Project, name: str, service: Field, group: Group) -> list[str]:
    routed = project.in_cluster_network
    mode = service["network_mode"]
    if mode.text() in ("host", "none"):
        group.network = mode.text()
    elif mode.text() not in ("bridge", "default"):
        mode.skip("each service has its own network; `nomadpy up` supports service:NAME")
    names = [name, "" if routed else f"tasks.{name}", service["container_name"].text()]
    if group.network == "bridge":
        group.hostname = hostname_of(project, service)
        if not is_template(service["hostname"].text()):
            names.append(service["hostname"].text())
        elif not routed and MARK not in group.hostname:
            names.append(group.hostname)
    for network in service["networks"].entries().values():
        names += network["aliases"].texts()
    return list(dict.fromkeys(filter(None, names)))


def _mentions(group: Group) -> Iterator[tuple[str, int]]:
    """Hosts and ports in the settings of a service: `db:5432`, `http://web`, or DB_HOST with DB_PORT."""
    for container in group.containers:
        yield from _mentions_in(container)


def _mentions_in(container: Container) -> Iterator[tuple[str, int]]:
    texts = [container.settings_text()]
    for name, host in container.env.items():
        if name.endswith("HOST"):
            texts.append(f"{host}:{container.env.get(name.removesuffix('HOST') + 'PORT', '')}")
    for scheme, host, digits in _MENTION.findall("\n".join(texts)):
        port = int(digits) if digits else {"http": 80, "https": 443}.get(scheme, 0)
        if 0 < port < 65536:
            yield host, port


def _mappings(entry: Field, *, routed: bool) -> list[_Mapping]:
    if entry.is_text:
        match = _SHORT.fullmatch(entry.text().strip())
        if match is None:
            raise entry.invalid("[[ADDRESS:]PUBLISHED:]PORT[/udp], such as 8080:80")
        address, published, target, protocol = match.groups("")
        udp, on_host = protocol.lower() == "udp", False
    else:
        entry.ignore("name", "app_protocol")
        address, published = entry["host_ip"].text(), entry["published"].text()
        target = entry["target"].required()
        udp = entry["protocol"].choice({"tcp": False, "udp": True}, False)
        on_host = entry["mode"].choice({"ingress": False, "host": True}, False)
    container_ports = _numbers(target, entry)
    outside = [0] * len(container_ports) if published in ("", "0") else _numbers(published, entry)
    if len(container_ports) not in (1, len(outside)):
        raise entry.error("has port ranges of different lengths")
    if len(container_ports) < len(outside):
        entry.differs("only the first port in the range is published")
    if len(container_ports) > _MAX_CHECKED_PORTS:
        entry.differs("the ports of such a large range get traffic even if a health check fails")
    ip_version = _WILDCARD_VERSIONS.get(address, 0)
    if ip_version:
        address = ""
    if address and not on_host:
        entry.differs(
            "the port is published on each node's loopback interface, for that node and its tasks"
        )
    if udp and not routed:
        entry.differs(
            "other services must use the published UDP port; they cannot reach it by name"
        )
    is_checked = len(container_ports) <= _MAX_CHECKED_PORTS
    return [
        _Mapping(*pair, udp, address, on_host, is_checked, ip_version)
        for pair in zip(container_ports, outside, strict=False)
    ]


def _numbers(text: str, entry: Field) -> list[int]:
    match = re.fullmatch(r"(\d{1,5})(?:-(\d{1,5}))?", text)
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
    if not 0 < first <= last < min(65536, first + MAX_RANGE):
        raise entry.error(
            f"must be a port from 1 to 65535, or a range of at most {MAX_RANGE} ports; for more, replace `ports` with `network_mode: host`"
        )
    return list(range(first, last + 1))


def _add(mapping: _Mapping, entry: Field, workload: Workload, hosts: list[str]) -> None:
    group = workload.groups[0]
    label = group.port(mapping.inside)
    published = 0 if mapping.on_host or group.network == "host" else mapping.outside
    if mapping.on_host:
        group.ports[label].map_from(mapping.outside, entry)
        group.ports[label].bind_to(mapping.address, entry)
    matching = [
        endpoint
        for endpoint in group.endpoints
        if (endpoint.label, endpoint.udp) == (label, mapping.udp)
    ]
    if matching and (
        not published or any(endpoint.published == published for endpoint in matching)
    ):
        return
    # A service has one published port, so a second one needs a second service.
    suffix = [mapping.inside, "udp" if mapping.udp else "", published if matching else ""]
    name = slug(workload.id, *suffix, longest=63) if group.endpoints else workload.id
    group.endpoints.append(
        Endpoint(
            name,
            label,
            mapping.inside,
            [] if matching else hosts,
            mapping.udp,
            published,
            local=bool(mapping.address),
            is_checked=mapping.is_checked,
        )
    )
