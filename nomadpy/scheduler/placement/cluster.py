"""The nodes in one scheduling pass, with usage updated as the pass plans stops and placements.

A cluster belongs to one pass and never modifies the underlying node table. Every change is recorded in `log`, so
each group's placer refreshes only the nodes that changed since it last checked.
"""

from collections.abc import Collection, Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import holds_alone
from nomadpy.models.allocations.terminal_status import client_terminal, server_terminal
from nomadpy.models.frameworks.framework import Size
from nomadpy.models.jobs.job import find_group
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.outside_load import NO_LOAD, Load
from nomadpy.models.nodes.overuse import key_of, overuse_of
from nomadpy.scheduler.capacity.cores import count as count_cores
from nomadpy.scheduler.capacity.devices import DeviceKey, DeviceUse
from nomadpy.scheduler.capacity.devices import count as count_devices
from nomadpy.scheduler.capacity.fit import Amount, Capacity, usage
from nomadpy.scheduler.capacity.ports import NodePorts
from nomadpy.scheduler.capacity.reservations import size_of
from nomadpy.scheduler.capacity.stopping_allocs import beyond
from nomadpy.scheduler.placement.node_table import NodeRow, NodeTable, NodeView
from nomadpy.scheduler.placement.remaining_quota import QuotaRoom
from nomadpy.scheduler.snapshot import Snapshot

_NO_CORES: frozenset[int] = frozenset()


class Change(msgspec.Struct, frozen=True, gc=False):
    """An allocation was added to a node (1) or removed from it (-1), or something else changed there (0).

    place: the node's index in the view, or -1.
    """

    place: int
    node: Node
    group: str
    by: int


class NodeState:
    """One node during a pass: its capacity, its usage, and the job's allocation count per group.

    An allocation that the pass stops releases its CPU, memory, and disk immediately, but holds its ports, cores,
    devices, and volumes until it exits. Only its successor can use those earlier: `give_way` frees them while the
    successor is being placed.
    """

    __slots__ = (
        "_added",
        "_leaving",
        "_ports",
        "_table",
        "_yielded",
        "cores",
        "count",
        "cpu",
        "devices",
        "disk_mb",
        "groups",
        "have",
        "index",
        "memory_mb",
        "node",
        "overuse_change",
    )

    def __init__(self, index: int, row: NodeRow, table: NodeTable) -> None:
        self.index = index
        self.node = row.node
        self.have: Capacity = row.have
        self.cpu, self.memory_mb, self.disk_mb = row.cpu, row.memory_mb, row.disk_mb
        self.count = row.count
        # Shared with the row until the first change.
        self.cores, self.devices = row.cores, row.devices
        self.groups: dict[str, int] = {}
        self.overuse_change = NO_LOAD
        self._table = table
        self._added: dict[str, Allocation] = {}
        # Allocations stopped by this pass, with the devices that they still hold, and the one currently yielding to
        # its successor.
        self._leaving: dict[str, DeviceUse] = {}
        self._yielded: set[str] = set()
        self._ports: NodePorts | None = None

    def free(self) -> Size:
        """Return the CPU, memory and disk that are not in use."""
        return size_of(self.have).less(Size(self.cpu, self.memory_mb, self.disk_mb))

    def ports(self) -> NodePorts:
        """Return the node's current port usage. Assigning ports updates it."""
        if self._ports is None:
            self._ports = NodePorts(self.node, avoid=self._table.proxied_ports())
            for alloc in self.holders():
                self._ports.add(alloc)
        return self._ports

    def forget_ports(self) -> None:
        """Undo port assignments that no allocation ended up using."""
        self._ports = None

    def come(self, alloc: Allocation, amount: Amount) -> None:
        """Add a new allocation; its ports have been assigned already."""
        self._count(amount, 1)
        if amount.cores or amount.devices:
            self._hold(amount.cores, amount.devices, 1)
        self._added[alloc.id] = alloc

    def leave(self, alloc: Allocation, amount: Amount) -> None:
        """Record that the pass stops an allocation."""
        self._count(amount, -1)
        self._leaving[alloc.id] = amount.devices

    def stay(self, alloc: Allocation, amount: Amount) -> None:
        """Undo `leave`."""
        self.hold_again(alloc, amount)
        self._count(amount, 1)
        self._hold(_NO_CORES, self._leaving.pop(alloc.id), -1)
        self._hold(_NO_CORES, amount.devices, 1)

    def give_way(self, alloc: Allocation, amount: Amount) -> bool:
        """Release the resources that a stopped allocation holds until it exits. Returns False if the pass has not stopped it."""
        if alloc.id not in self._leaving or alloc.id in self._yielded:
            return False
        self._hold(amount.cores, self._leaving[alloc.id], -1)
        self._yielded.add(alloc.id)
        self._ports = None
        return True

    def hold_again(
        self, alloc: Allocation, amount: Amount, successor: dict[DeviceKey, int] | None = None
    ) -> None:
        """Undo `give_way`. `successor` holds the replacement's devices; anything it takes over is counted once."""
        if alloc.id not in self._yielded:
            return
        if successor:
            self._leaving[alloc.id] = beyond(self._leaving[alloc.id], successor)
        self._hold(amount.cores, self._leaving[alloc.id], 1)
        self._yielded.discard(alloc.id)
        if self._ports is not None:
            self._ports.add(alloc)

    def wanted(self) -> list[Allocation]:
        """Return the allocations that will keep running on the node under this pass's plan."""
        return [
            alloc
            for alloc in self._present()
            if not server_terminal(alloc) and alloc.id not in self._leaving
        ]

    def holders(self) -> list[Allocation]:
        """Return the allocations that hold ports and volumes on the node: those that are running or have not exited yet."""
        return [alloc for alloc in self._present() if alloc.id not in self._yielded]

    def _present(self) -> list[Allocation]:
        known = [
            alloc
            for alloc in self._table.allocs(self.node.id)
            if not client_terminal(alloc) and alloc.id not in self._added
        ]
        return [*known, *self._added.values()]

    def _count(self, amount: Amount, by: int) -> None:
        self.cpu += by * amount.cpu
        self.memory_mb += by * amount.memory_mb
        self.disk_mb += by * amount.disk_mb
        self.count += by

    def _hold(self, cores: Collection[int], devices: DeviceUse, delta: int) -> None:
        if cores:
            self.cores = dict(self.cores)
            count_cores(self.cores, cores, delta)
        if devices:
            self.devices = dict(self.devices)
            count_devices(self.devices, devices, delta)


