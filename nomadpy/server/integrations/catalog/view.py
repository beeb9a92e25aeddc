"""Build Consul's view of the catalog for the callers in one namespace. Pure.

Client nodes, servers and external nodes are all Consul nodes. An agent that is both a server and a client is one node.
"""

import functools
import hashlib
import ipaddress
from collections.abc import Container, Iterable, Iterator, Sequence
from typing import NamedTuple

from nomadpy.feature_state.catalog import claims, nodes
from nomadpy.feature_state.catalog.schema import CATALOG_NODES
from nomadpy.feature_state.catalog.sharing import visible_namespaces
from nomadpy.models.consul.catalog import (
    ALL_TENANTS,
    AUTO_ADVERTISE,
    CLUSTER_SERVICES,
    CheckState,
    NodeEntry,
    ServiceDetails,
)
from nomadpy.models.jobs.job import find_group
from nomadpy.models.jobs.service import WITHHELD_STATUSES, ServiceRegistration
from nomadpy.models.network.secret_tags import published_tags
from nomadpy.models.nodes.node import Node
from nomadpy.server.integrations.catalog import wire
from nomadpy.state import schema
from nomadpy.state.engine.table import selected
from nomadpy.state.reads import Reads
from nomadpy.state.tables.services import SILENT

_FROM_NOMAD = {"external-source": "nomad"}
_NO_DETAILS = ServiceDetails()


class Server(NamedTuple):
    """A server. They are not in the replicated state. `http` and `rpc` are HOST:PORT."""

    id: str
    name: str
    datacenter: str
    http: str
    rpc: str
    alive: bool
    advertised: bool = True


class Host(NamedTuple):
    """A node, with the node checks that apply to one namespace."""

    node: wire.Node
    checks: list[wire.Check]


