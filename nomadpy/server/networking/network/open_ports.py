"""Explain each port that a host leaves open: whose it is, why it is open, and what protects it."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.jobs.service import Service
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.network.addresses import is_host_local
from nomadpy.models.network.exposure import DYNAMIC, EVERY_ADDRESS, HostPorts, HostSocket, OpenPort
from nomadpy.models.network.ingress import EXACT, Route
from nomadpy.models.network.middleware import REFUSE_ALL
from nomadpy.models.network.service_tags import PRIVATE_PORTS_KEY, PUBLIC_PORTS_KEY
from nomadpy.models.nodes import host_ports
from nomadpy.models.nodes.node import Node
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.pki.keyring import Keyring
from nomadpy.server.networking.ingress.named_middleware import Resolver
from nomadpy.server.networking.ingress.route_table import claimed_routes
from nomadpy.server.networking.network.port_access import PortAccess, TaskPort
from nomadpy.state.reads import Reads
from nomadpy.state.tables.service_blocks import has_own_network, service_blocks

_BYPASS = "It bypasses the access rules of a route"


class OpenPorts:
    """Combines one snapshot with the hosts' reports."""

    def __init__(self, reads: Reads, keyring: Keyring, dialects: Sequence[str]) -> None:
        self._reads = reads
        self.access = PortAccess(reads, keyring, dialects)
        resolver = Resolver(reads, keyring)
        self._routes = [
            resolver.resolve(claimed.route).route
            for claimed in claimed_routes(reads, dialects)
            if claimed.route.prefixes
        ]
        self._proxied = [
            (job, group.name, service)
            for job in reads.proxied_jobs()
            for group in job.task_groups or ()
            for _, service in service_blocks(group)
            if service.proxy and not job.stop
        ]

    def of_host(self, name: str, node: Node | None, report: HostPorts | None) -> Iterator[OpenPort]:
        """Without a report, every port of the node's allocations counts as open."""
        closed = report.closed if report else {}
        for row in self._rows(name, node, report):
            if row.port not in closed:
                yield row
            elif allowed := closed[row.port]:
                yield replace(row, protection=f"only from {', '.join(allowed)}", warning="")

    def _rows(self, name: str, node: Node | None, report: HostPorts | None) -> Iterator[OpenPort]:
        allocs = {
            alloc.id: alloc
            for alloc in (self._reads.allocs_by_node(node.id) if node else ())
            if alloc.client_status not in CLIENT_TERMINAL
        }
        ports = [(alloc, port) for alloc in allocs.values() for port in self.access.ports(alloc)]
        mapped = set()
        for alloc, port in ports:
            is_bridged = has_own_network(find_group(alloc.job, alloc.task_group))
            is_wildcard = is_bridged and (report is None or report.maps_every_address)
            address = EVERY_ADDRESS if is_wildcard else port.address
            if (port.is_mapped or report is None) and not is_host_local(address):
                mapped.add((address, port.port))
                row = OpenPort(node=name, address=address, port=port.port, protocol="tcp+udp")
                yield _task_row(row, alloc, port)
        by_number = {port.port: (alloc, port) for alloc, port in ports}
        uses = {held.port: held.use for held in host_ports.agent_ports(node)} if node else {}
        for sock in report.sockets if report else ():
            if (sock.address, sock.port) in mapped:
                continue  # The container engine's own listener for the mapping.
            row = OpenPort(node=name, address=sock.address, port=sock.port, protocol=sock.protocol)
            if sock.use:
                rows = [replace(row, reason=sock.use, protection=sock.protection)]
            elif sock.is_proxy:
                rows = list(self._proxy_rows(row, uses.get(sock.port, "")))
            elif sock.port in by_number:
                rows = [_task_row(row, *by_number[sock.port])]
            else:
                rows = [self._undeclared_row(row, sock, allocs.get(sock.alloc_id))]
            # Docker forwards its ports past the firewall's input rules.
            is_firewalled = sock.is_firewalled and sock.process != "docker-proxy"
            for explained in rows or [replace(row, reason="service proxy")]:
                parts = (
                    explained.protection,
                    "probably the host firewall" if is_firewalled else "",
                )
                yield replace(explained, protection=", ".join(filter(None, parts)))

    def _proxy_rows(self, row: OpenPort, use: str) -> Iterator[OpenPort]:
        if use == host_ports.PEERS:
            yield replace(row, reason="traffic between service proxies", protection="mutual TLS")
        elif use == host_ports.DNS:
            yield replace(row, reason="DNS")
        for route in self._routes if use in host_ports.ON_DEMAND else ():
            urls = ", ".join(prefix.removesuffix(EXACT) for prefix in route.prefixes)
            yield replace(
                row,
                namespace=route.namespace,
                job=", ".join(route.jobs),
                reason=f"route {urls}",
                protection=_route_protection(route),
            )
        for job, group, service in self._proxied:
            proxy = service.proxy
            assert proxy is not None
            is_named = use == host_ports.INGRESS and proxy.publish and proxy.host_names
            if is_named or (proxy.protocol or "tcp", proxy.port) == (row.protocol, row.port):
                yield self._published_row(row, job, group, service)

    def _published_row(self, row: OpenPort, job: Job, group: str, service: Service) -> OpenPort:
        has_rules = service.port_label in self.access.restricted_ports(job, group)
        return replace(
            row,
            namespace=job.namespace,
            job=job.id,
            reason=f'published service "{service.name}"',
            warning=f"{_BYPASS}. Stop publishing the port." if has_rules else "",
        )

    def _undeclared_row(
        self, row: OpenPort, sock: HostSocket, alloc: Allocation | None
    ) -> OpenPort:
        if alloc is None or alloc.job is None:
            return replace(row, reason=f"host process {sock.process}".strip())
        has_rules = str(row.port) in self.access.restricted_ports(alloc.job, alloc.task_group)
        return replace(
            row,
            namespace=alloc.namespace,
            job=alloc.job_id,
            reason="undeclared port in the host's network",
            warning=f"{_BYPASS}. Use a dynamic port." if has_rules else "",
        )


def _task_row(row: OpenPort, alloc: Allocation, port: TaskPort) -> OpenPort:
    reason = f'{"static port" if port.is_static else DYNAMIC} "{port.label}"'
    meta, warning = (alloc.job.meta if alloc.job else None) or {}, ""
    if port.closed:
        warning = (
            f"It should be closed, because {port.closed.reason}. Check the agent on {row.node}."
        )
    elif port.is_public:
        reason += f" in {PUBLIC_PORTS_KEY}"
    elif port.has_access_rules:
        warning = f'{_BYPASS}. Add meta {{ {PRIVATE_PORTS_KEY} = "{port.label}" }} to the group.'
    elif is_converted(meta) and not port.is_static:
        reason += " of a stack; if it is unpublished, deploy again to close it"
    return replace(row, namespace=alloc.namespace, job=alloc.job_id, reason=reason, warning=warning)


def _route_protection(route: Route) -> str:
    if route.problem or route.is_closed or REFUSE_ALL in route.middleware:
        return "rejects all requests"
    rules = {
        "address allow list": any(block.allow for block in route.middleware),
        "password": any(block.basic_auth for block in route.middleware),
        "login": any(block.forward_auth for block in route.middleware),
    }
    return ", ".join(name for name, applies in rules.items() if applies)
