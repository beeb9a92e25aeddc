"""Track a group's canaries: which exist, which are no longer needed, and what to name new ones.

A canary is an allocation of the new version that runs alongside the old version. Nothing else from the new version
is placed until the group is promoted; then the old allocations that share the canaries' names are stopped first.
Promotion is decided elsewhere.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.service import UNVERIFIED
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.scheduling.deployment import Deployment, DeploymentState
from nomadpy.scheduler.reconcile.alloc_sets import AllocSets
from nomadpy.scheduler.reconcile.updates import needs_replacement, only_resizes, same_version
from nomadpy.scheduler.snapshot import Snapshot

NEEDS_PROMOTION = "Deployment is running but requires manual promotion"
AUTO_PROMOTION = "Deployment is running pending automatic promotion"


class CanarySet(msgspec.Struct):
    """A group's canaries.

    present: sorted by name. canarying: they are awaiting promotion, which blocks the rest of the update. failed: to
    be replaced now with new canaries.
    """

    present: list[Allocation] = []
    failed: list[Allocation] = []
    canarying: bool = False

    @property
    def ids(self) -> frozenset[str]:
        """The IDs of the existing canaries."""
        return frozenset(alloc.id for alloc in self.present)


def unneeded(old: Deployment | None, current: Deployment | None) -> frozenset[str]:
    """Return the ids of canaries that were never promoted and belong to an older deployment, or to one that failed."""
    ids: set[str] = set()
    for deployment in (old, current if current and current.status == "failed" else None):
        for state in (deployment.task_groups or {}).values() if deployment else ():
            if not state.promoted:
                ids.update(state.placed_canaries or ())
    return frozenset(ids)


def canary_set(
    state: DeploymentState | None, kept: Iterable[Allocation], failed: Iterable[Allocation]
) -> CanarySet:
    """Return the canaries among the group's kept allocations, and among the failed ones that can be replaced now."""
    if state is None:
        return CanarySet()
    placed = frozenset(state.placed_canaries or ())
    return CanarySet(
        present=[alloc for alloc in kept if alloc.id in placed],
        failed=[alloc for alloc in failed if alloc.id in placed],
        canarying=bool(state.desired_canaries) and not state.promoted,
    )


def take_out_moving(sets: AllocSets, state: DeploymentState | None) -> list[Allocation]:
    """Remove migrating and lost canaries from the sets. They are stopped and replaced with new canaries."""
    placed = frozenset(state.placed_canaries or ()) if state and not state.promoted else frozenset()
    moving = [alloc for alloc in sets.migrating if alloc.id in placed]
    sets.migrating = [alloc for alloc in sets.migrating if alloc.id not in placed]
    return moving


def standing_by(
    job: Job,
    deployment: Deployment | None,
    state: DeploymentState | None,
    kept: list[Allocation],
    snapshot: Snapshot,
) -> list[Allocation]:
    """Return the old allocations that promoted canaries have replaced, but that stay until all new ones get requests.

    Nomad stops them at the promotion, so each later step runs one instance short. The formats that stacks are converted from
    promise to start each new instance before an old one stops.
    """
    if deployment is None or state is None or not (is_converted(job.meta) and state.promoted):
        return []
    if deployment.status not in ("running", "paused"):
        return []
    services = snapshot.services_by_job(job.namespace, job.id)
    is_verified = all(row.status != UNVERIFIED for row in services)
    if is_verified and state.healthy_allocs >= state.desired_total:
        return []
    live = [alloc for alloc in kept if not terminal(alloc)]
    canary_ids = frozenset(state.placed_canaries or ())
    canary_names = {alloc.name for alloc in live if alloc.id in canary_ids}
    return [
        alloc for alloc in live if alloc.name in canary_names and not same_version(alloc.job, job)
    ]


def missing(
    job: Job,
    group: TaskGroup,
    state: DeploymentState | None,
    canaries: CanarySet,
    destructive: list[Allocation],
) -> int:
    """Return how many canaries the group still needs."""
    update = group.update
    if job.type != "service" or update is None or update.max_parallel <= 0:
        return 0
    if job.stable and not canaries.canarying:
        # This version is known to be good, so reverting to it does not need promotion.
        return 0
    # The old version may have no allocations right now, because all were lost and are being replaced.
    if not destructive and not canaries.canarying:
        return 0
    if state is not None and state.promoted:
        return 0
    return max(0, update.canary - len(canaries.present))


def await_promotion(
    job: Job, group: TaskGroup, state: DeploymentState | None, kept: Iterable[Allocation]
) -> bool:
    """Return whether this version of the group needs canaries that have not been promoted, or have not been placed yet."""
    if group.count <= 0:
        return False
    if state is not None:
        return bool(state.desired_canaries) and not state.promoted
    by_version = {(alloc.job.create_index, alloc.job.version): alloc for alloc in kept if alloc.job}
    outdated = [
        alloc
        for alloc in by_version.values()
        if alloc.job is not None
        and needs_replacement(alloc.job, job, group.name)
        and not only_resizes(alloc.job, job, group.name)
    ]
    return missing(job, group, None, CanarySet(), outdated) > 0


def names(
    job: Job,
    group: TaskGroup,
    number: int,
    canaries: CanarySet,
    destructive: list[Allocation],
    used: Iterable[Allocation],
) -> list[str]:
    """Return names for new canaries: those of allocations that will be replaced, then free ones, then beyond the count."""
    canary_indexes = {alloc_index(alloc) for alloc in canaries.present}
    occupied = {alloc_index(alloc) for alloc in used}
    preferred = sorted({alloc_index(alloc) for alloc in destructive} - {-1})
    free = [index for index in range(group.count) if index not in occupied]
    extra_indexes = range(group.count, group.count + number + len(canary_indexes))
    chosen: list[int] = []
    for index in (*preferred, *free, *extra_indexes):
        if len(chosen) == number:
            break
        if index not in canary_indexes and index not in chosen:
            chosen.append(index)
    return [f"{job.id}.{group.name}[{index}]" for index in chosen]


def described(deployment: Deployment) -> Deployment:
    """Return a new deployment whose description says what it is waiting for."""
    waiting = [
        state
        for state in (deployment.task_groups or {}).values()
        if state.desired_canaries and not state.promoted
    ]
    if not waiting:
        return deployment
    text = AUTO_PROMOTION if all(state.auto_promote for state in waiting) else NEEDS_PROMOTION
    return msgspec.structs.replace(deployment, status_description=text)
