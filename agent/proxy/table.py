"""The proxy's configuration table: services, their listeners, and which local callers may reach them. Pure.

The agent sends the full table on every change, and `changes` computes which listeners to open and close. A listener
stays open as long as any service uses its address and port, so updating a service never refuses a connection.
"""

import hashlib
from collections.abc import Collection, Mapping

import msgspec

from nomadpy.agent.dns.settings import INSIDE, PORT, DnsSettings
from nomadpy.agent.proxy.sockets import transparent
from nomadpy.models.network.addresses import is_within
from nomadpy.models.nodes.proxy import ConsulNames, LookupGrant, ProxiedInstance, ProxiedService

LOOPBACK = ("127.0.0.1", "::1")
ANYWHERE = ("0.0.0.0", "::")  # noqa: S104 - only for services that say `publish`

ServiceKey = tuple[str, str]
"""Namespace and name."""
WEB: ServiceKey = ("", "")
"""The placeholder key for the port shared by all services with hostnames."""
NAMES: ServiceKey = ("", "dns")
"""The placeholder key for DNS."""
VIRTUAL: ServiceKey = ("", "virtual")
"""The placeholder key for an allocation's transparent proxy."""
EXPOSED: ServiceKey = ("", "exposed")
"""The placeholder key for the ports of exposed paths."""
HOSTS_SOCKET = "hosts.sock"
"""Where HAProxy passes on the connections for host names, after a PROXY protocol header."""


class Listener(msgspec.Struct, frozen=True, order=True):
    """A listening socket. protocol: tcp | udp | unix, whose address is a path.

    inside: the path of a network namespace, or "" for the node's. made: the namespace's number, because the path
    may be reused.
    """

    protocol: str
    address: str
    port: int
    inside: str = ""
    made: int = 0

    def __str__(self) -> str:
        where = f" in {self.inside}" if self.inside else ""
        return f"{self.protocol} {self.address} port {self.port}{where}"


