"""Keep the allocations on an unresponsive node for as long as nothing can replace them.

Their tasks may still be running, as during a slow agent restart. Marking them lost would only make the returning agent kill them, so
they become unknown instead. Every later pass tries to replace them again, and marks them lost when it succeeds.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import UNREPLACED, is_declared_lost
from nomadpy.models.allocations.lease import lease_s
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.scheduling.plan import AllocStop
from nomadpy.scheduler.availability import is_moving
from nomadpy.scheduler.reconcile.alloc_sets import disconnect_rules
from nomadpy.scheduler.reconcile.descriptions import ABANDONED, LOST
from nomadpy.scheduler.reconcile.reconciled import Placement
from nomadpy.scheduler.snapshot import Snapshot


def keep_unreplaced(
    stops: dict[str, AllocStop],
    wanted: Iterable[Placement],
    placed: list[Allocation],
    snapshot: Snapshot,
) -> None:
    """Withdraw the stops of lost allocations whose replacements were wanted but not placed."""
    lost = {stop.alloc_id for stop in stops.values() if stop.description in (LOST, ABANDONED)}
    # Other placements may have used the quota that the stops release.
    if not lost or (placed and snapshot.quota_of(placed[0].namespace) is not None):
        return
    lost -= {alloc.previous_allocation for alloc in placed}
    for alloc in (placement.previous for placement in wanted):
        if alloc is None or alloc.id not in lost:
            continue
        if stops[alloc.id].description == ABANDONED:
            # Its client is connected, and would only report it as running again.
            if not is_moving(alloc):
                del stops[alloc.id]
        elif _may_resume(alloc, snapshot):
            _keep(stops, alloc)


def keep_with_volumes(
    stops: dict[str, AllocStop], job: Job, live: list[Allocation], snapshot: Snapshot
) -> None:
    """Withdraw the stops of a system job's lost allocations that have a volume.

    Stateless ones are lost as in Nomad, so that nodes that never return hold no quota. One that its deployment
    still waits for is lost too, so that the deployment can finish.
    """
    for alloc in live:
        if alloc.id not in stops or stops[alloc.id].description != LOST:
            continue
        group, status = find_group(job, alloc.task_group), alloc.deployment_status
        is_settled = not alloc.deployment_id or (status is not None and status.healthy)
        if group and group.count and group.volumes and is_settled and _may_resume(alloc, snapshot):
            _keep(stops, alloc)


def _keep(stops: dict[str, AllocStop], alloc: Allocation) -> None:
    if alloc.client_status == "unknown":
        del stops[alloc.id]
    else:
        stops[alloc.id] = msgspec.structs.replace(
            stops[alloc.id],
            desired_status="run",
            client_status="unknown",
            description=UNREPLACED,
        )


def _may_resume(alloc: Allocation, snapshot: Snapshot) -> bool:
    group = find_group(alloc.job, alloc.task_group)
    node = snapshot.node(alloc.node_id)
    if group is None or node is None or alloc.client_status == "pending":
        return False
    if is_declared_lost(node):
        return False
    if is_moving(alloc) or lease_s(alloc) or disconnect_rules(group).lost_after_ns:
        return False
    # A CSI volume is released only by a terminal allocation, and the replacement may be waiting for it.
    return all(request.type != "csi" for request in (group.volumes or {}).values())
