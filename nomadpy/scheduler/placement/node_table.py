"""The scheduler's node cache, kept between passes: which jobs each node is ready for, and its usage.

The change feed keeps the table current, so a pass over a thousand nodes pays only for what changed since the last
one. The table is only an optimization: if it may have missed a change before a snapshot, it reloads that snapshot
in full, and a pass without a table makes the same decisions.

Change sets (`note`) arrive from the thread that applies log entries, and snapshots from the scheduling thread. The
table provides per-job node views and each node's allocations, including assumed ones. See cluster.py for a single
pass's plans and node_ranking.py for feasibility.
"""

import collections
from collections.abc import Container, Hashable, Iterable, Sequence
from typing import Any

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import holds_alone
from nomadpy.models.allocations.terminal_status import client_terminal, server_terminal, terminal
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import AllocatedResources
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.outside_load import LOAD_ATTRIBUTES
from nomadpy.models.scheduling.plan import Plan
from nomadpy.models.statuses import CLIENT_TERMINAL, DESIRED_TERMINAL
from nomadpy.scheduler.capacity.cores import count as count_cores
from nomadpy.scheduler.capacity.devices import WHOLE, DeviceKey
from nomadpy.scheduler.capacity.devices import count as count_devices
from nomadpy.scheduler.capacity.fit import Amount, Capacity, capacity, first_shortage, usage
from nomadpy.scheduler.capacity.kept_room import KeptRooms
from nomadpy.scheduler.capacity.plan_fit import NodePlan, node_plan_fits
from nomadpy.scheduler.capacity.readiness import not_ready
from nomadpy.scheduler.placement.feasibility import ready_nodes
from nomadpy.scheduler.placement.gpu_aware import Beside, PerDevice, usual
from nomadpy.scheduler.snapshot import Snapshot
from nomadpy.state.engine.changes import Change, ChangeSet

FEED_LIMIT = 20_000
"""The maximum number of change sets queued between passes. Beyond it, the table reloads the state."""
_FOLLOWED = ("allocs", "nodes")
_LOG_LIMIT = 50_000
_MAX_CACHED_VIEWS = 32
_MAX_CACHED_RANKINGS = 64


class NodeRow:
    """One node: its capacity, the usage of its live allocations (MHz, MiB, MiB, cores, devices), and their count.

    cores: the number of allocations holding each core. devices: the thousandths in use on each device. Both include
    stopping allocations until the client reports that they have exited. beside: the resources held by live
    allocations that have devices.
    """

    __slots__ = (
        "beside",
        "cores",
        "count",
        "cpu",
        "devices",
        "disk_mb",
        "have",
        "memory_mb",
        "node",
    )

    def __init__(self, node: Node, allocs: Iterable[Allocation]) -> None:
        self.node = node
        self.have: Capacity = capacity(node)
        self.cpu = self.memory_mb = self.disk_mb = self.count = 0
        self.cores: dict[int, int] = {}
        self.devices: dict[DeviceKey, int] = {}
        self.beside = Beside()
        for alloc in allocs:
            if client_terminal(alloc):
                continue
            if server_terminal(alloc):
                self.hold(usage(alloc), 1)
            else:
                self.add(usage(alloc), 1)

    def add(self, amount: Amount, by: int) -> None:
        """Add an allocation (by=1) or remove one (by=-1)."""
        self.cpu += by * amount.cpu
        self.memory_mb += by * amount.memory_mb
        self.disk_mb += by * amount.disk_mb
        self.count += by
        if amount.cores or amount.devices:
            self.hold(amount, by)
        if amount.devices:
            self.beside = _add_amount(self.beside, amount, by)

    def hold(self, amount: Amount, by: int) -> None:
        """Count only exclusive resources, which are all that a stopping allocation still holds."""
        if amount.cores:
            count_cores(self.cores, amount.cores, by)
        if amount.devices:
            count_devices(self.devices, amount.devices, by)


