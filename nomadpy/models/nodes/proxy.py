"""The service table that every node's proxy uses.

Servers build it from jobs and registrations, and clients pass it to their proxy process. That process imports this module, so
keep its imports small.
"""

import zlib
from typing import Literal

import msgspec

REDIRECTED_PREFIX = "127.77."
"""Upstreams at these addresses leave their port free for the tasks."""
DEFAULT_WAIT_S = 30.0
"""The default time that a connection waits for an instance."""

DEFAULT_DATACENTER = "dc1"
"""Consul's default. If no agent is in this datacenter, it means the whole region."""

PEER_ATTRIBUTE = "unique.proxy.address"
"""The node attribute with the endpoint at which its proxy accepts connections from other proxies."""

Scope = Literal["", "cluster", "node"]
"""Where an address is valid: everywhere, on the nodes in the cluster network, or only on the instance's own node."""


class _Part(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The base class. Older agents ignore fields that they do not know."""


class ProxiedInstance(_Part, frozen=True, kw_only=True, omit_defaults=True):
    """A service instance. `id` is its registration ID, and `job` is its job ID.

    `via` is the address of its node's proxy, for services that are reachable only through it. DNS also uses `index` (-1 if
    there is none), `tags` and `failing`, which means that a check is failing or pending. Names in the `consul` domain
    use `weight` and `datacenter`. Nodes outside the `scope` of its address use `host_address` and `host_port`, if it has them.
    Other nodes in the cluster network reach `port` at `gateway` instead, if it is set.
    `alloc_address` is the allocation's address in the cluster network, or "".
    If `address` is a host name, it must not resolve into the CIDR block `forbidden_cidr`. Only ingress routes set `canary`.
    `maybe_local` marks an address that the cluster did not assign, and that may point to the proxy's own host.
    The resolved address must not be in `forbidden_hosts`, and must be in one of the CIDR blocks of `egress`, if that is set.
    `callers`, unless empty, has the `allow_from` entries of the allocations that may connect.
    """

    id: str
    address: str
    port: int
    alloc_id: str = ""
    node_id: str = ""
    job: str = ""
    via: str = ""
    index: int = -1
    tags: list[str] = []
    failing: bool = False
    weight: int = 1
    alloc_address: str = ""
    canary: bool = False
    datacenter: str = ""
    scope: Scope = ""
    host_address: str = ""
    host_port: int = 0
    gateway: str = ""
    forbidden_cidr: str = ""
    maybe_local: bool = False
    forbidden_hosts: list[str] = []
    egress: tuple[str, ...] | None = None
    callers: list[str] = []


class ProxiedService(_Part, frozen=True, kw_only=True, omit_defaults=True):
    """A service and its instances, sorted by ID, with the settings of ServiceProxy in models/jobs/service.py.

    If `meshed`, remote instances are reached through their node's proxy over mutual TLS. `claimed_at` is the index at which
    its namespace claimed the name in the `consul` domain. `open_to` has the `allow_from` entries of its instances' jobs.
    `is_dnsrr`, `is_ipv4_only` and `is_ipv6_only` mean that it has DNSRR_TAG, IPV4_ONLY_TAG and IPV6_ONLY_TAG.
    """

    namespace: str
    name: str
    port: int = 0
    protocol: str = "tcp"
    balance: str = "round_robin"
    publish: bool = False
    wait_s: float = DEFAULT_WAIT_S
    allow: list[str] | None = None
    host_names: list[str] = []
    meshed: bool = False
    instances: list[ProxiedInstance] = []
    claimed_at: int = 0
    virtual_address: str = ""
    open_to: list[str] = []
    preserves_client: bool = False
    is_dnsrr: bool = False
    is_ipv4_only: bool = False
    is_ipv6_only: bool = False


class LookupGrant(_Part, frozen=True, kw_only=True, omit_defaults=True):
    """The namespaces that workload policies let tasks read. An empty job, group or task matches any."""

    namespace: str
    job: str = ""
    group: str = ""
    task: str = ""
    readable: list[str] = []


class ConsulNode(_Part, frozen=True, kw_only=True, omit_defaults=True):
    """An agent, or the external node of a namespace."""

    namespace: str = ""
    name: str
    address: str
    datacenter: str = ""


class ConsulNames(_Part, frozen=True, kw_only=True, omit_defaults=True):
    """The names of the `consul` domain.

    services: every claimed name in lowercase, with its healthy instances; agent services use the namespace "". shares: for
    each shared namespace, the index at which it was shared with each reader or with "*". restricted: see ProxyTable.lookups.
    resolved: the IP address of each host name that is used as an address; the node fills it in.
    """

    resolved: dict[str, str] = {}
    services: list[ProxiedService] = []
    nodes: list[ConsulNode] = []
    shares: dict[str, dict[str, int]] = {}
    restricted: bool = False


def reachable_instances(
    instances: list[ProxiedInstance], node_id: str, in_cluster_network: bool
) -> list[ProxiedInstance]:
    """Return the instances that a node can reach, each at an address that is valid there."""
    reachable = []
    for instance in instances:
        if instance.gateway and in_cluster_network and instance.node_id != node_id:
            reachable.append(msgspec.structs.replace(instance, address=instance.gateway))
        elif (
            not instance.scope
            or instance.node_id == node_id
            or (instance.scope == "cluster" and in_cluster_network)
        ):
            reachable.append(instance)
        elif instance.host_address:
            reachable.append(
                msgspec.structs.replace(
                    instance, address=instance.host_address, port=instance.host_port
                )
            )
    return reachable


def reachable(
    services: list[ProxiedService], node_id: str, in_cluster_network: bool
) -> list[ProxiedService]:
    """Apply `reachable_instances` to each service."""
    return [
        msgspec.structs.replace(
            service, instances=reachable_instances(service.instances, node_id, in_cluster_network)
        )
        if any(instance.scope or instance.gateway for instance in service.instances)
        else service
        for service in services
    ]


def shared_since(since: dict[str, int], reader: str) -> int | None:
    """Return the index from which `reader` could see a shared namespace, or None if it cannot."""
    return min((since[name] for name in (reader, "*") if name in since), default=None)


def claim_age(claimed_at: int, since: dict[str, int], reader: str) -> tuple[int, int]:
    """Return the sort key of a claim that `reader` can see. The lowest keeps the name; see feature_state/catalog/claims.py."""
    return max(claimed_at, shared_since(since, reader) or 0), claimed_at


_SERVICES = msgspec.msgpack.Decoder(list[ProxiedService])
_CONSUL_NAMES = msgspec.msgpack.Decoder(ConsulNames)


def pack(services: list[ProxiedService] | ConsulNames) -> bytes:
    """Compress the service names once for all nodes, to a tenth of their size."""
    return zlib.compress(msgspec.msgpack.encode(services), level=1)


def unpack(packed: bytes) -> list[ProxiedService]:
    """The inverse of `pack`."""
    return _SERVICES.decode(zlib.decompress(packed))


def unpack_consul(packed: bytes) -> ConsulNames:
    """Like `unpack`, for the names of the `consul` domain."""
    return _CONSUL_NAMES.decode(zlib.decompress(packed))
