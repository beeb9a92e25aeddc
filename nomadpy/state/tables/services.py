"""Writes for service registrations.

A client reports all of an allocation's registrations together, so duplicate or late reports are harmless. Registrations are
removed when their allocation ends or their node is down or disconnected. The client compares `mark_of` with the last checksum
that it saw and reports again on a mismatch, so a running task's registrations always come back.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.consul.catalog import CATALOG_FORMAT, ServiceDetails, StoredDetails
from nomadpy.models.jobs.service import ReportedService, ServiceRegistration
from nomadpy.models.nodes.node import Node
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.errors import NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads

SILENT = frozenset({"down", "disconnected"})
"""The statuses of nodes whose services may be unreachable."""
NOT_STORED = "not stored"
"""The checksum returned to a down or disconnected node. It never matches `mark_of`, so the client reports again."""

Reported = Mapping[str, Sequence[ServiceRegistration]]
"""All registrations of allocations, by allocation id."""

_RegistrationWithDetails = tuple[ServiceRegistration, ServiceDetails | None]


def report(tx: Transaction, node_id: str, reported: Reported, *, whole: bool) -> None:
    """Apply a client's report. whole: the node's unlisted allocations have no registrations."""
    removed, new = differences(tx, node_id, reported, whole=whole)
    for row in removed:
        tx.delete(schema.SERVICES, (row.namespace, row.id))
    for row, details in new:
        put(tx, row)
        key = (row.namespace, row.id)
        if details is None:
            tx.delete(schema.SERVICE_DETAILS, key)
        else:
            stored = StoredDetails(
                namespace=row.namespace, id=row.id, details=details, modify_index=tx.index
            )
            tx.put(schema.SERVICE_DETAILS, key, stored)


def put(tx: Transaction, row: ServiceRegistration) -> None:
    """Insert or replace a registration, unless it is unchanged."""
    before = tx.service(row.namespace, row.id)
    if not _same(before, row):
        tx.upsert(schema.SERVICES, (row.namespace, row.id), row)


def details_of(state: Reads, row: ServiceRegistration) -> ServiceDetails | None:
    """Return what Consul's view adds to a registration, if anything."""
    stored = state.rows(schema.SERVICE_DETAILS).get((row.namespace, row.id))
    return None if stored is None else stored.details


def differences(
    state: Reads, node_id: str, reported: Reported, *, whole: bool
) -> tuple[list[ServiceRegistration], list[_RegistrationWithDetails]]:
    """Return the rows that a report removes, and those that it writes.

    A registration's owner always comes from the allocation, not from the report.
    """
    node = state.node(node_id)
    desired: dict[str, _RegistrationWithDetails] = {}
    detailed = state.log_format() >= CATALOG_FORMAT
    if node is not None and node.status not in SILENT:
        for alloc_id, rows in reported.items():
            alloc = state.alloc(alloc_id)
            if alloc is not None and _may_register(alloc, node_id):
                for row in rows:
                    details = row.details if detailed and isinstance(row, ReportedService) else None
                    desired[row.id] = (_owned(row, alloc, node), details)
    known = {
        row.id: row for row in state.services_by_node(node_id) if whole or row.alloc_id in reported
    }
    removed = [row for row in known.values() if row.id not in desired]
    new = [
        (row, details)
        for row, details in desired.values()
        if not _same(known.get(row.id), row) or details != details_of(state, row)
    ]
    return removed, new


def mark_of(state: Reads, node_id: str) -> str:
    """Return a checksum of a node's registrations, or "" if the log format does not support them yet."""
    if state.log_format() < schema.SERVICES_FORMAT:
        return ""
    rows = state.services_by_node(node_id)
    # Details count too, so that clients resend them after a restore, and after the upgrade is finalized.
    details = [state.rows(schema.SERVICE_DETAILS).get((row.namespace, row.id)) for row in rows]
    indexes = [row.modify_index for row in rows] + [
        stored.modify_index for stored in details if stored
    ]
    newest = max(indexes, default=0)
    suffix = "+" if rows and state.log_format() >= CATALOG_FORMAT else ""
    return f"{len(rows)}.{newest}{suffix}"


def delete(tx: Transaction, namespace: str, service_id: str) -> None:
    """Remove one registration. Raises NotFoundError."""
    if tx.delete(schema.SERVICES, (namespace, service_id)) is None:
        raise NotFoundError("service registration not found")


def follow(tx: Transaction, changes: Iterable[Change]) -> list[ServiceRegistration]:
    """Remove and return the registrations whose allocation stopped or whose node went down in this transaction."""
    if not len(tx.rows(schema.SERVICES)):
        return []
    finished: list[ServiceRegistration] = []
    for change in changes:
        after = change.after
        if change.table == schema.ALLOCS.name:
            if after is None or after.client_status in CLIENT_TERMINAL:
                finished += tx.services_by_alloc(change.key)
        elif change.table == schema.NODES.name and (after is None or after.status in SILENT):
            finished += tx.services_by_node(change.key)
    for row in finished:
        tx.delete(schema.SERVICES, (row.namespace, row.id))
    return finished


def _may_register(alloc: Allocation, node_id: str) -> bool:
    return alloc.node_id == node_id and alloc.client_status not in CLIENT_TERMINAL


def _owned(row: ServiceRegistration, alloc: Allocation, node: Node) -> ServiceRegistration:
    return ServiceRegistration(
        id=row.id,
        service_name=row.service_name,
        tags=row.tags,
        address=row.address,
        port=row.port,
        status=row.status,
        namespace=alloc.namespace,
        node_id=node.id,
        datacenter=node.datacenter,
        job_id=alloc.job_id,
        alloc_id=alloc.id,
    )


def _same(before: ServiceRegistration | None, row: ServiceRegistration) -> bool:
    return before is not None and row == msgspec.structs.replace(
        before, create_index=row.create_index, modify_index=row.modify_index
    )