class NodeView:
    """The ready nodes in one pool and a set of datacenters, sorted by ID. A "place" is an index into `rows`.

    rankings: cached rankings for these nodes, keyed by their inputs. log: the places whose rows changed, in order;
    each consumer tracks how far it has read. under_pressure: the nodes that pressure keeps out of the view, counted
    when a placement first fails. has_unreserved_load: whether any of the nodes has had some.
    """

    def __init__(self, rows: list[NodeRow], in_pool: int, by_datacenter: dict[str, int]) -> None:
        self.rows = rows
        self.in_pool = in_pool
        self.by_datacenter = by_datacenter
        self.under_pressure: dict[str, int] | None = None
        self.has_unreserved_load = any(row.have.unreserved for row in rows)
        self.place = {row.node.id: place for place, row in enumerate(rows)}
        self.log: list[int] = []
        self._held = _summed(row.beside for row in rows)
        self._device_node_capacity = _summed(
            Beside(row.have.cpu, row.have.memory_mb, WHOLE * count)
            for row in rows
            if (count := sum(len(group.keys) for group in row.have.devices))
        )
        self._rankings: dict[Hashable, Any] = {}

    def ranking(self, key: Hashable) -> Any:
        """Return the cached ranking for a key, or None."""
        cached = self._rankings.pop(key, None)
        if cached is not None:
            self._rankings[key] = cached
        return cached

    def keep(self, key: Hashable, ranking: object) -> None:
        """Cache a ranking, evicting the least recently used."""
        while len(self._rankings) >= _MAX_CACHED_RANKINGS:
            del self._rankings[next(iter(self._rankings))]
        self._rankings[key] = ranking

    def per_device(self) -> PerDevice:
        """Return the typical CPU and memory per device on these nodes."""
        return usual(self._held, self._device_node_capacity)

    def changed(self, node_id: str, amount: Amount, by: int, *, live: bool) -> None:
        """Record that an amount was added to a node (by=1) or removed (by=-1). live: the allocation is not stopping."""
        position = self.place.get(node_id)
        if position is None:
            return
        if live and amount.devices:
            self._held = _add_amount(self._held, amount, by)
        if len(self.log) >= _LOG_LIMIT:
            self._rankings.clear()
            self.log.clear()
        self.log.append(position)


