"""Reconcile a system or sysbatch job's allocations on each node.

An ineligible node keeps its allocations but gets no new ones. Allocations are stopped on nodes that no longer match
the job's datacenters, node pool, or constraints.
"""

from collections.abc import Callable, Iterable, Mapping

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.outcome import has_finished
from nomadpy.models.allocations.terminal_status import server_terminal, terminal
from nomadpy.models.jobs.job import Job, TaskGroup, find_group
from nomadpy.models.nodes.node import Node, pressure_of
from nomadpy.models.scheduling.plan import AllocStop
from nomadpy.scheduler.job_nodes import in_pool
from nomadpy.scheduler.reconcile.alloc_sets import (
    disconnect_rules,
    lost_while_stopping,
)
from nomadpy.scheduler.reconcile.descriptions import LOST, NOT_NEEDED
from nomadpy.scheduler.reconcile.updates import needs_replacement, same_version
from nomadpy.scheduler.snapshot import Snapshot

TAINTED = "alloc not needed as node is tainted"


class NodePlace(msgspec.Struct, frozen=True):
    """A group to start on a node.

    previous: the terminal or stopping allocation that it replaces, if any. rescheduled: that allocation failed.
    """

    group: str
    node_id: str
    previous: Allocation | None = None
    rescheduled: bool = False


class NodeWork(msgspec.Struct):
    """The work to do, ordered by node and group. The dicts hold per-group counts for plan annotations.

    failed: failed allocations that are not being replaced now. later: the subset scheduled for later replacement.
    """

    stops: list[AllocStop] = []
    places: list[NodePlace] = []
    in_place: list[Allocation] = []
    destructive: list[Allocation] = []
    failed: list[Allocation] = []
    later: list[tuple[Allocation, int]] = []
    ignored: dict[str, int] = {}
    stopped: dict[str, int] = {}
    migrated: dict[str, int] = {}


def reconcile_nodes(
    job: Job | None,
    targets: Mapping[str, Node],
    allocs: Iterable[Allocation],
    snapshot: Snapshot,
    feasible: Callable[[Node, str], bool],
    next_try: Callable[[Allocation, TaskGroup], int | None],
    can_resize: Callable[[Allocation], bool] = lambda _: False,
) -> NodeWork:
    """Return the work to do on each node.

    targets: the job's ready nodes. feasible: whether a node can run a group, ignoring capacity. next_try: when to
    replace a failed allocation: 0 for now, None for never, or a time in nanoseconds. can_resize: whether a resize in
    place can spare an allocation its replacement.
    """
    allocs = list(allocs)
    work = NodeWork(stops=lost_while_stopping(allocs, snapshot))
    live: dict[tuple[str, str], list[Allocation]] = {}
    finished: dict[tuple[str, str], Allocation] = {}
    for alloc in sorted(allocs, key=lambda alloc: (alloc.create_index, alloc.id)):
        key = (alloc.node_id, alloc.task_group)
        if terminal(alloc):
            finished[key] = alloc
        else:
            live.setdefault(key, []).append(alloc)
    for (node_id, group), present in sorted(live.items()):
        # Duplicates are left over from a failure; keep the newest.
        for extra in present[:-1]:
            _stop(work, extra, NOT_NEEDED)
        _reconcile_alloc(
            work, job, snapshot.node(node_id), group, present[-1], feasible, can_resize
        )
    if job is None or job.stop:
        return work
    for node_id, node in targets.items():
        for task_group in job.task_groups or ():
            key = (node_id, task_group.name)
            present_alloc = live[key][-1] if key in live else None
            stays = present_alloc is not None and not _is_migrating(present_alloc)
            if task_group.count <= 0 or stays or not feasible(node, task_group.name):
                continue
            if present_alloc is not None:
                # `alloc stop` on a node that stays eligible: there is nowhere else to move it.
                work.places.append(NodePlace(task_group.name, node_id, present_alloc))
                continue
            before = finished.get(key)
            if before is not None and _done(before, job):
                _add(work.ignored, task_group.name)
                continue
            if before is None or server_terminal(before):
                work.places.append(NodePlace(group=task_group.name, node_id=node_id))
                continue
            failed = before.client_status == "failed" and same_version(before.job, job)
            when_ns = next_try(before, task_group) if failed else 0
            if when_ns == 0:
                work.places.append(NodePlace(task_group.name, node_id, before, failed))
                continue
            work.failed.append(before)
            _add(work.ignored, task_group.name)
            if when_ns is not None and not before.followup_eval_id:
                work.later.append((before, when_ns))
    return work


def _reconcile_alloc(
    work: NodeWork,
    job: Job | None,
    node: Node | None,
    group: str,
    alloc: Allocation,
    feasible: Callable[[Node, str], bool],
    can_resize: Callable[[Allocation], bool],
) -> None:
    """Decide what to do with one live allocation."""
    job_group = find_group(job, group) if job is not None and not job.stop else None
    if (
        node is None
        or node.status == "down"
        or (node.status == "disconnected" and disconnect_rules(job_group).lost_after_ns is None)
    ):
        _stop(work, alloc, LOST, client_status="lost")
    elif job is None or job_group is None or job_group.count <= 0:
        _stop(work, alloc, NOT_NEEDED)
    elif _is_migrating(alloc):
        _add(work.migrated, group)
        _stop(work, alloc, TAINTED, counted=False)
    elif node.status == "disconnected":
        _add(work.ignored, group)
    elif not in_pool(job, node) or not (
        feasible(node, group) or (same_version(alloc.job, job) and _driver_is_down(node, job_group))
    ):
        _stop(work, alloc, NOT_NEEDED)
    elif alloc.job is None or same_version(alloc.job, job):
        _add(work.ignored, group)
    elif node.scheduling_eligibility == "ineligible" or pressure_of(node):
        # The node accepts no new allocations, so the update has to wait.
        _add(work.ignored, group)
    elif needs_replacement(alloc.job, job, group) and not can_resize(alloc):
        work.destructive.append(alloc)
    else:
        work.in_place.append(alloc)


def stop_surplus(work: NodeWork, admit: Callable[[Allocation], bool]) -> None:
    """Stop the allocations that violate a new distinct_* constraint."""
    updated, work.in_place = work.in_place, []
    for alloc in updated:
        if admit(alloc):
            work.in_place.append(alloc)
        else:
            _stop(work, alloc, NOT_NEEDED)


def _driver_is_down(node: Node, group: TaskGroup) -> bool:
    """Tasks outlive a driver outage, such as a slow health check while the agent restarts."""
    drivers = node.drivers or {}
    return any(
        task.driver in drivers and not drivers[task.driver].healthy for task in group.tasks or ()
    )


def _is_migrating(alloc: Allocation) -> bool:
    return alloc.desired_transition is not None and bool(alloc.desired_transition.migrate)


def _done(alloc: Allocation, job: Job) -> bool:
    """Whether this version of a sysbatch job has finished on the node."""
    if job.type != "sysbatch" or not has_finished(alloc):
        return False
    if alloc.job is None or same_version(alloc.job, job):
        return True
    return not needs_replacement(alloc.job, job, alloc.task_group)


def _stop(
    work: NodeWork,
    alloc: Allocation,
    description: str,
    *,
    client_status: str = "",
    counted: bool = True,
) -> None:
    if counted:
        _add(work.stopped, alloc.task_group)
    work.stops.append(
        AllocStop(
            alloc_id=alloc.id,
            node_id=alloc.node_id,
            description=description,
            client_status=client_status,
        )
    )


def _add(counts: dict[str, int], group: str) -> None:
    counts[group] = counts.get(group, 0) + 1
