"""Withhold service instances from discovery and load balancing: those of suspect nodes, and those that an `InstanceGate` has yet to admit.

Such an instance may well work, so it is withheld only while another one can take its traffic. Its checks keep their results, so
KV sessions that depend on them continue.
"""

import functools
from collections.abc import Callable, Iterator, Sequence

import msgspec

from nomadpy.models.jobs.service import PASSING_STATUSES, UNVERIFIED, WITHHELD, ServiceRegistration
from nomadpy.models.nodes.node import Node, is_suspect
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import services


def follow(
    tx: Transaction, changes: list[Change], ended: Sequence[ServiceRegistration]
) -> list[Change]:
    """Update the registrations' statuses, and return the resulting changes. ended: the removed registrations."""
    if not len(tx.rows(schema.SERVICES)):
        return []
    gates = tx.schema.hooks.instance_gates
    touched = list(ended)
    flipped: list[ServiceRegistration] = []
    for change in changes:
        if change.table == schema.SERVICES.name:
            touched += filter(None, (change.before, change.after))
        elif change.table == schema.NODES.name and has_flipped(change):
            flipped += _instances_on(tx, change.after or change.before)
        else:
            for gate in gates:
                if change.table == gate.table.name:
                    flipped += gate.affected_by(tx, change)
    if not touched and not flipped:
        return []
    suspects = select(tx.rows(schema.NODES), "suspect", True)
    suspect_names = {row.id: _name(row) for node in suspects for row in _instances_on(tx, node)}
    holds = [gate.holds(tx) for gate in gates]
    names = set(map(_name, touched)).intersection(suspect_names.values())
    for job in {(row.namespace, row.job_id) for row in (*touched, *flipped)}:
        if any(hold.may_withhold(*job) for hold in holds):
            flipped += tx.services_by_job(*job)
    names.update(map(_name, flipped))

    def is_gated(row: ServiceRegistration) -> bool:
        return any(hold.withholds(row) for hold in holds)

    @functools.cache
    def has_old_instance(namespace: str, job_id: str) -> bool:
        """Any service counts, because a new port changes a service's name."""
        return any(
            row.status in PASSING_STATUSES and row.id not in suspect_names and not is_gated(row)
            for row in tx.services_by_job(namespace, job_id)
        )

    def status_of(row: ServiceRegistration) -> str:
        if row.id in suspect_names:
            return WITHHELD
        is_held = is_gated(row) and has_old_instance(row.namespace, row.job_id)
        return UNVERIFIED if is_held else ""

    return [change for name in sorted(names) for change in _update(tx, name, status_of)]


def _update(
    tx: Transaction, name: tuple[str, str], status_of: Callable[[ServiceRegistration], str]
) -> Iterator[Change]:
    """Update one service's instances. A suspect one is withheld only if another can stand in for it."""
    passing = [row for row in tx.services_by_name(*name) if row.status in PASSING_STATUSES]
    statuses = {row.id: status_of(row) for row in passing}
    available = [row for row in passing if not statuses[row.id]]
    groups = {_group(tx, row) for row in available} - {None}
    tag_sets = {frozenset(row.tags or ()) for row in available}
    for row in passing:
        status = statuses[row.id]
        # Tags can name a role: a replica is no substitute for the primary.
        if status == WITHHELD and not (
            _group(tx, row) in groups or any(tags.issuperset(row.tags or ()) for tags in tag_sets)
        ):
            status = ""
        if status != row.status:
            services.put(tx, msgspec.structs.replace(row, status=status))
            key = (row.namespace, row.id)
            yield Change(schema.SERVICES.name, key, row, tx.service(*key))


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