class View:
    """The catalog as the namespace `reader` sees it."""

    def __init__(
        self,
        reads: Reads,
        reader: str,
        servers: Sequence[Server],
        *,
        with_meta: bool = True,
        with_secrets: Container[str] = (),
    ) -> None:
        """with_meta: show the metadata of client nodes. with_secrets: the namespaces whose tags are not redacted."""
        self._reads = reads
        self._reader = reader
        self._servers = {server.name.lower(): server for server in servers}
        self._with_meta = with_meta
        self._with_secrets = with_secrets
        self._hosts: dict[tuple[str, str, str], Host | None] = {}

    @functools.cached_property
    def _namespaces(self) -> list[str]:
        return visible_namespaces(self._reads, self._reader)

    def datacenters(self) -> list[str]:
        """Return the datacenters of all agents, sorted."""
        names = {server.datacenter for server in self._servers.values()}
        return sorted(names.union(node.datacenter for node in self._reads.nodes()))

    # -- nodes ------------------------------------------------------------------------------------

    def host(self, name_or_id: str) -> Host | None:
        """Return a node. Agents take precedence over external nodes, so that no namespace can pose as one."""
        by_id = self._reads.node(name_or_id)
        if by_id is not None:
            return self._host(self._reader, by_id.name, by_id.id)
        candidates = (self._host(namespace, name_or_id) for namespace in self._namespaces)
        return next(filter(None, candidates), None)

    def hosts(self) -> Iterator[Host]:
        """Yield all nodes, by name."""
        names = self._agent_names()
        for namespace in self._namespaces:
            keys = self._reads.rows(CATALOG_NODES).members("namespace", namespace)
            names.update(name for _, name in keys)
        return filter(None, map(self.host, sorted(names)))

    def agents(self) -> Iterator[Host]:
        """Yield the nodes that are agents, by name."""
        return filter(None, map(self.host, sorted(self._agent_names())))

    def _agent_names(self) -> set[str]:
        return {*self._servers, *(node.name.lower() for node in self._reads.nodes())}

    def _host(self, namespace: str, name: str, node_id: str = "") -> Host | None:
        key = (namespace, name, node_id)
        if key not in self._hosts:
            self._hosts[key] = self._build_host(namespace, name, node_id)
        return self._hosts[key]

    def _build_host(self, namespace: str, name: str, node_id: str) -> Host | None:
        reads = self._reads
        client = reads.node(node_id) if node_id else nodes.client_node(reads, name)
        server = self._servers.get(name.lower())
        entry = nodes.node_entry(reads, namespace, name)
        if client is not None:
            node, agent_checks = (
                self._client(client),
                [nodes.serf_health(alive=client.status not in SILENT)],
            )
        elif server is not None:
            node, agent_checks = _server(server), [nodes.serf_health(alive=server.alive)]
        elif entry is not None and entry.address:
            node, agent_checks = _external(entry), []
        else:
            return None
        checks = [_check(check, node, None, node.modify_index) for check in agent_checks]
        for node_entry in (nodes.node_entry(reads, ALL_TENANTS, name), entry):
            if node_entry is not None:
                checks += [
                    _check(check, node, None, node_entry.modify_index)
                    for check in node_entry.checks
                ]
        return Host(node, checks)

    def _client(self, node: Node) -> wire.Node:
        address = nodes.node_address(node)
        return wire.Node(
            id=node.id,
            node=node.name,
            address=address,
            datacenter=node.datacenter,
            tagged_addresses=_node_addresses(address),
            meta=(node.meta or {}) if self._with_meta else {},
            create_index=node.create_index,
            modify_index=node.modify_index,
        )

    # -- services ---------------------------------------------------------------------------------

    def instances(self, name: str) -> Iterator[wire.ServiceHealth]:
        """Yield the instances of the service that a name refers to."""
        name = name.lower()
        if name in CLUSTER_SERVICES:
            yield from self._agent_entries(name, self._reads.nodes(), self._servers.values())
        yield from filter(None, map(self.instance, self._registrations(name)))

    def uses_connect(self, name: str) -> bool:
        """Whether an instance of a service may have a `connect` block. An interpolated name could be any."""
        name = name.lower()
        for row in self._registrations(name):
            alloc = self._reads.alloc(row.alloc_id)
            group = find_group(alloc.job, alloc.task_group) if alloc else None
            for service in (group.services if group else None) or ():
                if service.connect and (service.name.lower() == name or "${" in service.name):
                    return True
        return False

    def _registrations(self, name: str) -> Iterable[ServiceRegistration]:
        key = (claims.owner_of(self._reads, self._reader, name), name)
        return selected(self._reads.rows(schema.SERVICES), "lowercase_name", key)

    def all_instances(self) -> Iterator[wire.ServiceHealth]:
        """Yield the instances of every name."""
        yield from self.agent_instances()
        for namespace in self._namespaces:
            yield from self._resolving(self._reads.services(namespace))

    def agent_instances(self) -> Iterator[wire.ServiceHealth]:
        """Yield the instances of the agents' own services."""
        for name in CLUSTER_SERVICES:
            yield from self._agent_entries(name, self._reads.nodes(), self._servers.values())

    def instances_on(self, host: Host) -> Iterator[wire.ServiceHealth]:
        """Yield the instances on one node."""
        reads, name = self._reads, host.node.node
        client, server = reads.node(host.node.id), self._servers.get(name.lower())
        if client is not None and client.name != name:
            # An external node can be registered with any ID.
            client = None
        for service in CLUSTER_SERVICES:
            yield from self._agent_entries(service, filter(None, [client]), filter(None, [server]))
        rows = reads.services_by_node(client.id) if client else []
        for namespace in self._namespaces:
            stored = nodes.external_services(reads, namespace, name)
            rows += filter(None, (reads.service(namespace, service.id) for service in stored))
        yield from self._resolving(row for row in rows if row.namespace in self._namespaces)

    def instance(self, row: ServiceRegistration) -> wire.ServiceHealth | None:
        """Return one registration, or None if its node is gone or it is withheld."""
        if row.status in WITHHELD_STATUSES:
            return None
        stored = self._reads.rows(schema.SERVICE_DETAILS).get((row.namespace, row.id))
        details = nodes.shown_details(self._reads, row)
        meta: dict[str, str] | None
        if stored is not None and stored.node:
            host = self._host(row.namespace, stored.node)
            service_id, meta = stored.service_id, details.meta or None
            address = "" if stored.inherits_address else row.address
        else:
            node = self._reads.node(row.node_id)
            host = self._host(row.namespace, node.name, node.id) if node else None
            service_id, meta, address = row.id, {**details.meta, **_FROM_NOMAD}, row.address
        if host is None:
            return None
        index = max(row.modify_index, stored.modify_index if stored else 0)
        tags = row.tags or []
        if tags and row.namespace not in self._with_secrets:
            tags = published_tags(tags)
        service = wire.Service(
            kind=details.kind,
            id=service_id,
            service=row.service_name,
            tags=tags,
            address=address,
            tagged_addresses=_service_addresses(details, address, row.port),
            meta=meta,
            port=row.port,
            weights=wire.Weights(passing=details.passing_weight, warning=details.warning_weight),
            enable_tag_override=details.enable_tag_override,
            create_index=row.create_index,
            modify_index=index,
        )
        checks = [_check(check, host.node, service, index) for check in details.checks]
        return wire.ServiceHealth(node=host.node, service=service, checks=[*host.checks, *checks])

    def _resolving(self, rows: Iterable[ServiceRegistration]) -> Iterator[wire.ServiceHealth]:
        """Skip registrations whose name refers to another namespace's service."""
        owner = functools.cache(functools.partial(claims.owner_of, self._reads, self._reader))
        for row in rows:
            if owner(row.service_name) == row.namespace and (instance := self.instance(row)):
                yield instance

    def _agent_entries(
        self, name: str, clients: Iterable[Node], servers: Iterable[Server]
    ) -> Iterator[wire.ServiceHealth]:
        if name == "nomad-client":
            for node in clients:
                host = self._host(self._reader, node.name, node.id)
                advertised = (node.attributes or {}).get(AUTO_ADVERTISE) != "false"
                if host is not None and node.status != "down" and advertised:
                    yield _agent(host, name, "client", "http", node.http_addr, alive=True)
            return
        for server in servers:
            host = self._host(self._reader, server.name)
            assert host is not None
            if name == "consul":
                yield _agent(host, name, "", "", server.rpc, alive=server.alive)
            elif server.advertised:
                for tag, address in (("http", server.http), ("rpc", server.rpc)):
                    yield _agent(host, name, "server", tag, address, alive=server.alive)


