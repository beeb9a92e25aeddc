"""Determine who owns an allocation, and how much capacity role reservations withhold on a node.

A role's allocations on a node count against its reservation first. Only the unused remainder is withheld from other
roles.
"""

from collections.abc import Iterable

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.frameworks.framework import ZERO, Size, launched_by
from nomadpy.models.jobs.job import Job
from nomadpy.scheduler.capacity.fit import Amount, Capacity, usage
from nomadpy.scheduler.snapshot import Snapshot

RESERVED = "reserved for role"

Owner = tuple[str, str]
"""A namespace and framework ID. An empty ID stands for the namespace's jobs."""


def size_of(amount: Amount | Capacity) -> Size:
    """Return an amount's CPU, memory and disk."""
    return Size(amount.cpu, amount.memory_mb, amount.disk_mb)


def owner_of(work: Allocation | Job) -> Owner:
    """The framework that launched it, or its namespace."""
    return work.namespace, launched_by(work if isinstance(work, Job) else work.job)


def role_of(snapshot: Snapshot, owner: Owner) -> str:
    """Return the role that an owner's allocations count against."""
    framework = snapshot.framework(*owner) if owner[1] else None
    return owner[0] if framework is None else framework.role


class Reservations:
    """The reservations in one snapshot. `by_node` maps node ID, then role, to the reserved amount."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self.by_node: dict[str, dict[str, Size]] = {}
        for role in snapshot.reserving_roles():
            for reservation in role.reservations:
                self.by_node.setdefault(reservation.node_id, {})[role.name] = reservation.resources

    def unused(self, node_id: str, allocs: Iterable[Allocation]) -> dict[str, Size]:
        """Return each role's reservation on a node, minus what these allocations use."""
        remaining = dict(self.by_node.get(node_id, ()))
        for alloc in allocs:
            role = role_of(self._snapshot, owner_of(alloc))
            if role in remaining and not terminal(alloc):
                remaining[role] = remaining[role].less(size_of(usage(alloc)))
        return remaining

    def problem(
        self, node_id: str, have: Capacity, live: list[Allocation], owner: Owner, more: Size
    ) -> str:
        """Return the role whose reservation prevents an owner from adding `more` to a node's `live` allocations, or ""."""
        owner_role = role_of(self._snapshot, owner)
        held = {
            role: size
            for role, size in self.unused(node_id, live).items()
            if role != owner_role and size != ZERO
        }
        if not held:
            return ""
        free = size_of(have)
        for used in (*held.values(), *(size_of(usage(alloc)) for alloc in live)):
            free = free.less(used)
        return "" if free.covers(more) else f"{RESERVED} {', '.join(held)}"
