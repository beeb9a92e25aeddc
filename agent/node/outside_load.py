"""Measure the load that no allocation has reserved, and report it once it has lasted.

Every report is a Raft write. Samples stay on the client, and a steady host reports nothing after it registers.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import NamedTuple

import msgspec

from nomadpy.agent.node.capacity import held_load
from nomadpy.agent.node.lasting import STEPS_PERCENT, WINDOWS, Lasting
from nomadpy.agent.node.overuse import OveruseTracker
from nomadpy.agent.node.pressure import MEASURE_S
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.nodes.node import Node, NodeReservedResources, NodeResources
from nomadpy.models.nodes.outside_load import (
    OUTSIDE_LOAD_ATTRIBUTE,
    OVERLOADED_ATTRIBUTE,
    OVERUSE_ATTRIBUTE,
    Load,
    format_load,
)
from nomadpy.models.nodes.overuse import format_overuse, total_of
from nomadpy.models.nodes.stats import HostStats, TasksUse
from nomadpy.runtime import logs

log = logs.get(__name__)

_MIB = 1 << 20


class Use(NamedTuple):
    """What the whole host and its tasks used in one interval. CPU is a share of the host's, from 0 to 1."""

    host_cpu: float
    tasks_cpu: float
    host_memory_mb: int
    tasks_memory_mb: int
    allocs: Mapping[str, tuple[float, int]] = frozendict()
    """The CPU and the memory of each allocation that has a task."""
    is_early: bool = False
    """The interval has not ended, but a new task uses more memory than it reserves. Only `allocs` is current."""


def unreserved_load(node: Node, use: Use, tasks: Load, stats: HostStats) -> Load:
    """Return the outside load that the node's `reserved` block does not cover. Pure.

    A node that advertises less memory or disk than its host has leaves the difference to outside load too.
    """
    total = _totals(node)
    memory = disk = 0
    if stats.memory is not None:
        unadvertised = max(0, stats.memory.total // _MIB - total.memory)
        memory = use.host_memory_mb - tasks.memory - unadvertised
    if (space := stats.alloc_dir_stats) is not None:
        unadvertised = max(0, space.size // _MIB - total.disk)
        disk = (space.size - space.available) // _MIB - tasks.disk - unadvertised
    outside = Load(round(use.host_cpu * total.cpu) - tasks.cpu, memory, disk)
    return Load(*(max(0, load - kept) for load, kept in zip(outside, _reserved(node), strict=True)))


class OutsideLoad:
    """Monitors a node's outside load. `attributes` holds the report, and `changed` is called after it changes."""

    def __init__(
        self,
        *,
        next_use: Callable[[], Awaitable[Use]],
        host_stats: Callable[[], Awaitable[HostStats]],
        node: Callable[[], Node],
        allocs: Callable[[], Iterable[Allocation]],
        tasks_disk_bytes: Callable[[], int],
        changed: Callable[[], None],
    ) -> None:
        """next_use: returns at once the first time, and then after each interval. allocs: returns the live ones."""
        self._next_use = next_use
        self._host_stats = host_stats
        self._node = node
        self._allocs = allocs
        self._tasks_disk_bytes = tasks_disk_bytes
        self._changed = changed
        self._loads: dict[str, Lasting] = {}
        self._overloads: dict[str, Lasting] = {}
        self._overuse = OveruseTracker()
        self._tasks: TasksUse | None = None
        self.attributes: dict[str, str] = {}

    async def stats(self) -> HostStats:
        """Return the host's usage, with that of its tasks in the last interval."""
        return msgspec.structs.replace(await self._host_stats(), tasks=self._tasks)

    async def run(self) -> None:
        """Measure forever. The first measurement happens before the node registers."""
        while True:
            await self.look()

    async def look(self) -> None:
        """Add one sample."""
        try:
            use = await self._next_use()
            self._add_overuse(use)
            if not use.is_early:
                async with asyncio.timeout(MEASURE_S):
                    self._add_outside(use, await self._host_stats())
        except (OSError, RuntimeError) as error:  # The host is out of files or threads.
            log.warning("failed to measure outside load", error=str(error) or "timed out")
            return
        attributes = self._report()
        if attributes != self.attributes:
            self.attributes = attributes
            log.info(
                "outside load changed",
                load=attributes.get(OUTSIDE_LOAD_ATTRIBUTE, "none"),
                overuse=attributes.get(OVERUSE_ATTRIBUTE, "none"),
                overloaded=attributes.get(OVERLOADED_ATTRIBUTE, "none"),
            )
            self._changed()

    def _add_overuse(self, use: Use) -> None:
        total = _totals(self._node())
        used = {
            alloc_id: Load(round(cpu * total.cpu), memory_mb)
            for alloc_id, (cpu, memory_mb) in use.allocs.items()
        }
        self._overuse.add(self._allocs(), used, total, is_early=use.is_early)

    def _add_outside(self, use: Use, stats: HostStats) -> None:
        node, allocated = self._node(), held_load(self._allocs())
        tasks = Load(
            round(use.tasks_cpu * _totals(node).cpu),
            use.tasks_memory_mb,
            self._tasks_disk_bytes() // _MIB,
        )
        self._tasks = TasksUse(cpu=tasks.cpu, memory_mb=tasks.memory, disk_mb=tasks.disk)
        if not self._loads:
            # Restored tasks may not have been measured yet, and must not count as outside load.
            tasks = Load(*map(max, tasks, allocated, strict=False))
        taken = total_of([allocated, *self._overuse.report().values()])
        self._add(node, unreserved_load(node, use, tasks, stats), taken)

    def _add(self, node: Node, sample: Load, allocated: Load) -> None:
        totals, reserved = _totals(node), _reserved(node)
        for index, name in enumerate(Load._fields):
            load, held = sample[index], allocated[index]
            is_overloaded = held > 0 and held + load > totals[index] - reserved[index]
            if name not in self._loads:
                # A job must not land on a busy host just because its agent is new. But starting is a CPU spike.
                self._loads[name] = Lasting(WINDOWS[index], 0 if name == "cpu" else load)
                self._overloads[name] = Lasting(WINDOWS[index], 0)
            self._loads[name].add(load, totals[index] * STEPS_PERCENT[index] / 100)
            self._overloads[name].add(int(is_overloaded), 1)

    def _report(self) -> dict[str, str]:
        load = Load(*(lasting.value for lasting in self._loads.values()))
        overuse = self._overuse.report()
        attributes = {OUTSIDE_LOAD_ATTRIBUTE: format_load(load)} if any(load) else {}
        if overuse:
            attributes[OVERUSE_ATTRIBUTE] = format_overuse(overuse)
        unreserved = total_of([load, *overuse.values()])._asdict()
        overloaded = [
            name for name, flag in self._overloads.items() if flag.value and unreserved[name]
        ]
        if overloaded:
            attributes[OVERLOADED_ATTRIBUTE] = " and ".join(overloaded)
        return attributes


def _totals(node: Node) -> Load:
    total = node.node_resources or NodeResources()
    return Load(total.cpu.cpu_shares, total.memory.memory_mb, total.disk.disk_mb)


def _reserved(node: Node) -> Load:
    reserved = node.reserved_resources or NodeReservedResources()
    return Load(reserved.cpu.cpu_shares, reserved.memory.memory_mb, reserved.disk.disk_mb)