class Upstream(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A service that an allocation's tasks reach at an address inside their own network."""

    address: str
    port: int
    namespace: str
    service: str


class ExposedPath(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An HTTP path that is forwarded from `port` to `target`, both in an allocation's network."""

    path: str
    port: int
    target: int


class RelayedPort(msgspec.Struct, frozen=True, kw_only=True):
    """A mapped port on an IPv6 address of the node. The kernel cannot translate it to a task's IPv4 address."""

    address: str
    port: int
    alloc_id: str
    target_address: str
    target_port: int

    def service(self, protocol: str) -> ProxiedService:
        """Return the service that stands in for one protocol of the port. No job can be in its namespace."""
        instance = ProxiedInstance(
            id=self.alloc_id, address=self.target_address, port=self.target_port
        )
        return ProxiedService(
            namespace="",
            name=f"{protocol} [{self.address}]:{self.port}",
            protocol=protocol,
            wait_s=0,
            instances=[instance],
        )


class Resident(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An allocation on this node that has its own network.

    identity: the name prefix of its task certificates. inside, made: its network namespace, as in Listener.
    addresses: its addresses in that namespace. ports: internal ports by service name. secrets: its tasks' secrets
    directories, one of which has a certificate. namespace, job, group, tasks: what workload policies are bound to;
    job is the parent of a dispatched or periodic job. gateway: the address that its tasks send DNS queries to.
    transparent: whether it has a transparent proxy. mapped_ports: the internal port behind each host ADDRESS:PORT.
    loopback: the address to try first inside the namespace. service_loopbacks: overrides it, by service name.
    """

    alloc_id: str
    identity: str
    inside: str
    made: int = 0
    addresses: list[str] = []
    ports: dict[str, int] = {}
    secrets: list[str] = []
    upstreams: list[Upstream] = []
    namespace: str = ""
    job: str = ""
    group: str = ""
    tasks: list[str] = []
    gateway: str = ""
    transparent: bool = False
    exposed: list[ExposedPath] = []
    mapped_ports: dict[str, int] = {}
    loopback: str = LOOPBACK[0]
    service_loopbacks: dict[str, str] = {}
    stack: str = ""
    """Set for an imported job, which can query Docker's resolver address for its stack's names."""

    def serving(self, service: str) -> Resident:
        """Return the allocation with the loopback address of one of its services."""
        address = self.service_loopbacks.get(service)
        return msgspec.structs.replace(self, loopback=address) if address else self


class LocalInstance(msgspec.Struct, frozen=True):
    """Where an instance on this node listens, inside its allocation's network namespace."""

    namespace_path: str
    address: str
    port: int


class Table(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The proxy's configuration.

    addresses: where unpublished services listen, reachable only by the node and its tasks. A service's `allow`
    lists identities, as in Resident.identity. identities: job identities by allocation, for instances on other
    nodes. kept: the agent's own ports, reserved so that a service cannot take one while the agent restarts.

    web_port: for services with hostnames. web_certificate: see web.py. peers: the listener for other nodes'
    proxies, or None if unneeded. dns: where to serve DNS, or None. names: all registered services, for DNS.
    consul: the names of the `consul` domain, if this node answers it.

    haproxy_sockets: if HAProxy owns the web port, the directory of the sockets through which it reaches this process. routed: the
    services whose ingress requests wait here while they have no instance.

    lookups: None unless service lookups are restricted. unattributed: the namespaces then open to callers that are
    not residents. partial: the agent is still restoring allocations, so residents may be missing; see `completed`.

    preserving: the instances that see their clients' addresses, by ID. dns_port_addresses: where a service may listen on
    port 53, or None for anywhere.

    gateways: the addresses whose listeners accept packets only from the interfaces with the indexes in `interfaces`.
    subnets: the CIDR blocks behind those interfaces. relayed: the mapped ports that are open over IPv6.
    """

    services: list[ProxiedService] = []
    addresses: tuple[str, ...] = LOOPBACK
    residents: list[Resident] = []
    identities: dict[str, str] = {}
    peers: Listener | None = None
    kept: tuple[int, ...] = ()
    web_port: int = 0
    web_certificate: str = ""
    reject_plain_http: bool = False
    haproxy_sockets: str = ""
    routed: list[ServiceKey] = []
    dns: DnsSettings | None = None
    names: list[ProxiedService] = []
    consul: ConsulNames | None = None
    lookups: list[LookupGrant] | None = None
    unattributed: tuple[str, ...] = ()
    partial: bool = False
    preserving: dict[str, LocalInstance] = {}
    dns_port_addresses: tuple[str, ...] | None = None
    gateways: tuple[str, ...] = ()
    interfaces: tuple[int, ...] = ()
    subnets: tuple[str, ...] = ()
    relayed: list[RelayedPort] = []


def completed(table: Table, previous: Table) -> Table:
    """Fill a partial table from the previous one, so that running tasks keep their upstreams and DNS while the agent restarts."""
    if not table.partial:
        return table
    known = {resident.alloc_id for resident in table.residents}
    missing = [resident for resident in previous.residents if resident.alloc_id not in known]
    names = table if table.dns is not None else previous
    return msgspec.structs.replace(
        table,
        residents=[*table.residents, *missing],
        preserving=previous.preserving | table.preserving,
        relayed=list(dict.fromkeys([*table.relayed, *previous.relayed])),
        dns=names.dns,
        names=names.names,
        consul=names.consul,
    )


def key_of(service: ProxiedService) -> ServiceKey:
    """The key of a service."""
    return service.namespace, service.name


def waiting_socket(key: ServiceKey) -> str:
    """The name of the socket at which HAProxy's requests wait for an instance of a service."""
    return f"{hashlib.sha256('/'.join(key).encode()).hexdigest()[:32]}.sock"


def listeners(table: Table) -> dict[Listener, ServiceKey]:
    """Map each required listener to its service. If two services use the same port, the first wins."""
    owners: dict[Listener, ServiceKey] = {}
    for service in table.services:
        if service.port and not _takes_ingress(table, service):
            for listener in _own_listeners(table, service):
                owners.setdefault(listener, key_of(service))
    with_hostnames = [service for service in table.services if service.host_names]
    for key in table.routed:
        owners[Listener("unix", f"{table.haproxy_sockets}/{waiting_socket(key)}", 0)] = key
    if with_hostnames and table.haproxy_sockets:
        owners[Listener("unix", f"{table.haproxy_sockets}/{HOSTS_SOCKET}", 0)] = WEB
    elif with_hostnames and table.web_port:
        published = any(service.publish for service in with_hostnames)
        for address in ANYWHERE if published else table.addresses:
            owners.setdefault(Listener("tcp", address, table.web_port), WEB)
    for listener, service in relays(table).items():
        owners.setdefault(listener, key_of(service))
    for resident in table.residents:
        for upstream in resident.upstreams:
            listener = Listener(
                "tcp", upstream.address, upstream.port, resident.inside, resident.made
            )
            owners.setdefault(listener, (upstream.namespace, upstream.service))
        netns = (resident.inside, resident.made)
        for path in resident.exposed:
            owners.setdefault(Listener("tcp", ANYWHERE[0], path.port, *netns), EXPOSED)
        if resident.transparent:
            owners[Listener("tcp", LOOPBACK[0], transparent.PORT, *netns)] = VIRTUAL
    return owners


def relays(table: Table) -> dict[Listener, ProxiedService]:
    """Return the listeners of the relayed ports, each with the service that stands in for it."""
    return {
        Listener(protocol, relayed.address, relayed.port): relayed.service(protocol)
        # After an agent restart, the current owner of a port comes before a former one.
        for relayed in reversed(table.relayed)
        for protocol in ("tcp", "udp")
    }


def split(table: Table) -> tuple[dict[Listener, ServiceKey], list[Listener]]:
    """The listeners that the process may open, and those at ports of the agent or of its ingress."""
    desired = listeners(table)
    reserved = [
        listener for listener in desired if not listener.inside and listener.port in table.kept
    ]
    allowed = {listener: key for listener, key in desired.items() if listener not in reserved}
    for service in table.services:
        if _takes_ingress(table, service):
            reserved += _own_listeners(table, service)
    return allowed, reserved


def _own_listeners(table: Table, service: ProxiedService) -> list[Listener]:
    addresses = ANYWHERE if service.publish else table.addresses
    if service.port == PORT and table.dns_port_addresses is not None:
        addresses = tuple(
            at for at in table.dns_port_addresses if service.publish or at in addresses
        )
    if service.is_ipv4_only:
        addresses = tuple(address for address in addresses if ":" not in address)
    if service.is_ipv6_only:
        addresses = tuple(address for address in addresses if ":" in address)
    return [Listener(service.protocol, address, service.port) for address in addresses]


def _takes_ingress(table: Table, service: ProxiedService) -> bool:
    """Whether a service's port would receive the traffic for other services' host names."""
    on_port = service.port > 0 and (service.protocol, service.port) == ("tcp", table.web_port)
    return on_port and (
        bool(table.haproxy_sockets) or any(other.host_names for other in table.services)
    )


def name_listeners(table: Table) -> dict[Listener, ServiceKey]:
    """Return the DNS listeners, except where a service uses the same address and port."""
    addresses = table.dns.listen if table.dns is not None else ()
    desired = [Listener(kind, *address) for address in addresses for kind in ("udp", "tcp")]
    if table.dns is not None:
        desired += [
            Listener(kind, *INSIDE, resident.inside, resident.made)
            for resident in table.residents
            if resident.gateway and (table.dns.consul or resident.stack)
            for kind in ("udp", "tcp")
        ]
    in_use = listeners(table)
    return {listener: NAMES for listener in desired if listener not in in_use}


def changes(
    present: Collection[Listener], wanted: Mapping[Listener, ServiceKey]
) -> tuple[list[Listener], list[Listener]]:
    """Which listeners to close, and then which to open."""
    closed = sorted(listener for listener in present if listener not in wanted)
    opened = sorted(listener for listener in wanted if listener not in present)
    return closed, opened


def service_named(table: Table, name: str, address: str) -> ServiceKey | None:
    """Return the service that serves a hostname at one of the node's addresses."""
    for service in table.services:
        if name in service.host_names:
            is_local = address.removeprefix("::ffff:") in table.addresses
            return key_of(service) if is_local or service.publish else None
    return None


def is_routed_in(table: Table, source: str, destination: str) -> bool:
    """Whether another host connected to a gateway. A wildcard listener has no filter that would prevent it."""
    return destination.removeprefix("::ffff:") in table.gateways and not any(
        is_within(subnet, source) for subnet in table.subnets
    )


def may_connect(service: ProxiedService, identity: str) -> bool:
    """Whether a caller may reach a service. identity: its certificate name or a prefix of it; "" if anonymous."""
    if service.allow is None:
        return True
    return any(identity.startswith(allowed) for allowed in service.allow) if identity else False


def policy_admits(instance: ProxiedInstance, caller: Resident | None) -> bool:
    """Whether network policy lets a caller reach an instance. It does not apply to the host's processes."""
    if not instance.callers or caller is None:
        return True
    names = (f"{caller.namespace}/{caller.job}", f"{caller.namespace}/*", "*")
    return any(name in instance.callers for name in names)


def caller_at(residents: Collection[Resident], listener: Listener, address: str) -> Resident | None:
    """Identify the calling allocation by the listener's network or by the source address."""
    for resident in residents:
        if resident.inside == listener.inside if listener.inside else address in resident.addresses:
            return resident
    return None


def port_here(
    residents: Mapping[str, Resident], service: ProxiedService, instance: ProxiedInstance
) -> tuple[Resident, int] | None:
    """Return the allocation and internal port of a local instance that is reached through its own network."""
    resident = residents.get(instance.alloc_id)
    port = resident.ports.get(service.name, 0) if resident is not None else 0
    return (resident.serving(service.name), port) if resident is not None and port else None
