"""All registered services and their instances, for the clients' DNS servers."""

from collections.abc import Iterable
from typing import NamedTuple

from nomadpy.feature_state.catalog.schema import NAME_CLAIMS
from nomadpy.feature_state.network.alloc_endpoints import endpoint_of
from nomadpy.feature_state.network.instance_addresses import for_dns
from nomadpy.feature_state.network.schema import VIRTUAL_ADDRESSES
from nomadpy.models.allocations.allocation import alloc_index
from nomadpy.models.jobs.job import all_services
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.network.secret_tags import published_tags
from nomadpy.models.network.service_tags import DNSRR_TAG
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.state.engine.table import values
from nomadpy.state.reads import Reads


class NamedInstance(NamedTuple):
    """One registration. allow_from: the entries of its job's network policy."""

    namespace: str
    name: str
    instance: ProxiedInstance
    allow_from: tuple[str, ...]


def named_instance(reads: Reads, row: ServiceRegistration) -> NamedInstance:
    """Return what DNS needs to know about a registration."""
    alloc = reads.alloc(row.alloc_id)
    endpoint = endpoint_of(reads, row.alloc_id)
    instance = ProxiedInstance(
        # DNS does not need it, and it is the longest field in the row.
        id="",
        address=row.address,
        port=row.port,
        index=alloc_index(alloc) if alloc is not None else -1,
        tags=published_tags(row.tags) if row.tags else [],
        failing=bool(row.status),
        alloc_address=endpoint.address if endpoint is not None else "",
    )
    allow_from = endpoint.profile.allow_from if endpoint is not None else ()
    return NamedInstance(row.namespace, row.service_name, for_dns(reads, row, instance), allow_from)


def names_of(
    reads: Reads, instances: Iterable[NamedInstance] | None = None
) -> list[ProxiedService]:
    """Return every service with a registration or virtual address, by namespace and name. Failing instances are marked.

    instances: those of all registrations, if the caller has them.
    """
    if instances is None:
        instances = (named_instance(reads, row) for row in reads.services())
    by_service: dict[tuple[str, str], list[ProxiedInstance]] = {}
    allowed_sources: dict[tuple[str, str], set[str]] = {}
    for namespace, name, instance, allow_from in instances:
        if allow_from:
            allowed_sources.setdefault((namespace, name.lower()), set()).update(allow_from)
        by_service.setdefault((namespace, name), []).append(instance)
    virtual = {
        (virtual.namespace, virtual.name): virtual.address
        for virtual in values(reads.rows(VIRTUAL_ADDRESSES))
    }
    return [
        ProxiedService(
            namespace=key[0],
            name=key[1],
            instances=by_service.get(key, []),
            virtual_address=virtual.get(key, ""),
            open_to=sorted(allowed_sources.get((key[0], key[1].lower()), ())),
            is_dnsrr=key in virtual and _is_dnsrr(reads, key, by_service.get(key, [])),
        )
        for key in sorted(by_service.keys() | virtual.keys())
    ]


def _is_dnsrr(reads: Reads, key: tuple[str, str], instances: list[ProxiedInstance]) -> bool:
    """Without instances, the jobs decide, because a peer that got the virtual address would keep it."""
    if instances:
        return any(DNSRR_TAG in instance.tags for instance in instances)
    namespace, name = key
    claim = reads.rows(NAME_CLAIMS).get(key)
    jobs = [reads.job(namespace, job_id) for job_id in claim.jobs] if claim else []
    return any(
        service.name.lower() == name and DNSRR_TAG in (service.tags or ())
        for job in filter(None, jobs)
        for group in job.task_groups or ()
        for service in all_services(group)
    )
