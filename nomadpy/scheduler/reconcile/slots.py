"""List the slots in a group that need an allocation: replacements first, then new slots with unused indexes."""

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.handover import has_started, is_retired, keeps_disk
from nomadpy.models.allocations.terminal_status import server_terminal, stopping
from nomadpy.models.jobs.job import Job, TaskGroup, done_indexes
from nomadpy.scheduler.reconcile.alloc_sets import AllocSets, replaced_while_unknown
from nomadpy.scheduler.reconcile.descriptions import LOST, MIGRATING, NOT_NEEDED, RESCHEDULED
from nomadpy.scheduler.reconcile.reconciled import Placement
from nomadpy.scheduler.reconcile.updates import same_version


def places_to_fill(
    job: Job,
    group: TaskGroup,
    sets: AllocSets,
    kept: list[Allocation],
    migrating: list[Allocation],
    *,
    downgrade: bool,
) -> list[Placement]:
    """Return the slots to fill: replacements first, then new ones with the lowest free indexes."""
    open_slots = group.count - len(kept) - len(migrating)
    used = {alloc_index(alloc) for alloc in [*kept, *migrating]}
    if job.done_indexes:
        done = done_indexes(job, group)
        open_slots -= len(done)
        used |= done
    placements: list[Placement] = []
    for alloc, rescheduled in _to_replace(sets, group, kept):
        if len(placements) >= open_slots:
            break
        index = alloc_index(alloc)
        if index in used or not 0 <= index < group.count or (downgrade and is_canary(alloc)):
            # A canary's replacement is also a canary.
            continue
        used.add(index)
        placements.append(
            Placement(
                name=alloc.name,
                group=group,
                previous=alloc,
                rescheduled=rescheduled,
                downgrade=downgrade,
            )
        )
    index = 0
    while len(placements) < open_slots:
        if index not in used:
            placements.append(Placement(name=f"{job.id}.{group.name}[{index}]", group=group))
        index += 1
    return placements


def _to_replace(
    sets: AllocSets, group: TaskGroup, kept: list[Allocation]
) -> list[tuple[Allocation, bool]]:
    replaced = [(alloc, True) for alloc in sets.failed_now]
    replaced += [(alloc, False) for alloc in sets.lost]
    replaced += [
        (alloc, False) for alloc in sets.disconnecting if replaced_while_unknown(alloc, group)
    ]
    present = {alloc.id for alloc in kept}
    replaced += [(alloc, False) for alloc in sets.unknown if alloc.next_allocation not in present]
    return replaced


def after_taken(
    places: list[Placement], allocs: list[Allocation], *, downgrade: bool
) -> list[Placement]:
    """Link new slots to allocations that were taken from the group and could not be replaced at the time.

    They existed before, so they are restored even while a deployment is halted or waiting for canaries.
    """
    displaced = {
        alloc.name: alloc
        for alloc in sorted(allocs, key=lambda alloc: (alloc.create_index, alloc.id))
        if server_terminal(alloc)
        and not alloc.next_allocation
        and not is_canary(alloc)
        # A stopped allocation is also lost if its node fails before it exits.
        and alloc.desired_description != NOT_NEEDED
        and (
            alloc.client_status == "lost"
            or alloc.desired_status == "evict"
            or alloc.desired_description == MIGRATING
        )
    }
    return [
        msgspec.structs.replace(placement, previous=displaced[placement.name], downgrade=downgrade)
        if placement.previous is None and placement.name in displaced
        else placement
        for placement in places
    ]


def unplaced_retries(job: Job, allocs: Iterable[Allocation]) -> dict[str, Allocation]:
    """Return the failed allocations that an earlier pass stopped without finding a node for their replacements, by name."""
    latest = {alloc.name: alloc for alloc in sorted(allocs, key=by_name)}
    return {
        name: alloc
        for name, alloc in latest.items()
        if alloc.desired_description == RESCHEDULED
        and not alloc.next_allocation
        and same_version(alloc.job, job)
    }


def as_retries(places: list[Placement], job: Job, allocs: list[Allocation]) -> list[Placement]:
    """Link new slots to their unplaced retries, so that a wait resets neither the attempts nor the nodes to avoid."""
    failed = unplaced_retries(job, allocs)
    return [
        msgspec.structs.replace(place, previous=failed[place.name], rescheduled=True)
        if place.previous is None and place.name in failed
        else place
        for place in places
    ]


def with_predecessors(places: list[Placement], allocs: list[Allocation]) -> list[Placement]:
    """Link new slots to their last allocations, if those were stopped in an earlier pass and have something to hand over."""
    if not places or not allocs:
        return places
    latest = {alloc.name: alloc for alloc in sorted(allocs, key=by_name) if not is_canary(alloc)}

    def linked(place: Placement) -> Placement:
        last = latest.get(place.name)
        if place.previous is not None or last is None or not server_terminal(last):
            return place
        has_disk = keeps_disk(last) and not is_retired(last)
        if not (has_disk or _may_still_run(last, by_id)):
            return place
        # Only the handover carries over, not the reschedule attempts.
        return msgspec.structs.replace(
            place, previous=msgspec.structs.replace(last, reschedule_tracker=None)
        )

    by_id = {alloc.id: alloc for alloc in allocs}
    return [linked(place) for place in places]


def _may_still_run(alloc: Allocation | None, by_id: dict[str, Allocation]) -> bool:
    """Whether the allocation, or a predecessor that it was waiting for, is still stopping."""
    while alloc is not None and not stopping(alloc):
        alloc = None if has_started(alloc) else by_id.get(alloc.previous_allocation)
    return alloc is not None


def without_interrupted(
    places: list[Placement], job: Job, allocs: list[Allocation], lost: list[Allocation]
) -> list[Placement]:
    """Drop the slots whose last run was cut short, for a group with `on_interruption = "fail"`."""
    latest = {alloc.name: alloc for alloc in sorted(allocs, key=by_name)}
    lost_ids = {alloc.id for alloc in lost}
    causes = (LOST, MIGRATING) if job.type == "batch" else (LOST,)
    interrupted = {
        name
        for name, alloc in latest.items()
        if same_version(alloc.job, job)
        and (alloc.id in lost_ids or alloc.desired_description in causes)
    }
    return [placement for placement in places if placement.name not in interrupted]


def is_canary(alloc: Allocation) -> bool:
    """Whether the allocation was placed as a canary."""
    return alloc.deployment_status is not None and alloc.deployment_status.canary


def by_name(alloc: Allocation) -> tuple[int, int, str]:
    """The order in which a group's allocations are considered: by index, the oldest first."""
    return alloc_index(alloc), alloc.create_index, alloc.id