class NodeTable:
    """The node cache for one scheduler. Only `note` can be called from another thread."""

    def __init__(self) -> None:
        self._feed: collections.deque[tuple[int, list[Change]]] = collections.deque()
        self.kept_rooms: dict[tuple[str, ...], KeptRooms] = {}
        """The claims of waiting evaluations, by their IDs. They are shared within one batch of evaluations."""
        self._seen_index = -1
        self._gap = -1  # the newest change that was not kept
        self._index = -1
        self._snapshot: Snapshot | None = None
        self._rows: dict[str, NodeRow] = {}
        self._views: dict[tuple[str, tuple[str, ...] | None], NodeView] = {}
        self._proxied: tuple[int, frozenset[int]] = (-2, frozenset())
        self._assumed: list[tuple[Allocation | None, Allocation | None]] = []
        # Assumed allocations, by node ID and allocation ID.
        self._overrides: dict[str, dict[str, Allocation]] = {}
        # Cache the last lookup, because a plan's allocations often share one resources object.
        self._amount: tuple[AllocatedResources | None, Amount] = (None, Amount())
        self._individual_cache: tuple[AllocatedResources | None, bool] = (None, False)

    def note(self, changes: ChangeSet) -> None:
        """Record one log entry's changes. Entries that change nodes or allocations must be recorded in order, or a later pass reloads the state."""
        if changes.restored or len(self._feed) >= FEED_LIMIT:
            self._gap = changes.index
        else:
            kept = [change for change in changes.changes if change.table in _FOLLOWED]
            if kept:
                self._feed.append((changes.index, kept))
        self._seen_index = changes.index

    def clear(self) -> None:
        """Clear the table, keeping only the queued changes."""
        self._gap = max(self._gap, self._index)
        self._index = -1
        self._rows.clear()
        self._views.clear()

    def catch_up(self, snapshot: Snapshot) -> bool:
        """Advance to a snapshot. Returns False without changes if the table is already past it."""
        index = snapshot.index
        if index < self._index:
            return False
        if index > self._index:
            self.kept_rooms.clear()
        seen_index, gap = max(self._index, self._seen_index), self._gap
        rebuild = gap > self._index or (
            seen_index < index and seen_index < snapshot.table_index(*_FOLLOWED)
        )
        if rebuild:
            self._rows.clear()
            self._views.clear()
        changed: list[str] = []
        while self._feed and self._feed[0][0] <= index:
            at, changes = self._feed.popleft()
            if at > self._index and not rebuild:
                changed += self._apply(changes)
        self._index, self._snapshot = index, snapshot
        for node_id in changed:
            # Do this now, or the next pass would have to process all new nodes together.
            self.row(node_id)
        return True

    def proxied_ports(self) -> frozenset[int]:
        """Return the service ports that every node listens on."""
        if self._proxied[0] != self._index:
            self._proxied = (self._index, self._state.proxied_ports())
        return self._proxied[1]

    def view(self, job: Job) -> NodeView:
        """Return the nodes that a job is allowed to use."""
        datacenters = None if job.datacenters is None else tuple(job.datacenters)
        key = (job.node_pool, datacenters)
        view = self._views.get(key)
        if view is None:
            ready = ready_nodes(self._state, job)
            view = NodeView(
                [self._row(node) for node in ready.nodes], ready.in_pool, ready.by_datacenter
            )
            if len(self._views) >= _MAX_CACHED_VIEWS:
                self._views.clear()
            self._views[key] = view
        return view

    def row(self, node_id: str) -> NodeRow | None:
        """Return a node, ready or not."""
        node = self._state.node(node_id)
        return None if node is None else self._row(node)

    def plan_fits(self, node_id: str, wanted: NodePlan, known: Container[str]) -> tuple[bool, str]:
        """Check a plan's changes on one node, including assumed plans, and return the reason if they do not fit.

        known: IDs of the plan's placements that already exist. The result matches `node_plan_fits`, but uses cached
        totals when they are sufficient.
        """
        node = self._state.node(node_id)
        if node is None or not wanted.placements:
            return node_plan_fits(node, (), wanted)
        if any(map(self._individual, wanted.placements)):
            return node_plan_fits(node, self.allocs(node_id), wanted)
        row = self._row(node)
        cpu, memory_mb, disk_mb, count = row.cpu, row.memory_mb, row.disk_mb, row.count
        stopped = {
            stop.alloc_id: self.alloc(node_id, stop.alloc_id)
            for stop in wanted.stops
            if stop.desired_status != "run"
        }
        new = False
        for alloc in wanted.placements:
            present = self.alloc(node_id, alloc.id) if alloc.id in known else None
            if present is None or present.node_id != node_id or terminal(present):
                new = True
            else:
                stopped[alloc.id] = present
            if not terminal(alloc):
                amount = self._usage(alloc)
                cpu += amount.cpu
                memory_mb += amount.memory_mb
                disk_mb += amount.disk_mb
                count += 1
        for stopped_alloc in stopped.values():
            if (
                stopped_alloc is not None
                and stopped_alloc.node_id == node_id
                and not terminal(stopped_alloc)
            ):
                amount = usage(stopped_alloc)
                cpu -= amount.cpu
                memory_mb -= amount.memory_mb
                disk_mb -= amount.disk_mb
                count -= 1
        if new and (rejection := not_ready(node)):
            return False, rejection
        shortage = first_shortage(row.have, cpu, memory_mb, disk_mb)
        if not shortage and row.have.max_allocs and count > row.have.max_allocs:
            shortage = "max allocations exceeded"
        if shortage and not new:
            return node_plan_fits(node, self.allocs(node_id), wanted)
        return not shortage, shortage

    def alloc(self, node_id: str, alloc_id: str) -> Allocation | None:
        """Return an allocation on a node, including assumed changes."""
        overrides = self._overrides.get(node_id)
        if overrides is not None and alloc_id in overrides:
            return overrides[alloc_id]
        return self._state.alloc(alloc_id)

    def allocs(self, node_id: str) -> list[Allocation]:
        """Return a node's allocations, including terminal ones and assumed changes."""
        present = list(self._state.allocs_by_node(node_id))
        overrides = self._overrides.get(node_id)
        if not overrides:
            return present
        kept = [alloc for alloc in present if alloc.id not in overrides]
        return [*kept, *overrides.values()]

    def assume(self, plan: Plan) -> None:
        """Count a plan as if it had been applied, until `forget_assumed`."""
        for stop in plan.stops:
            alloc = self.alloc(stop.node_id, stop.alloc_id)
            if stop.desired_status != "run" and alloc is not None:
                stopped = msgspec.structs.replace(
                    alloc,
                    desired_status=stop.desired_status,
                    client_status=stop.client_status or alloc.client_status,
                )
                self._assume(stop.node_id, stop.alloc_id, alloc, stopped)
        for alloc in plan.placements:
            self._assume(alloc.node_id, alloc.id, self.alloc(alloc.node_id, alloc.id), alloc)

    @property
    def assumed(self) -> Sequence[tuple[Allocation | None, Allocation | None]]:
        """The assumed allocation changes as (before, after) pairs, in order."""
        return self._assumed

    def forget_assumed(self) -> None:
        """Discard all assumed changes."""
        self._overrides.clear()
        self.kept_rooms.clear()
        for before, after in reversed(self._assumed):
            self._count(after, before)
        self._assumed.clear()

    @property
    def _state(self) -> Snapshot:
        assert self._snapshot is not None, "catch_up must be called first"
        return self._snapshot

    def _assume(
        self, node_id: str, alloc_id: str, before: Allocation | None, after: Allocation
    ) -> None:
        self._overrides.setdefault(node_id, {})[alloc_id] = after
        self._assumed.append((before, after))
        self._count(before, after)

    def _apply(self, changes: list[Change]) -> list[str]:
        """Apply changes, and return the nodes whose rows must be rebuilt."""
        nodes: list[str] = []
        for change in changes:
            if change.table == "allocs":
                self._count(change.before, change.after)
            elif change.key in self._rows and _differ_only_in_load(change.before, change.after):
                self._update_load(change.after)
            else:
                self._rows.pop(change.key, None)
                self._views.clear()
                nodes.append(change.key)
        return nodes

    def _update_load(self, node: Node) -> None:
        """Rerank one node. In a large cluster, reports are too frequent to rebuild every view for each."""
        row = self._rows[node.id]
        row.node, row.have = node, capacity(node)
        for view in self._views.values():
            if node.id in view.place:
                view.has_unreserved_load = (
                    view.has_unreserved_load or row.have.unreserved is not None
                )
                view.changed(node.id, Amount(), 0, live=False)

    def _count(self, before: Allocation | None, after: Allocation | None) -> None:
        """Update the totals for a change to an allocation."""
        old = None if before is None or before.client_status in CLIENT_TERMINAL else before
        new = None if after is None or after.client_status in CLIENT_TERMINAL else after
        if (
            old is not None
            and new is not None
            and old.allocated_resources is new.allocated_resources
            and old.node_id == new.node_id
            and server_terminal(old) == server_terminal(new)
        ):
            return
        if old is not None:
            self._add(old, -1)
        if new is not None:
            self._add(new, 1)

    def _add(self, alloc: Allocation, by: int) -> None:
        row = self._rows.get(alloc.node_id)
        if row is None:
            return
        amount, live = self._usage(alloc), alloc.desired_status not in DESIRED_TERMINAL
        if live:
            row.add(amount, by)
        elif amount.cores or amount.devices:
            row.hold(amount, by)
        else:
            return
        for view in self._views.values():
            view.changed(alloc.node_id, amount, by, live=live)

    def _usage(self, alloc: Allocation) -> Amount:
        """Return an allocation's usage. A plan's allocations often share one resources object."""
        resources, amount = self._amount
        if resources is None or alloc.allocated_resources is not resources:
            amount = usage(alloc)
            self._amount = (alloc.allocated_resources, amount)
        return amount

    def _individual(self, alloc: Allocation) -> bool:
        resources, individual = self._individual_cache
        if resources is None or alloc.allocated_resources is not resources:
            individual = holds_alone(alloc)
            self._individual_cache = (alloc.allocated_resources, individual)
        return individual

    def _row(self, node: Node) -> NodeRow:
        row = self._rows.get(node.id)
        if row is None:
            row = self._rows[node.id] = NodeRow(node, self.allocs(node.id))
        return row


def _differ_only_in_load(before: Node | None, after: Node | None) -> bool:
    if before is None or after is None or before.attributes == after.attributes:
        return False
    return _without_load(before) == _without_load(after)


def _without_load(node: Node) -> Node:
    attributes = {k: v for k, v in (node.attributes or {}).items() if k not in LOAD_ATTRIBUTES}
    # Each fingerprint renews the drivers' timestamps.
    drivers = {
        name: msgspec.structs.replace(info, update_time="")
        for name, info in (node.drivers or {}).items()
    }
    return msgspec.structs.replace(node, attributes=attributes, drivers=drivers, modify_index=0)


def _add_amount(totals: Beside, amount: Amount, delta: int) -> Beside:
    milli = sum(milli for _, milli in amount.devices)
    return totals.plus(delta * amount.cpu, delta * amount.memory_mb, delta * milli)


def _summed(amounts: Iterable[Beside]) -> Beside:
    total = Beside()
    for amount in amounts:
        if amount.milli:
            total = total.plus(*amount)
    return total
