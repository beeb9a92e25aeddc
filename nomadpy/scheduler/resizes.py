"""Decide which allocations take a new CPU and memory size in place, because their nodes and quota have the room."""

import functools

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.cluster.operator import SchedulerConfiguration
from nomadpy.models.frameworks.framework import ZERO, Size
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.nodes.node import pressure_of
from nomadpy.models.nodes.outside_load import Load
from nomadpy.models.nodes.overuse import key_of
from nomadpy.scheduler.capacity.fit import first_shortage, usage
from nomadpy.scheduler.capacity.reservations import Reservations, owner_of, size_of
from nomadpy.scheduler.decision import ResizeReport
from nomadpy.scheduler.placement.cluster import Cluster
from nomadpy.scheduler.placement.node_table import NodeRow, NodeTable
from nomadpy.scheduler.placement.outside_load import describe_load
from nomadpy.scheduler.placement.remaining_quota import QuotaRoom, quota_room
from nomadpy.scheduler.placement.resource_request import GroupAsk
from nomadpy.scheduler.planned_allocs import regranted
from nomadpy.scheduler.reconcile.updates import only_resizes
from nomadpy.scheduler.settings import effective_config
from nomadpy.scheduler.snapshot import Snapshot

_MAX_WARNINGS = 5


class Resizes:
    """The resizes of one pass. Allocations only grow here; see models/allocations/sizes.py for how they shrink."""

    def __init__(self, job: Job | None, snapshot: Snapshot, table: NodeTable) -> None:
        self._job = job
        self._snapshot = snapshot
        self._table = table
        # By the earlier job's create index and version, and by group.
        self._verdicts: dict[tuple[int, int, str], bool] = {}
        self._growth_by_node: dict[str, Size] = {}
        self._groups: set[str] = set()
        self._warnings: list[str] = []

    @property
    def report(self) -> ResizeReport:
        """What `admit` has decided."""
        warnings = self._warnings[:_MAX_WARNINGS]
        if others := len(self._warnings) - len(warnings):
            warnings.append(f"{others} more allocations have warnings about their resize")
        return ResizeReport(frozenset(self._groups), tuple(warnings))

    def admit(self, alloc: Allocation) -> bool:
        """Return whether an outdated allocation can be resized, and count its growth if so. Call once per allocation."""
        job, name = self._job, alloc.task_group
        if job is None or terminal(alloc) or not self._only_resizes(alloc, job):
            return False
        group, row = find_group(job, name), self._table.row(alloc.node_id)
        if group is None or row is None:
            return False
        ask = GroupAsk(group, oversubscribe=self._config.memory_oversubscription_enabled)
        resized = regranted(alloc, group, ask)
        growth = size_of(usage(resized)).less(size_of(usage(alloc)))
        total = self._growth_by_node.get(alloc.node_id, ZERO).plus(growth)
        obstacle = self._node_obstacle(row, job, total)
        if not obstacle and self._quota is not None and not self._quota.change(alloc, resized):
            obstacle = f'quota "{self._quota.name}" has no room'
        if obstacle:
            self._warnings.append(
                f"{alloc.name} cannot be resized in place, so it must be replaced: {obstacle}"
            )
            return False
        self._warn_of_overload(alloc, row, total)
        self._growth_by_node[alloc.node_id] = total
        self._groups.add(name)
        return True

    def count_in(self, cluster: Cluster) -> None:
        """Keep the pass's placements out of the room that the resizes take."""
        for node_id, growth in self._growth_by_node.items():
            cluster.grow(node_id, growth)

    def _only_resizes(self, alloc: Allocation, job: Job) -> bool:
        old = alloc.job
        if old is None:
            return False
        key = (old.create_index, old.version, alloc.task_group)
        if key not in self._verdicts:
            self._verdicts[key] = only_resizes(old, job, alloc.task_group)
        return self._verdicts[key]

    def _node_obstacle(self, row: NodeRow, job: Job, growth: Size) -> str:
        node = row.node
        if growth == ZERO:
            return ""
        if growth.memory_mb and "memory" in pressure_of(node):
            return f"node {node.name} is under memory pressure"
        cpu, memory_mb = row.cpu + growth.cpu, row.memory_mb + growth.memory_mb
        if shortage := first_shortage(row.have, cpu, memory_mb, row.disk_mb):
            return f"node {node.name} does not have enough free {shortage}"
        if node.id in self._reservations.by_node:
            live = [alloc for alloc in self._table.allocs(node.id) if not terminal(alloc)]
            if reserved := self._reservations.problem(
                node.id, row.have, live, owner_of(job), growth
            ):
                return f"the room on node {node.name} is {reserved}"
        return ""

    def _warn_of_overload(self, alloc: Allocation, row: NodeRow, growth: Size) -> None:
        """Outside load does not force a restart, because the replacement could land on the same node."""
        # The new reservation probably covers what the allocation has used above the old one.
        own = row.have.overuse.get(key_of(alloc.id), Load())
        unreserved_mb = (row.have.unreserved or Load()).memory - min(own.memory, growth.memory_mb)
        if not (growth.memory_mb and unreserved_mb) or self._config.ignore_outside_load:
            return
        if row.memory_mb + growth.memory_mb + unreserved_mb > row.have.memory_mb:
            self._warnings.append(
                f"{alloc.name} is resized in place although node {row.node.name} lacks free memory, because "
                f"{describe_load(row.node, 'memory')}. Reduce that load, or run `nomadpy rebalance`"
            )

    @functools.cached_property
    def _config(self) -> SchedulerConfiguration:
        assert self._job is not None
        return effective_config(self._snapshot, self._job)

    @functools.cached_property
    def _quota(self) -> QuotaRoom | None:
        assert self._job is not None
        oversubscribe = self._config.memory_oversubscription_enabled
        return quota_room(self._job, self._snapshot, self._table, oversubscribe=oversubscribe)

    @functools.cached_property
    def _reservations(self) -> Reservations:
        return Reservations(self._snapshot)
