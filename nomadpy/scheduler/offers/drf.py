"""Divide free resources using weighted dominant resource fairness, first among roles and then among each role's members.

Uses progressive filling: the claimant with the lowest weighted dominant share gets capacity for one task,
repeatedly, until no task fits. Source: Ghodsi et al., "Dominant Resource Fairness", NSDI 2011.
"""

import heapq
import sys
from collections.abc import Iterator, Mapping

import msgspec

from nomadpy.models.frameworks.framework import ZERO, Size
from nomadpy.models.nodes.node import ALL_POOL, DEFAULT_POOL, Node
from nomadpy.scheduler.capacity.reservations import Owner, role_of, size_of
from nomadpy.scheduler.placement.resource_request import NodeUse
from nomadpy.scheduler.snapshot import Snapshot

SMALLEST_OFFER = Size(1, 10, 1)
"""The smallest possible task request."""
UNLIMITED = sys.maxsize
EVERYTHING = Size(UNLIMITED, UNLIMITED, UNLIMITED)
"""In `Claimant.refused`, declines every offer from a node."""
_STEP = 0.001
"""Tasks smaller than this share of the cluster are granted several at a time, which bounds the number of steps."""


class Claimant(msgspec.Struct, frozen=True, kw_only=True):
    """A party that wants resources.

    unit: the size of one task, or None to take everything on a node. refused: by node, the amounts at or below
    which it declines offers.
    """

    owner: Owner
    role: str
    unit: Size | None
    weight: float = 1.0
    node_pool: str = ALL_POOL
    refused: Mapping[str, Size] = {}


class Room(msgspec.Struct):
    """The free resources on one node. `reserved` holds the portions that are set aside for specific roles."""

    node: Node
    free: Size
    reserved: dict[str, Size] = {}

    def open_to(self, role: str) -> Size:
        """Return the resources available to a role."""
        remaining = self.free
        for name, size in self.reserved.items():
            if name != role:
                remaining = remaining.less(size)
        return remaining

    def take(self, role: str, size: Size) -> None:
        """Allocate resources to a role, from its reservation first."""
        self.free = self.free.less(size)
        if role in self.reserved:
            self.reserved[role] = self.reserved[role].less(size)


def free_of(use: NodeUse) -> Size:
    """Return a node's unallocated resources, or nothing if it has reached its allocation limit."""
    if use.have.max_allocs and use.count >= use.have.max_allocs:
        return ZERO
    return size_of(use.have).less(Size(use.cpu, use.memory_mb, use.disk_mb))


def dominant_share(used: Size, total: Size) -> float:
    """The largest share of any resource."""
    return max(
        (amount / capacity for amount, capacity in _pairs(used, total) if capacity > 0), default=0.0
    )


def units_in(size: Size, unit: Size) -> int:
    """How many whole units an amount holds."""
    return min((available // need for available, need in _pairs(size, unit) if need > 0), default=0)


def _pairs(remaining: Size, right: Size) -> tuple[tuple[int, int], ...]:
    return (
        (remaining.cpu, right.cpu),
        (remaining.memory_mb, right.memory_mb),
        (remaining.disk_mb, right.disk_mb),
    )


class Usage:
    """Cluster resource usage by owner and by role."""

    def __init__(self, snapshot: Snapshot, total: Size, used: Mapping[Owner, Size]) -> None:
        self._snapshot = snapshot
        self.total = total
        self.by_owner: dict[Owner, Size] = {}
        self.by_role: dict[str, Size] = {}
        for owner, size in used.items():
            self.add(owner, size)

    def add(self, owner: Owner, size: Size, times: int = 1) -> None:
        """Count an amount for an owner and its role."""
        role = role_of(self._snapshot, owner)
        self.by_owner[owner] = self.by_owner.get(owner, ZERO).plus(size, times)
        self.by_role[role] = self.by_role.get(role, ZERO).plus(size, times)

    def of_role(self, name: str) -> float:
        """Return a role's dominant share divided by its weight."""
        role = self._snapshot.framework_role(name)
        share = dominant_share(self.by_role.get(name, ZERO), self.total)
        return share if role is None else share / role.weight

    def of_claimant(self, claimant: Claimant) -> float:
        """Return a claimant's dominant share divided by its weight."""
        return dominant_share(self.by_owner.get(claimant.owner, ZERO), self.total) / claimant.weight


Grants = dict[tuple[Owner, str], Size]
"""The granted resources, by owner and node ID."""


def fill(claimants: list[Claimant], rooms: list[Room], usage: Usage) -> Grants:
    """Divide the free resources, and record the grants in `rooms` and `usage`. Ties within a role go to the earlier member."""
    members: dict[str, list[tuple[float, int, Claimant, Iterator[tuple[str, Size]]]]] = {}
    # A sole claimant has nobody to share with.
    share = _STEP if len(claimants) > 1 else 1.0
    for order, claimant in enumerate(claimants):
        entry = (
            usage.of_claimant(claimant),
            order,
            claimant,
            _steps(claimant, rooms, usage.total, share),
        )
        heapq.heappush(members.setdefault(claimant.role, []), entry)
    roles = sorted((usage.of_role(role), role) for role in members)
    grants: Grants = {}
    while roles:
        _, role = heapq.heappop(roles)
        _, order, claimant, steps = heapq.heappop(members[role])
        if (step := next(steps, None)) is not None:
            node_id, size = step
            grants[claimant.owner, node_id] = grants.get((claimant.owner, node_id), ZERO).plus(size)
            usage.add(claimant.owner, size)
            heapq.heappush(members[role], (usage.of_claimant(claimant), order, claimant, steps))
        if members[role]:
            heapq.heappush(roles, (usage.of_role(role), role))
    return grants


def _steps(
    claimant: Claimant, rooms: list[Room], total: Size, share: float
) -> Iterator[tuple[str, Size]]:
    """Yield the claimant's next grant on each turn. Free capacity only shrinks, so no node is visited twice.

    share: the maximum fraction of the total in one multi-unit grant.
    """
    unit = claimant.unit
    batch_size = max(1, int(share / (dominant_share(unit or total, total) or 1)))
    for room in rooms:
        if claimant.node_pool not in (ALL_POOL, room.node.node_pool or DEFAULT_POOL):
            continue
        rejected = claimant.refused.get(room.node.id, ZERO)
        while not rejected.covers(size := room.open_to(claimant.role)):
            count = min(units_in(size, unit or SMALLEST_OFFER), batch_size)
            if not count:
                break
            granted = size if unit is None else ZERO.plus(unit, count)
            room.take(claimant.role, granted)
            yield room.node.id, granted
