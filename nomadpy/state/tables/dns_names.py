"""All registered services and their instances, for the clients' DNS servers."""

from __future__ import annotations

from nomadpy.models.allocations.allocation import alloc_index
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.state.engine.table import values
from nomadpy.state.reads import Reads
from nomadpy.state.schema import VIRTUAL_ADDRESSES
from nomadpy.state.tables.alloc_endpoints import endpoint_of
from nomadpy.state.tables.instance_addresses import for_dns


def names_of(reads: Reads) -> list[ProxiedService]:
    """Return every service with a registration or virtual address, by namespace and name. Failing instances are marked."""
    by_service: dict[tuple[str, str], list[ProxiedInstance]] = {}
    allowed_sources: dict[tuple[str, str], set[str]] = {}
    for row in reads.services():
        alloc = reads.alloc(row.alloc_id)
        endpoint = endpoint_of(reads, row.alloc_id)
        if endpoint is not None and endpoint.profile.allow_from:
            entries = allowed_sources.setdefault((row.namespace, row.service_name.lower()), set())
            entries.update(endpoint.profile.allow_from)
        instance = ProxiedInstance(
            # DNS does not need it, and it is the longest field in the row.
            id="",
            address=row.address,
            port=row.port,
            index=alloc_index(alloc) if alloc is not None else -1,
            tags=row.tags or [],
            failing=bool(row.status),
            alloc_address=endpoint.address if endpoint is not None else "",
        )
        by_service.setdefault((row.namespace, row.service_name), []).append(
            for_dns(reads, row, instance)
        )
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
        )
        for key in sorted(by_service.keys() | virtual.keys())
    ]
