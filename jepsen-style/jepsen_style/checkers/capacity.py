"""Check that no node is oversubscribed and no port is assigned twice, in every observed state.

Each index must also have exactly one state, and a later read must never return an older one.
"""

import collections
from collections.abc import Iterator
from typing import Any

import msgspec

from nomadpy.faults.checkers import timeline
from nomadpy.faults.checkers.result import Result, refuted
from nomadpy.faults.history import Call, History


class Has(msgspec.Struct, frozen=True, kw_only=True):
    """A node's allocatable CPU and memory in MHz and MiB, excluding reserved resources."""

    cpu: int
    memory_mb: int


class Takes(msgspec.Struct, frozen=True, kw_only=True):
    """The resources of a live allocation. Each port includes its address."""

    id: str
    name: str
    node: str
    cpu: int
    memory_mb: int
    ports: list[str] = []


class State(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a read: all live allocations at one index."""

    index: int
    nodes: dict[str, Has]
    allocs: list[Takes]


def check_capacity(history: History) -> Result:
    """`look` (value: State)."""
    seen = [c for c in history.calls("look") if c.done.type == "ok"]
    fullest = 0.0
    indexes: dict[int, tuple[State, Call]] = {}
    placed: set[str] = set()
    for call in seen:
        state = msgspec.convert(call.done.value, State)
        known, other = indexes.setdefault(state.index, (state, call))
        if known.allocs != state.allocs:
            fault = f"index {state.index} had two different states", [other, call]
            return refuted("capacity", "", fault)
        placed.update(alloc.id for alloc in state.allocs)
        excess, utilization = _check_state(state)
        fullest = max(fullest, utilization)
        if excess is not None:
            reason, allocs = excess
            return Result(
                checker="capacity",
                valid=False,
                summary=f"at index {state.index}: {reason}",
                offending=[_describe(call, alloc) for alloc in allocs],
                moments=[call.start_ns],
            )
    contradiction = timeline.contradiction(
        timeline.state(index, call) for index, call in _indexed(seen)
    )
    if contradiction is not None:
        earlier, later = (item.call for item in contradiction)
        return refuted("capacity", "", ("a later read returned an older state", [earlier, later]))
    facts: dict[str, Any] = {
        "states": len(indexes),
        "allocations": len(placed),
        "fullest_percent": round(100 * fullest),
    }
    if not placed:
        return Result(checker="capacity", valid=None, summary="nothing was placed", facts=facts)
    return Result(
        checker="capacity",
        valid=True,
        summary=f"{len(indexes)} states with {len(placed)} allocations; the fullest node was at {100 * fullest:.0f} %",
        facts=facts,
    )


def _indexed(seen: list[Call]) -> Iterator[tuple[int, Call]]:
    for call in seen:
        yield call.done.value["index"], call


def _check_state(state: State) -> tuple[tuple[str, list[Takes]] | None, float]:
    by_node: dict[str, list[Takes]] = collections.defaultdict(list)
    for alloc in state.allocs:
        by_node[alloc.node].append(alloc)
    fullest = 0.0
    for node, allocs in by_node.items():
        capacity = state.nodes.get(node)
        if capacity is None:
            return (f"node {node[:8]} does not exist but has allocations", allocs), fullest
        cpu = sum(a.cpu for a in allocs)
        memory = sum(a.memory_mb for a in allocs)
        if cpu > capacity.cpu:
            return (f"node {node[:8]} allocated {cpu} of {capacity.cpu} MHz", allocs), fullest
        if memory > capacity.memory_mb:
            return (
                f"node {node[:8]} allocated {memory} of {capacity.memory_mb} MiB",
                allocs,
            ), fullest
        fullest = max(fullest, cpu / capacity.cpu, memory / capacity.memory_mb)
        owners: dict[str, Takes] = {}
        for alloc in allocs:
            for port in alloc.ports:
                other = owners.setdefault(port, alloc)
                if other is not alloc:
                    reason = f"port {port} on node {node[:8]} was assigned twice"
                    return (reason, [other, alloc]), fullest
    return None, fullest


def _describe(call: Call, alloc: Takes) -> str:
    interval = f"{call.start_ns / 1e9:9.4f} .. {call.done.time / 1e9:9.4f} s"
    ports = f", ports {' '.join(alloc.ports)}" if alloc.ports else ""
    return (
        f"{interval}  {alloc.name} ({alloc.id[:8]}): {alloc.cpu} MHz, {alloc.memory_mb} MiB{ports}"
    )