class Cluster:
    """A job's ready nodes by ID, and its live allocations. Node states are created on demand."""

    def __init__(
        self,
        snapshot: Snapshot,
        table: NodeTable,
        view: NodeView,
        job_allocs: Iterable[Allocation],
        quota: QuotaRoom | None = None,
    ) -> None:
        """quota: the quota that the job's allocations count against. It is updated as the pass proceeds."""
        self.snapshot = snapshot
        self.quota = quota
        self._table = table
        self.view = view
        self.log: list[Change] = []
        self.may_overload = False
        """Whether any node got the penalty for outside load in this pass."""
        self._states: dict[int, NodeState] = {}
        self._removed: set[str] = set()
        self._yielding: list[tuple[NodeState, Allocation]] = []
        self.job_allocs: dict[str, tuple[Node, str]] = {}
        self.expected_overuse: dict[str, Load] = {}
        """The most overuse among the allocations of each group that had any allocations."""
        self._overuse: dict[str, Load] = {}
        for alloc in job_allocs:
            state = self.get(alloc.node_id)
            node = state.node if state else snapshot.node(alloc.node_id)
            if node is None:
                continue
            self.job_allocs[alloc.id] = (node, alloc.task_group)
            if state is not None:
                state.groups[alloc.task_group] = state.groups.get(alloc.task_group, 0) + 1
            expected = self.expected_overuse.setdefault(alloc.task_group, NO_LOAD)
            reported = state.have.overuse if state else overuse_of(node)
            if reported and (overuse := reported.get(key_of(alloc.id))):
                self._overuse[alloc.id] = overuse
                self.expected_overuse[alloc.task_group] = Load(
                    *map(max, expected, overuse, strict=True)
                )

    def state(self, index: int) -> NodeState:
        """Return the state of the node at this index in the view."""
        state = self._states.get(index)
        if state is None:
            state = NodeState(index, self.view.rows[index], self._table)
            self._states[index] = state
        return state

    def get(self, node_id: str) -> NodeState | None:
        """The state of a ready node."""
        index = self.view.place.get(node_id)
        return None if index is None else self.state(index)

    def touched(self) -> list[int]:
        """Return the sorted indexes of all nodes that may differ from the view."""
        return sorted(self._states)

    def place(self, state: NodeState, alloc: Allocation, amount: Amount) -> None:
        """Count a new allocation on a node.

        Allocations that yielded to it hold their resources again until they exit.
        """
        state.come(alloc, amount)
        if self._overuse:
            self._overuse[alloc.id] = self.expected_overuse.get(alloc.task_group, NO_LOAD)
            self._count_overuse(state, alloc, 1)
        if self.quota is not None:
            self.quota.come(alloc)
        self.job_allocs[alloc.id] = (state.node, alloc.task_group)
        state.groups[alloc.task_group] = state.groups.get(alloc.task_group, 0) + 1
        self.log.append(Change(state.index, state.node, alloc.task_group, 1))
        if self._yielding:
            self._hold_again(state, dict(amount.devices))

    def grow(self, node_id: str, growth: Size) -> None:
        """Count what allocations on a node gain by being resized in place."""
        if state := self.get(node_id):
            state.cpu += growth.cpu
            state.memory_mb += growth.memory_mb
            self._changed(state)

    def remove(self, alloc: Allocation) -> None:
        """Stop one of the job's allocations. It is ignored if it was not counted."""
        if self.quota is not None:
            self.quota.leave(alloc)
        held = self.job_allocs.pop(alloc.id, None)
        if held is None:
            return
        node, group = held
        self._removed.add(alloc.id)
        state = self.get(node.id)
        if state is not None:
            state.groups[group] -= 1
            self._count_overuse(state, alloc, -1)
            state.leave(alloc, usage(alloc))
        self.log.append(Change(state.index if state else -1, node, group, -1))

    def give_way(self, alloc: Allocation) -> bool:
        """Let the next allocation take over a removed allocation's exclusive resources. Return False if it has none.

        Follow this with `place` or `restore`, or with `end_turn` if no node was found.
        """
        state = self.get(alloc.node_id)
        if state is None or not (holds_alone(alloc) or _has_volumes(alloc)):
            return False
        if not state.give_way(alloc, usage(alloc)):
            return False
        self._yielding.append((state, alloc))
        self._changed(state)
        return True

    def end_turn(self) -> None:
        """No successor was placed: the allocation that gave way holds its resources again until it exits."""
        if self._yielding:
            self._hold_again(None, {})

    def evict(self, state: NodeState, alloc: Allocation) -> None:
        """Evict another job's allocation in favor of the next placement."""
        state.leave(alloc, usage(alloc))
        if self.quota is not None:
            self.quota.leave(alloc)
        if not self.give_way(alloc):
            # Not counted for any group, because the job's own placement rules are unaffected.
            self._changed(state)

    def keep(self, state: NodeState, alloc: Allocation) -> None:
        """Undo `evict`: the allocation stays after all."""
        state.stay(alloc, usage(alloc))
        if self.quota is not None:
            self.quota.stay(alloc)
        self._changed(state)

    def restore(self, alloc: Allocation) -> None:
        """Undo `remove`. An allocation that was already terminal was never counted."""
        self.end_turn()
        if self.quota is not None:
            self.quota.stay(alloc)
        node = self.snapshot.node(alloc.node_id)
        if node is None or alloc.id not in self._removed:
            return
        self._removed.discard(alloc.id)
        state = self.get(node.id)
        self.job_allocs[alloc.id] = (node, alloc.task_group)
        if state is not None:
            state.groups[alloc.task_group] = state.groups.get(alloc.task_group, 0) + 1
            state.stay(alloc, usage(alloc))
            self._count_overuse(state, alloc, 1)
        self.log.append(Change(state.index if state else -1, node, alloc.task_group, 1))

    def _count_overuse(self, state: NodeState, alloc: Allocation, by: int) -> None:
        if overuse := self._overuse.get(alloc.id):
            before = state.overuse_change
            state.overuse_change = Load(
                before.cpu + by * overuse.cpu, before.memory + by * overuse.memory
            )

    def _hold_again(self, chosen: NodeState | None, successor: dict[DeviceKey, int]) -> None:
        for state, alloc in self._yielding:
            state.hold_again(alloc, usage(alloc), successor if state is chosen else None)
            self._changed(state)
        self._yielding.clear()

    def _changed(self, state: NodeState) -> None:
        self.log.append(Change(state.index, state.node, "", 0))


def _has_volumes(alloc: Allocation) -> bool:
    group = find_group(alloc.job, alloc.task_group)
    return group is not None and bool(group.volumes)
