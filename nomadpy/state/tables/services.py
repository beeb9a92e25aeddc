"""Writes for service registrations.

A client reports all of an allocation's registrations together, so duplicate or late reports are harmless. Registrations are
removed when their allocation ends or their node is down or disconnected. The client compares `mark_of` with the last checksum
that it saw and reports again on a mismatch, so a running task's registrations always come back.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.node import Node
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.errors import NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads

SILENT = frozenset({"down", "disconnected"})
"""Statuses of nodes whose services may no longer answer."""

Reported = Mapping[str, list[ServiceRegistration]]
"""All registrations of allocations, by allocation id."""


def report(tx: Transaction, node_id: str, reported: Reported, *, whole: bool) -> None:
    """Take over what an agent reports. whole: allocations of the node that are not named have no registrations."""
    gone, new = differences(tx, node_id, reported, whole=whole)
    for row in gone:
        tx.delete(schema.SERVICES, (row.namespace, row.id))
    for row in new:
        before = tx.service(row.namespace, row.id)
        stored = msgspec.structs.replace(
            row,
            create_index=tx.index if before is None else before.create_index,
            modify_index=tx.index,
        )
        tx.put(schema.SERVICES, (row.namespace, row.id), stored)


def differences(
    state: Reads, node_id: str, reported: Reported, *, whole: bool
) -> tuple[list[ServiceRegistration], list[ServiceRegistration]]:
    """The rows that a report removes, and those that it writes.

    Who a registration belongs to is taken from the allocation, whatever the report says.
    """
    node = state.node(node_id)
    wanted: dict[str, ServiceRegistration] = {}
    if node is not None and node.status not in SILENT:
        for alloc_id, rows in reported.items():
            alloc = state.alloc(alloc_id)
            if alloc is not None and _may_have(alloc, node_id):
                wanted.update((row.id, _owned(row, alloc, node)) for row in rows)
    known = {
        row.id: row for row in state.services_by_node(node_id) if whole or row.alloc_id in reported
    }
    gone = [row for row in known.values() if row.id not in wanted]
    new = [row for row in wanted.values() if not _same(known.get(row.id), row)]
    return gone, new


def mark_of(state: Reads, node_id: str) -> str:
    """Another text after each change of a node's registrations; "" where the log cannot hold any yet."""
    if state.log_format() < schema.SERVICES_FORMAT:
        return ""
    rows = state.services_by_node(node_id)
    return f"{len(rows)}.{max((row.modify_index for row in rows), default=0)}"


def delete(tx: Transaction, namespace: str, service_id: str) -> None:
    """Remove one registration. Raises NotFoundError."""
    if tx.delete(schema.SERVICES, (namespace, service_id)) is None:
        raise NotFoundError("service registration not found")


def follow(tx: Transaction, changes: Iterable[Change]) -> None:
    """Remove the registrations of what ended in this transaction."""
    if not len(tx.rows(schema.SERVICES)):
        return
    ended: list[ServiceRegistration] = []
    for change in changes:
        after = change.after
        if change.table == schema.ALLOCS.name:
            if after is None or after.client_status in CLIENT_TERMINAL:
                ended += tx.services_by_alloc(change.key)
        elif change.table == schema.NODES.name and (after is None or after.status in SILENT):
            ended += tx.services_by_node(change.key)
    for row in ended:
        tx.delete(schema.SERVICES, (row.namespace, row.id))


def _may_have(alloc: Allocation, node_id: str) -> bool:
    return alloc.node_id == node_id and alloc.client_status not in CLIENT_TERMINAL


def _owned(row: ServiceRegistration, alloc: Allocation, node: Node) -> ServiceRegistration:
    return msgspec.structs.replace(
        row,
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
