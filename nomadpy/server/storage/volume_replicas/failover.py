"""Decide when to recover volumes whose owner has agreed to it in advance, and which allocations that fences. Pure."""

from collections.abc import Sequence

from nomadpy.feature_state.service_faults import announced_jobs, faulted_hosts
from nomadpy.feature_state.volume_operations.volume_replicas import replica_on, usable_replica
from nomadpy.models.allocations.allocation import Allocation, DesiredTransition
from nomadpy.models.allocations.lease import lease_s
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.units import SECOND, duration_in_words
from nomadpy.server.storage.volume_operations.progress import CANCELED
from nomadpy.server.storage.volume_operations.recovery import writer_risk
from nomadpy.server.storage.volume_operations.relocation_plans import RelocationPlan, plan_promotion
from nomadpy.server.workloads.fencing.rules import fence_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import LEASES
from nomadpy.state.tables import restore_mode
from nomadpy.state.tables.host_volumes import users_of
from nomadpy.state.tables.restarts import is_restarting

_RETRY_AFTER = 60 * SECOND


def max_age_of(members: Sequence[HostVolume]) -> int:
    """Return the strictest limit in a set, or 0 if failover is off."""
    ages = (member.replication.failover_max_age for member in members if member.replication)
    return min(filter(None, ages), default=0)


def fence_changes(snapshot: Snapshot, fenced: Sequence[HostVolume]) -> dict[str, DesiredTransition]:
    """Return the transitions after which exactly the users of these volumes hold a lease for failover."""
    wanted = {alloc_id for volume in fenced for alloc_id in users_of(snapshot, volume)}
    leases, changes = snapshot.rows(LEASES), {}
    for alloc in filter(None, map(snapshot.alloc, sorted(wanted.union(leases.keys())))):
        if terminal(alloc) or _is_marked(alloc) == (alloc.id in wanted):
            continue
        # The record of a lease that was just withdrawn would vouch for a watchdog that is no longer armed.
        if lease_s(alloc) or leases.get(alloc.id) is None:
            changes[alloc.id] = DesiredTransition(fence=alloc.id in wanted)
    return changes


def is_node_lost(snapshot: Snapshot, volume: HostVolume) -> bool:
    """Whether the volume's node is down or gone."""
    node = snapshot.node(volume.node_id)
    return node is None or node.status in ("down", "disconnected")


def plan_failover(
    snapshot: Snapshot, members: Sequence[HostVolume], now_ns: int
) -> RelocationPlan | str:
    """Return the recovery that a failure of the set's node leads to, or the reason that there is none.

    `members` includes the volumes that are not replicated, and starts with one that is.
    """
    newest = usable_replica(snapshot, members[0])
    if newest is None or (node := snapshot.node(newest.node_id)) is None:
        return "no node that is up has a replica"
    rows = [replica_on(snapshot, member.id, node.id) for member in members]
    stored = [
        (member, [row.generation] if row and row.generation and not row.retired else [])
        for member, row in zip(members, rows, strict=True)
    ]
    try:
        plan = plan_promotion(snapshot, stored, node, "", now_ns)
    except NomadError as error:
        return error.message
    age = now_ns - min(generation.time for generation in plan.generations.values())
    if -age > max_age_of(members):
        return "the replica is dated in the future, so its age is unknown"
    if age > max_age_of(members):
        return f"the replica is {duration_in_words(age)} old, which exceeds the limit"
    # Discarding writes is pointless unless the service can run afterward.
    reasons = [
        *plan.summary.warnings,
        *(_hindrance(snapshot, member, now_ns) for member in members),
    ]
    return next(filter(None, reasons), plan)


def _hindrance(snapshot: Snapshot, volume: HostVolume, now_ns: int) -> str:
    if volume.is_being_replaced:
        return "a move, restore or recovery is in progress"
    if not is_node_lost(snapshot, volume):
        for alloc in filter(None, map(snapshot.alloc, users_of(snapshot, volume))):
            if fence_of(snapshot, alloc).state == "unfenced":
                return f'allocation {alloc.id[:8]} of job "{alloc.job_id}" is not fenced yet'
        return ""
    if restore_mode.is_isolated(snapshot):
        return "the cluster is being restored"
    node, last = snapshot.node(volume.node_id), volume.operation
    if reason := _expected_absence(snapshot, volume, now_ns):
        return reason
    if last is not None and last.kind == "recover" and last.error:
        is_same_outage = node is None or last.end_time // SECOND >= node.status_updated_at
        if last.error.startswith(CANCELED) and is_same_outage:
            return "the recovery was canceled"
        if now_ns - last.end_time < _RETRY_AFTER:
            return f"the last recovery failed: {last.error}"
    return writer_risk(snapshot, volume)


def _expected_absence(snapshot: Snapshot, volume: HostVolume, now_ns: int) -> str:
    if (node := snapshot.node(volume.node_id)) is None:
        return ""
    if node.name in faulted_hosts(snapshot, now_ns):
        return f"a fault was injected into node {node.name}"
    if is_restarting(snapshot, node.name, now_ns):
        return f"node {node.name} has announced a restart"
    for namespace, job_id in sorted(announced_jobs(snapshot, now_ns)):
        job = snapshot.job(namespace, job_id) if namespace == volume.namespace else None
        for group in (job.task_groups if job else None) or ():
            sources = {request.source for request in (group.volumes or {}).values()}
            # The name of a per-allocation volume ends in its index.
            if sources & {volume.name, volume.name.partition("[")[0]}:
                return f'a resilience test of job "{job_id}" is running'
    return ""


def _is_marked(alloc: Allocation) -> bool:
    return alloc.desired_transition is not None and bool(alloc.desired_transition.fence)
