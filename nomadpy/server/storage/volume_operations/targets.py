"""Choose the node that a volume moves to, so that the jobs that use it can follow. Pure."""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.feature_state.volume_operations.volume_replicas import usable_replica
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.host_volume import HostVolume, host_requests, index_of, source_of
from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.capacity.fit import capacity, usage
from nomadpy.scheduler.placement.feasibility import (
    failed_constraint,
    has_driver,
    ready_nodes,
    requirements,
)
from nomadpy.server.storage.host_volumes.rules import place, why_not
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.host_volumes import uses


class Consumer(NamedTuple):
    """A task group, and the names of the host volumes that one of its allocations needs."""

    job: Job
    group: TaskGroup
    sources: frozenset[str]


def consumers(snapshot: Snapshot, volume: HostVolume) -> list[Consumer]:
    """Return the groups that request the volume by name, except those of stopped jobs."""
    return [group for group in _groups(snapshot, volume) if volume.name in group.sources]


def choose_target(snapshot: Snapshot, volume: HostVolume, node_id: str = "") -> Node:
    """Return the requested node, or the best one in the volume's pool. Raises InvalidRequestError."""
    desired = replace(volume, node_id=node_id, node_pool="" if node_id else volume.node_pool)
    fallback = place(snapshot, desired, moving_from=volume.node_id)
    if node_id:
        return fallback
    names_by_node: dict[str, set[str]] = {}
    for other in snapshot.host_volumes(volume.namespace):
        names_by_node.setdefault(_destination(other), set()).add(other.name)
    companions, obstacles = _companions(snapshot, volume), Obstacles(snapshot, volume)
    replica = usable_replica(snapshot, volume)

    def rank(node: Node) -> tuple[bool, int, int, bool, int, str]:
        names = names_by_node.get(node.id, set())
        static = {name for name, info in (node.host_volumes or {}).items() if not info.id}
        return (
            volume.name in names,
            -len(companions & (names | static)),
            len(obstacles.on(node)),
            replica is None or replica.node_id != node.id,
            len(snapshot.host_volumes_by_node(node.id)),
            node.id,
        )

    candidates = (
        node
        for node in snapshot.nodes()
        if not why_not(snapshot, desired, node, moving_from=volume.node_id)
    )
    return min(candidates, key=rank)


class Obstacles:
    """Estimates what would keep a volume's jobs off a node. The scheduler makes the decision."""

    def __init__(self, snapshot: Snapshot, volume: HostVolume) -> None:
        self._snapshot = snapshot
        self._groups = [
            (job, group, {node.id for node in ready_nodes(snapshot, job).nodes})
            for job, group, _ in consumers(snapshot, volume)
        ]
        allocs = sorted(snapshot.allocs_by_node(volume.node_id), key=lambda a: a.create_index)
        self._needed = {
            alloc.name: usage(alloc)
            for alloc in allocs
            if alloc.namespace == volume.namespace
            and alloc.client_status != "complete"
            and uses(alloc, volume)
        }

    def on(self, node: Node) -> list[str]:
        """Return a sentence for each obstacle."""
        problems = []
        for job, group, allowed in self._groups:
            prefix = f'job "{job.id}" cannot run on node {node.name}'
            drivers = sorted({task.driver for task in group.tasks or ()})
            if node.id not in allowed:
                problems.append(f"{prefix}: it is outside the job's node pool or datacenters")
            elif constraint := failed_constraint(requirements(job, group).constraints, node):
                problems.append(f"{prefix}: constraint {constraint} is not satisfied")
            elif missing := [driver for driver in drivers if not has_driver(node, driver)]:
                problems.append(f"{prefix}: the {missing[0]} driver is unavailable")
        running = (alloc for alloc in self._snapshot.allocs_by_node(node.id) if not terminal(alloc))
        amounts, limit = [*self._needed.values(), *map(usage, running)], capacity(node)
        if (
            sum(amount.cpu for amount in amounts) > limit.cpu
            or sum(amount.memory_mb for amount in amounts) > limit.memory_mb
        ):
            problems.append(f"node {node.name} lacks the CPU or memory for the volume's jobs")
        return problems


def _groups(snapshot: Snapshot, volume: HostVolume) -> Iterator[Consumer]:
    index = index_of(volume.name)
    for job in snapshot.jobs(volume.namespace):
        for group in () if job.stop else job.task_groups or ():
            if sources := frozenset(source_of(request, index) for request in host_requests(group)):
                yield Consumer(job, group, sources)


def _companions(snapshot: Snapshot, volume: HostVolume) -> set[str]:
    """Return the names of the volumes that must share a node with this one, directly or through another group."""
    names, groups = {volume.name}, [group.sources for group in _groups(snapshot, volume)]
    while linked := [sources for sources in groups if sources & names and sources - names]:
        names.update(*linked)
    return names - {volume.name}


def _destination(volume: HostVolume) -> str:
    operation = volume.operation
    if operation is not None and operation.node_id and operation.step not in ("", "cleanup"):
        return operation.node_id
    return volume.node_id