def _agent(
    host: Host, name: str, role: str, tag: str, host_port: str, *, alive: bool
) -> wire.ServiceHealth:
    """Return an instance as Nomad registers it for an agent's role, or Consul's own for the role ""."""
    node, port = host.node, host_port.rpartition(":")[2]
    address = nodes.host_of(host_port) if role else ""
    digest = hashlib.sha256(f"{node.id} {role} {tag}".encode()).hexdigest()
    number = int(port) if port.isascii() and port.isdigit() else 0
    service = wire.Service(
        id=f"_nomad-{role}-{digest[:32]}" if role else name,
        service=name,
        tags=[tag] if tag else [],
        address=address,
        tagged_addresses=_service_addresses(_NO_DETAILS, address, number),
        meta=_FROM_NOMAD if role else {},
        port=number,
        weights=wire.Weights(passing=1, warning=1),
        enable_tag_override=False,
        create_index=node.create_index,
        modify_index=node.modify_index,
    )
    checks = list(host.checks)
    if role:
        agent_check = CheckState(
            id=f"_nomad-check-{digest[:40]}",
            name=f"Nomad {role.title()} {tag.upper()} Check",
            status="passing" if alive else "critical",
        )
        checks.append(_check(agent_check, node, service, node.modify_index))
    return wire.ServiceHealth(node=node, service=service, checks=checks)


def _server(server: Server) -> wire.Node:
    address = nodes.host_of(server.rpc)
    return wire.Node(
        id=server.id,
        node=server.name,
        address=address,
        datacenter=server.datacenter,
        tagged_addresses=_node_addresses(address),
        meta={},
        create_index=1,
        modify_index=1,
    )


def _external(entry: NodeEntry) -> wire.Node:
    return wire.Node(
        id=entry.id,
        node=entry.name,
        address=entry.address,
        datacenter=entry.datacenter,
        tagged_addresses=entry.tagged_addresses or None,
        meta=entry.meta or None,
        create_index=entry.create_index,
        modify_index=entry.modify_index,
    )


def _check(
    check: CheckState, node: wire.Node, service: wire.Service | None, index: int
) -> wire.Check:
    return wire.Check(
        node=node.node,
        check_id=check.id,
        name=check.name,
        status=check.status,
        notes=check.notes,
        output=check.output,
        service_id=service.id if service else "",
        service_name=service.service if service else "",
        service_tags=service.tags if service else [],
        type=check.type,
        create_index=(service or node).create_index,
        modify_index=index,
    )


@functools.lru_cache(maxsize=4096)
def _families(address: str) -> tuple[str, ...]:
    """The tags under which Consul also lists an IP address."""
    try:
        version = ipaddress.ip_address(address).version
    except ValueError:
        return ()
    return f"lan_ipv{version}", f"wan_ipv{version}"


def _node_addresses(address: str) -> dict[str, str]:
    return dict.fromkeys(sorted(("lan", "wan", *_families(address))), address)


def _service_addresses(
    details: ServiceDetails, address: str, port: int
) -> dict[str, wire.Address] | None:
    addresses = dict.fromkeys(_families(address), wire.Address(address=address, port=port))
    for tag, tagged in details.tagged_addresses.items():
        addresses[tag] = wire.Address(address=tagged.address, port=tagged.port)
    return addresses or None
