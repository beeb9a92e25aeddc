"""Limit how many allocations a job can place while frameworks compete for the same free resources.

The job takes part in the same progressive filling that generates offers (drf.py) and places what it is awarded. It
yields only resources that can be offered to a framework now. If the framework declines them, the job's next pass
takes them.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.frameworks.framework import Size
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.scheduler.capacity.fit import usage
from nomadpy.scheduler.capacity.reservations import Owner, Reservations, owner_of, size_of
from nomadpy.scheduler.offers import drf
from nomadpy.scheduler.placement.cluster import Cluster
from nomadpy.scheduler.placement.group_placer import GroupPlacer

FAIR_SHARE = "fair share: offered to frameworks first"
"""The reason shown in a throttled group's metrics."""


class Contention(msgspec.Struct, frozen=True):
    """The frameworks that want offers, the cluster's capacity, and each owner's usage, as of one snapshot."""

    frameworks: list[drf.Claimant]
    total: Size
    used: dict[Owner, Size]


def held_back(evaluation: Evaluation) -> bool:
    """Whether a blocked evaluation has left resources to frameworks."""
    metrics = (evaluation.failed_tg_allocs or {}).values()
    return any(FAIR_SHARE in (metric.constraint_filtered or ()) for metric in metrics)


def allowance(
    contention: Contention,
    cluster: Cluster,
    job: Job,
    placer: GroupPlacer,
    planned: Iterable[tuple[Allocation | None, Allocation | None]],
) -> int:
    """Return how many more allocations the job's fair share allows the placer's group, or UNLIMITED for all that fit.

    planned: (before, after) pairs for the allocation changes that are not in the snapshot yet.
    """
    reservations = Reservations(cluster.snapshot)
    states = [cluster.state(index) for index in range(len(cluster.view.rows))]
    usable = {
        state.node.id: state
        for state in states
        if not placer.ask.shortage(state) and not placer.feasibility.problem(state.node)
    }
    if not usable:
        return drf.UNLIMITED
    # Frameworks are served first from nodes that are of no use to the job.
    states.sort(key=lambda state: state.node.id in usable)
    rooms = [drf.Room(state.node, drf.free_of(state)) for state in states]
    for room, state in zip(rooms, states, strict=True):
        if room.node.id in reservations.by_node:
            room.reserved = reservations.unused(room.node.id, state.wanted())
    unit = size_of(placer.ask.amount(states[-1].have))
    rejected = {room.node.id: drf.EVERYTHING for room in rooms if room.node.id not in usable}
    job_claimant = drf.Claimant(
        owner=owner_of(job), role=job.namespace, unit=unit, refused=rejected
    )
    uncontended_units = sum(
        drf.units_in(room.open_to(job_claimant.role), unit) for room in rooms[len(rejected) :]
    )
    used = drf.Usage(cluster.snapshot, contention.total, contention.used)
    for before, after in planned:
        for alloc, times in ((before, -1), (after, 1)):
            if alloc is not None and not terminal(alloc):
                used.add(owner_of(alloc), size_of(usage(alloc)), times)
    grants = drf.fill([job_claimant, *contention.frameworks], rooms, used)
    fair = sum(
        drf.units_in(size, unit)
        for (owner, _), size in grants.items()
        if owner == job_claimant.owner
    )
    return fair if fair < uncontended_units else drf.UNLIMITED
