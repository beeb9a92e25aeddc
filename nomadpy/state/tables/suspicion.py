"""Withhold the service instances of suspect nodes from discovery and load balancing.

Tasks outlive their agent, so such an instance may still work. It is withheld only while another one can take its traffic. Its
checks keep their results, so KV sessions that depend on them continue.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from nomadpy.models.jobs.service import WITHHELD, ServiceRegistration
from nomadpy.models.nodes.node import Node, is_suspect
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import services

SINCE_FORMAT = 11


def follow(
    tx: Transaction, changes: list[Change], ended: Sequence[ServiceRegistration]
) -> list[Change]:
    """Update the registrations' statuses, and return the resulting changes. ended: the removed registrations."""
    if not len(tx.rows(schema.SERVICES)):
        return []
    touched = list(ended)
    flipped: list[ServiceRegistration] = []
    for change in changes:
        if change.table == schema.SERVICES.name:
            touched += filter(None, (change.before, change.after))
        elif change.table == schema.NODES.name and has_flipped(change):
            flipped += _instances_on(tx, change.after or change.before)
    if not touched and not flipped:
        return []
    suspects = select(tx.rows(schema.NODES), "suspect", True)
    suspect_names = {row.id: _name(row) for node in suspects for row in _instances_on(tx, node)}
    if not suspect_names and not flipped:
        return []
    names = set(map(_name, touched)).intersection(suspect_names.values()).union(map(_name, flipped))
    updates = []
    for name in sorted(names):
        passing = [row for row in tx.services_by_name(*name) if row.status in ("", WITHHELD)]
        reachable = [row for row in passing if row.id not in suspect_names]
        groups = {_group(tx, row) for row in reachable} - {None}
        tag_sets = {frozenset(row.tags or ()) for row in reachable}
        for row in passing:
            # Tags can name a role: a replica is no substitute for the primary.
            withheld = row.id in suspect_names and (
                _group(tx, row) in groups
                or any(tags.issuperset(row.tags or ()) for tags in tag_sets)
            )
            if withheld != bool(row.status):
                services.put(tx, msgspec.structs.replace(row, status=WITHHELD if withheld else ""))
                key = (row.namespace, row.id)
                updates.append(Change(schema.SERVICES.name, key, row, tx.service(*key)))
    return updates


def has_flipped(change: Change) -> bool:
    """Whether a change to a node starts or ends a suspicion."""
    return is_suspect(change.before) != is_suspect(change.after)


def _instances_on(tx: Transaction, node: Node) -> Iterator[ServiceRegistration]:
    """Yield the registrations of a node's allocations, and those that were created through Consul's API."""
    yield from tx.services_by_node(node.id)
    keys = tx.rows(schema.SERVICE_DETAILS).members("node", node.name.lower())
    yield from filter(None, (tx.service(*key) for key in keys))


def _name(row: ServiceRegistration) -> tuple[str, str]:
    return row.namespace, row.service_name


def _group(tx: Transaction, row: ServiceRegistration) -> tuple[str, str] | None:
    alloc = tx.alloc(row.alloc_id)
    return None if alloc is None else (alloc.job_id, alloc.task_group)
