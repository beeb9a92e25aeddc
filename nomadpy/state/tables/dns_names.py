"""All registered services and their instances, for the clients' DNS servers."""

from __future__ import annotations

from nomadpy.models.allocations.allocation import alloc_index
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.state.reads import Reads
from nomadpy.state.tables.instance_addresses import for_dns


def names_of(reads: Reads) -> list[ProxiedService]:
    """Every service that has a registration, by namespace and name; those of instances that fail are marked."""
    found: dict[tuple[str, str], list[ProxiedInstance]] = {}
    for row in reads.services():
        alloc = reads.alloc(row.alloc_id)
        instance = ProxiedInstance(
            # Nobody asks for it, and nothing else in a row is as long.
            id="",
            address=row.address,
            port=row.port,
            index=alloc_index(alloc) if alloc is not None else -1,
            tags=row.tags or [],
            failing=bool(row.status),
        )
        found.setdefault((row.namespace, row.service_name), []).append(
            for_dns(reads, row, instance)
        )
    return [
        ProxiedService(namespace=key[0], name=key[1], instances=found[key]) for key in sorted(found)
    ]
