"""Record which allocation has each address of the cluster network, with its policy and the services that it serves.

A client binds an address before the allocation's tasks start. Everything else in a row is derived.
"""

from collections.abc import Callable, Iterator
from ipaddress import IPv4Network, collapse_addresses

from msgspec.structs import replace

from nomadpy.feature_state.catalog.schema import NAME_CLAIMS
from nomadpy.feature_state.network import virtual_addresses
from nomadpy.feature_state.network.node_subnets import cluster_network, contains, node_subnet
from nomadpy.feature_state.network.schema import ALLOC_ENDPOINTS, CLUSTER_NETWORK, VIRTUAL_ADDRESSES
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.policy import FALLBACK_TAG, AllocEndpoint, Profile
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.errors import ConflictError, NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.table import select, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads


def endpoint_of(reads: Reads, alloc_id: str) -> AllocEndpoint | None:
    """Return an allocation's endpoint, or None if it is not in the cluster network."""
    return next(iter(select(reads.rows(ALLOC_ENDPOINTS), "alloc", alloc_id)), None)


def is_borrowed(reads: Reads, row: ServiceRegistration) -> bool:
    """Whether a registration names a cluster address that its namespace does not have.

    Policy trusts the nodes' proxies, so they must not connect to such an address on that namespace's behalf.
    """
    config = cluster_network(reads)
    if not config.modify_index:
        return False
    address = str(destination_of(row.address))
    if not contains(config.cidr, address):
        return False
    owner = reads.rows(ALLOC_ENDPOINTS).get(address)
    return owner is None or owner.profile.namespace != row.namespace


def forbidden_cidr(reads: Reads, row: ServiceRegistration) -> str:
    """Return the block that a registration's host name must not resolve into, or "". Only nodes resolve names."""
    config = cluster_network(reads)
    return config.cidr if config.modify_index and destination_of(row.address) is None else ""


def profile_of(job: Job) -> Profile:
    """Return a job's policy in normalized form."""
    policy, egress = job.network_policy, None
    if policy is not None and policy.egress is not None:
        # nftables rejects overlapping intervals.
        egress = tuple(map(str, collapse_addresses(map(IPv4Network, policy.egress.allow or ()))))
    return Profile(
        namespace=job.namespace,
        job=job.parent_id or job.id,
        allow_from=tuple(sorted({*((policy.allow_from if policy else None) or ())})),
        egress=egress,
        isolate=policy is not None and policy.isolate,
    )


def bind(tx: Transaction, node_id: str, alloc_id: str, address: str) -> None:
    """Give an address to an allocation, replacing its previous owner. Raises what `bound` does."""
    row = bound(tx, node_id, alloc_id, address)
    if (before := endpoint_of(tx, alloc_id)) is not None and before.address != address:
        tx.delete(ALLOC_ENDPOINTS, before.address)
    _put(tx, row)


def bound(reads: Reads, node_id: str, alloc_id: str, address: str) -> AllocEndpoint:
    """Return the row that `bind` writes, without its services. Raises NotFoundError or ConflictError."""
    alloc, subnet = reads.alloc(alloc_id), node_subnet(reads, node_id)
    job = alloc and (reads.job(alloc.namespace, alloc.job_id) or alloc.job)
    if not alloc or not job or alloc.node_id != node_id or alloc.client_status in CLIENT_TERMINAL:
        raise NotFoundError(f"allocation {alloc_id[:8]} is not running on this node")
    if subnet is None or not contains(subnet.subnet, address):
        raise ConflictError(f"address {address!r} is not in this node's subnet")
    return AllocEndpoint(
        address=address, alloc_id=alloc_id, node_id=node_id, job_id=job.id, profile=profile_of(job)
    )


def follow(tx: Transaction, _changes: object, _ended: object) -> None:
    """Update endpoints and virtual addresses after the transaction's other changes, including derived ones."""
    if not cluster_network(tx).modify_index:
        return
    affected: dict[str, None] = {}
    for change in tx.changes():
        if handler := _HANDLERS.get(change.table):
            affected.update(dict.fromkeys(handler(tx, change) or ()))
    for alloc_id in affected:
        if row := endpoint_of(tx, alloc_id):
            _put(tx, row)


def _put(tx: Transaction, row: AllocEndpoint) -> None:
    serves, standby = set(), set()
    for service in tx.services_by_alloc(row.alloc_id):
        address = virtual_addresses.assign(tx, service.namespace, service.service_name)
        if address and not service.status:
            serves.add(address)
        elif address and FALLBACK_TAG in (service.tags or ()):
            standby.add(address)
    row = replace(row, serves=tuple(sorted(serves)), standby=tuple(sorted(standby)))
    if row != tx.rows(ALLOC_ENDPOINTS).get(row.address):
        tx.put(ALLOC_ENDPOINTS, row.address, row)


def _alloc_changed(tx: Transaction, change: Change) -> None:
    # A lost allocation may still run without its agent. It keeps its connections until its address is reused.
    status = change.after.client_status if change.after else ""
    finished = not status or (status in CLIENT_TERMINAL and status != "lost")
    if finished and (row := endpoint_of(tx, change.key)):
        tx.delete(ALLOC_ENDPOINTS, row.address)


def _service_changed(_: Transaction, change: Change) -> list[str]:
    return [(change.after or change.before).alloc_id]


def _job_changed(tx: Transaction, change: Change) -> None:
    before, job = change.before, change.after
    # The allocations of a purged job keep its policy until they exit.
    if job is None:
        return
    if before is None or before.network_policy != job.network_policy:
        profile = profile_of(job)
        for row in select(tx.rows(ALLOC_ENDPOINTS), "job", change.key):
            tx.put(ALLOC_ENDPOINTS, row.address, replace(row, profile=profile))
    if (before is None or before.task_groups is not job.task_groups) and cluster_network(
        tx
    ).enabled:
        # So the name resolves before the first instance has started.
        for name in _bridged_services(job):
            if tx.rows(NAME_CLAIMS).get((job.namespace, name)) is not None:
                virtual_addresses.assign(tx, job.namespace, name)


def _claim_changed(tx: Transaction, change: Change) -> None:
    """A name is claimed for as long as a job declares it or it has an instance."""
    if change.after is None:
        virtual_addresses.release(tx, *change.key)


def _settings_changed(tx: Transaction, change: Change) -> list[str]:
    if change.before is None or change.before.service_cidr == change.after.service_cidr:
        return []
    rows = list(values(tx.rows(VIRTUAL_ADDRESSES)))
    for row in rows:
        tx.delete(VIRTUAL_ADDRESSES, row.address)
    for row in rows:
        virtual_addresses.assign(tx, row.namespace, row.name)
    return [endpoint.alloc_id for endpoint in values(tx.rows(ALLOC_ENDPOINTS))]


def _bridged_services(job: Job) -> Iterator[str]:
    for group in job.task_groups or ():
        if any(network.mode == "bridge" for network in group.networks or ()):
            for holder in (group, *(group.tasks or ())):
                yield from (service.name.lower() for service in holder.services or ())


_HANDLERS: dict[str, Callable[[Transaction, Change], list[str] | None]] = {
    schema.ALLOCS.name: _alloc_changed,
    schema.SERVICES.name: _service_changed,
    schema.JOBS.name: _job_changed,
    NAME_CLAIMS.name: _claim_changed,
    CLUSTER_NETWORK.name: _settings_changed,
}
"""Each returns the allocations whose services may have changed."""
