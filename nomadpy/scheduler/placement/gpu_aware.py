"""Score how usable a node's devices remain after a placement, for the `gpu-aware` algorithm. Pure.

A free device is usable as long as its node has the CPU and memory that tasks typically need per device. The score
counts how many devices an allocation would strand, and ties go to the fullest node. Typical CPU and memory are
learned from the allocations that have devices. All of a node's devices count equally, regardless of type.

`./run bench fragmentation` measures the effect. The idea comes from "Beware of Fragmentation" (USENIX ATC 2023),
whose metric checks whether one more job of each expected kind would fit. That requires a list of those jobs, and it
misses that eight GPUs with enough CPU for three can serve only three.

`usual` derives the typical per-device usage from a view's totals, and `score` scores one node. See
capacity/devices.py for device assignment and node_table.py for the totals.
"""

import math
from typing import NamedTuple

from nomadpy.scheduler.capacity.devices import WHOLE

_STEPS = 4
"""Steps per doubling of typical usage. Coarse steps keep the value stable, so dependent scores can be cached."""
_UTILIZATION_WEIGHT = 0.1
"""The weight of fullness, in stranded devices: the advantage of a node with full CPU, memory or devices over an empty one."""
_NO_DEVICES_REQUESTED = 2.0
"""How much emptier a node without devices may be and still come first for a task that wants none."""


class PerDevice(NamedTuple):
    """Typical CPU (MHz) and memory (MiB) per device."""

    cpu: float
    memory_mb: float


class Beside(NamedTuple):
    """Totals across allocations or nodes that have devices: MHz, MiB, and thousandths of devices."""

    cpu: int = 0
    memory_mb: int = 0
    milli: int = 0

    def plus(self, cpu: int, memory_mb: int, milli: int) -> Beside:
        """Return the totals with these amounts added. Negative amounts subtract."""
        return Beside(self.cpu + cpu, self.memory_mb + memory_mb, self.milli + milli)


def usual(held: Beside, there: Beside) -> PerDevice:
    """Return typical per-device usage, based on allocations or, if none has devices, on node capacity."""
    known = held if held.milli > 0 else there
    if known.milli <= 0:
        return PerDevice(1.0, 1.0)
    return PerDevice(
        _coarse(known.cpu * WHOLE / known.milli), _coarse(known.memory_mb * WHOLE / known.milli)
    )


def _coarse(amount: float) -> float:
    return math.exp2(round(math.log2(max(amount, 1.0)) * _STEPS) / _STEPS)


def stranded(free: float, cpu: int, memory_mb: int, beside: PerDevice) -> float:
    """Return how many of the `free` devices a typical task could not use for lack of CPU (MHz) or memory (MiB)."""
    return max(0.0, free - min(cpu / beside.cpu, memory_mb / beside.memory_mb))


class Node(NamedTuple):
    """A node's total and free CPU (MHz), memory (MiB), and devices."""

    cpu: int
    memory_mb: int
    devices: int
    free_cpu: int
    free_memory_mb: int
    free_devices: float


def score(node: Node, cpu: int, memory_mb: int, devices: float, beside: PerDevice) -> float:
    """Score taking CPU (MHz), memory (MiB), and devices from a node: near 1 is best, 0.5 is neutral, and near 0 is worst.

    The amounts must not exceed what is free.
    """
    free_cpu, free_memory = node.free_cpu - cpu, node.free_memory_mb - memory_mb
    empty = _share(free_cpu, node.cpu) + _share(free_memory, node.memory_mb)
    penalty = 0.0
    if node.devices:
        free = max(0.0, node.free_devices - devices)
        before = stranded(node.free_devices, node.free_cpu, node.free_memory_mb, beside)
        penalty = stranded(free, free_cpu, free_memory, beside) - before
        empty += free / node.devices
        if not devices:
            empty += _NO_DEVICES_REQUESTED
    return 1.0 / (1.0 + math.exp(penalty + _UTILIZATION_WEIGHT * empty))


def _share(free: int, total: int) -> float:
    return free / total if total > 0 else 0.0
