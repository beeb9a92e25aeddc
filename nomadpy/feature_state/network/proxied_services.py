"""The services that the proxies serve, and the instances that they may connect to."""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from nomadpy.feature_state.network.alloc_endpoints import endpoint_of, forbidden_cidr, is_borrowed
from nomadpy.feature_state.network.instance_addresses import for_proxy, may_be_local
from nomadpy.jobspec.connect_variables import connect_services
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.jobs.job import Job, find_group, proxied_services_of
from nomadpy.models.jobs.service import (
    UNVERIFIED,
    WITHHELD,
    Service,
    ServiceProxy,
    ServiceRegistration,
)
from nomadpy.models.network.policy import FALLBACK_TAG
from nomadpy.models.network.service_tags import CLIENT_ADDRESS_TAG, IPV4_ONLY_TAG, IPV6_ONLY_TAG
from nomadpy.models.nodes.host_ports import DEFAULT_AGENT_PORTS, ON_DEMAND, agent_ports
from nomadpy.models.nodes.proxy import (
    DEFAULT_WAIT_S,
    PEER_ATTRIBUTE,
    ProxiedInstance,
    ProxiedService,
)
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.state.claim_index import LISTENER, PROXY_PORT, ClaimKey
from nomadpy.state.reads import Reads
from nomadpy.state.schema import JOBS
from nomadpy.state.tables.service_blocks import (
    has_own_network,
    is_declared_by,
    origins_of,
    service_blocks,
    undeclared_host_port,
)

TableEntry = tuple[str, str, Service | None]
"""A service's namespace, name and block. One that is only an upstream has no block."""


def table_of(reads: Reads) -> list[ProxiedService]:
    """Every proxied service with its healthy instances, by namespace and name."""
    return [table_row(reads, entry) for entry in table_entries(reads).values()]


def table_entries(reads: Reads) -> dict[tuple[str, str], TableEntry]:
    """The services of `table_of`, in its order."""
    jobs = reads.proxied_jobs()
    blocks: dict[tuple[str, str], Service | None] = {}
    for namespace, service in (*declared_services(jobs), *_registered_names(reads)):
        blocks.setdefault((namespace, service.name), service)
    for key in upstreams_of(jobs):
        blocks.setdefault(key, None)
    return {key: (*key, blocks[key]) for key in sorted(blocks)}


def table_row(reads: Reads, entry: TableEntry) -> ProxiedService:
    """One service with its healthy instances."""
    namespace, name, block = entry
    if block is not None:
        return _proxied(reads, namespace, block)
    instances = _instances(reads, namespace, name, meshed=False)
    return ProxiedService(namespace=namespace, name=name, instances=instances)


def declared_services(jobs: list[Job]) -> list[tuple[str, Service]]:
    """Return the proxied services with their namespaces.

    Resolved names come last: `problems` does not see them, so they must not displace a block with an `allow` list.
    """
    as_written = [(job.namespace, service) for job in jobs for service in proxied_services_of(job)]
    resolved = [(job.namespace, service) for job in jobs for _, service in connect_services(job)]
    return as_written + resolved


def named_by_nodes(jobs: list[Job]) -> Iterator[tuple[Job, Service]]:
    """Yield the Connect services whose names have variables that only a client can resolve."""
    for job in jobs:
        for _, service in connect_services(job):
            if service.sidecar is not None and "${" in service.name:
                yield job, service


def _registered_names(reads: Reads) -> Iterator[tuple[str, Service]]:
    """Yield those services under the names that their instances have registered."""
    for job, service in named_by_nodes(reads.proxied_jobs()):
        for row in reads.services_by_job(job.namespace, job.id):
            resolved = replace(service, name=row.service_name)
            if row.alloc_id and _serves(reads, row, resolved):
                yield job.namespace, resolved


def direct_instances(
    reads: Reads, namespace: str, name: str, *, withheld: bool = False
) -> list[ProxiedInstance]:
    """The healthy instances of a service that is reached without the mesh. withheld: also include the withheld ones."""
    return _instances(reads, namespace, name, meshed=False, withheld=withheld)


def upstreams_of(jobs: Iterable[Job]) -> list[tuple[str, str]]:
    """Namespace and name of the services that tasks reach by `connect`."""
    return [
        (upstream.destination_namespace or job.namespace, upstream.destination_name)
        for job in jobs
        if not job.stop
        for _, service in connect_services(job)
        for upstream in service.upstreams
    ]


def _proxied(reads: Reads, namespace: str, service: Service) -> ProxiedService:
    proxy = service.proxy or ServiceProxy()
    return ProxiedService(
        namespace=namespace,
        name=service.name,
        port=proxy.port,
        protocol=proxy.protocol or "tcp",
        balance=proxy.balance or "round_robin",
        publish=proxy.publish,
        wait_s=DEFAULT_WAIT_S if proxy.wait is None else proxy.wait / 1e9,
        allow=proxy.allow,
        host_names=[name.lower() for name in proxy.host_names or ()],
        instances=_instances(reads, namespace, service.name, meshed=service.meshed, block=service),
        meshed=service.meshed,
        preserves_client=proxy.publish and CLIENT_ADDRESS_TAG in (service.tags or ()),
        is_ipv4_only=IPV4_ONLY_TAG in (service.tags or ()),
        is_ipv6_only=IPV6_ONLY_TAG in (service.tags or ()),
    )


def _serves(reads: Reads, row: ServiceRegistration, block: Service) -> bool:
    """Whether a registration comes from a block that is exposed the way `block` is. An external service has no block."""
    alloc = reads.alloc(row.alloc_id) if row.alloc_id else None
    if alloc is None:
        return block.ingress is None or block.proxy is not None
    # A block that was just added also covers the instances that have not been updated yet.
    for job in (alloc.job, reads.job(alloc.namespace, alloc.job_id)):
        keys = [
            key
            for key, other in service_blocks(find_group(job, alloc.task_group))
            if (other.name == block.name or "${" in other.name) and _is_exposed_like(other, block)
        ]
        if is_declared_by(alloc, row.id, block.name, keys):
            return True
    return False


def _is_exposed_like(other: Service, block: Service) -> bool:
    if block.proxy is not None:
        return other.proxy is not None
    if block.sidecar is not None:
        return other.sidecar is not None
    return block.ingress is None or other.ingress is not None


def _instances(
    reads: Reads,
    namespace: str,
    name: str,
    *,
    meshed: bool,
    block: Service | None = None,
    withheld: bool = False,
) -> list[ProxiedInstance]:
    instances = []
    rows = [
        reachable
        for row in reads.services_by_name(namespace, name)
        if (block is None or _serves(reads, row, block))
        and (reachable := at_own_port(reads, row, meshed=meshed))
    ]
    none_healthy = all(row.status for row in rows)
    for row in rows:
        # A nonempty status means that checks are failing or have not run yet.
        failing = row.status and not (none_healthy and FALLBACK_TAG in (row.tags or ()))
        if row.status == WITHHELD:
            failing = not (none_healthy or withheld)
        elif row.status == UNVERIFIED:
            # If a new port has renamed the service, a route still has the old instances, but a proxy does not.
            failing = not (withheld or (none_healthy and block is not None))
        has_port = row.port or (block is not None and block.local_port)
        # An external service has no proxy in front of it, so it cannot be part of the mesh.
        if failing or not has_port or (meshed and not row.alloc_id) or is_borrowed(reads, row):
            continue
        node = reads.node(row.node_id) if meshed else None
        instance = ProxiedInstance(
            id=row.id,
            address=row.address,
            port=row.port,
            alloc_id=row.alloc_id,
            node_id=row.node_id,
            job=row.job_id,
            via=(node.attributes or {}).get(PEER_ATTRIBUTE, "") if node is not None else "",
            forbidden_cidr=forbidden_cidr(reads, row),
            maybe_local=may_be_local(reads, row),
        )
        # Only the proxy on its own node connects to a meshed instance.
        instances.append(instance if meshed else for_proxy(reads, row, instance))
    return instances


def at_own_port(
    reads: Reads, row: ServiceRegistration, *, meshed: bool
) -> ServiceRegistration | None:
    """Return the registration as a proxy must use it, or None if it would lead to another workload or the agent."""
    alloc = undeclared_host_port(reads, row)
    if alloc is None:
        return row
    origins = origins_of(alloc, row.id, row.service_name)
    if origins and all(block.address for _, block in origins):
        # The job describes something other than its tasks. Routes cannot use such a block.
        return row
    if not has_own_network(find_group(alloc.job, alloc.task_group)):
        return None if _is_taken(reads, row) else row
    if meshed:
        # The node's proxy connects from inside the allocation's network.
        return row
    network = endpoint_of(reads, alloc.id) or alloc.network_status
    return replace(row, address=network.address) if network and network.address else None


def _is_taken(reads: Reads, row: ServiceRegistration) -> bool:
    node = reads.node(row.node_id)
    claims: list[ClaimKey] = [(PROXY_PORT, row.port)]
    for held in (agent_ports(node) if node else ()) or DEFAULT_AGENT_PORTS:
        if held.port == row.port and held.covers(row.address):
            if held.use not in ON_DEMAND:
                return True
            claims.append((LISTENER, held.use))
    return any(any(reads.rows(JOBS).members("claims", claim)) for claim in claims) or any(
        port == row.port
        for other in reads.allocs_by_node(row.node_id)
        if other.id != row.alloc_id and other.client_status not in CLIENT_TERMINAL
        for _, port, *_ in ports_of(other)
    )
