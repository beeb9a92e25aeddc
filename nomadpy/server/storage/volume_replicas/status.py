"""Describe how well a set of volumes is protected, from what nodes have confirmed. Pure."""

from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.feature_state.volume_operations.volume_replicas import replica_on, usable_replica
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_conflict import conflict_of
from nomadpy.models.nodes.volume_replica import ONLY_NODE, ReplicationStatus, VolumeReplica
from nomadpy.runtime.units import SECOND, duration_in_words
from nomadpy.server.storage.host_volumes.rules import replica_problem
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.server.storage.volume_replicas import failover, placement, schedule
from nomadpy.state.engine.snapshot import Snapshot

_LATE = 300 * SECOND
_ADD_NODE = "Add a host with `nomadpy cluster add -client USER@HOST`."
_SHORTER_PAUSE = (
    "Keep volumes on XFS or Btrfs, use `nomadpy postgres` for PostgreSQL, or turn replication off and back "
    "up a dump from a before-backup command."
)


def status_of(
    snapshot: Snapshot, members: Sequence[HostVolume], now_ns: int, sets: VolumeSets | None = None
) -> ReplicationStatus:
    """Return the status of the first volume of a set. sets: those of this snapshot, if the caller has them."""
    volume = members[0]
    if not volume.is_replicated:
        return _with_newest(
            snapshot, volume, ReplicationStatus(state="off", policy=volume.replication)
        )
    replicated = [member for member in members if member.is_replicated]
    target = placement.choose_node(snapshot, replicated, now_ns, sets)
    attempt = replica_on(snapshot, volume.id, target.id) if target else None
    problem, remedy = _node_problem(snapshot, replicated, target)
    is_stalled = bool(problem)
    if attempt and target and not problem:
        problem, remedy = _attempt_problem(attempt, target)
        is_stalled = attempt.epoch == volume.epoch and schedule.keeps_failing(attempt)
    pause = attempt.pause if attempt else 0
    status = ReplicationStatus(
        state="pending" if target else "no-node",
        policy=volume.replication,
        next_node_name=target.name if target else "",
        interval=schedule.interval_of(replicated, pause),
        pause=pause,
        problem=problem,
        remedy=remedy,
        is_stalled=is_stalled,
        failover_max_age=failover.max_age_of(members),
        volume_names=tuple(member.name for member in replicated),
    )
    if status.failover_max_age and isinstance(
        plan := failover.plan_failover(snapshot, members, now_ns), str
    ):
        status = replace(status, failover_blocker=plan)
    if newest := usable_replica(snapshot, volume):
        # A pause that failed to capture anything is no excuse for an old replica.
        expected = schedule.interval_of(replicated, 0 if newest.error else newest.pause)
        is_late = abs(now_ns - newest.time) > 2 * expected + _LATE
        is_paused = conflict_of(snapshot.node(volume.node_id), volume.id) is not None
        status = replace(status, state="behind" if is_late or is_paused else "current")
    return _with_newest(snapshot, volume, status)


def _with_newest(
    snapshot: Snapshot, volume: HostVolume, status: ReplicationStatus
) -> ReplicationStatus:
    newest = usable_replica(snapshot, volume)
    if newest is None or newest.generation is None or not (node := snapshot.node(newest.node_id)):
        return status
    return replace(
        status,
        node_id=node.id,
        node_name=node.name,
        time=newest.time,
        size_bytes=newest.generation.size_bytes,
    )


def _node_problem(
    snapshot: Snapshot, members: Sequence[HostVolume], target: Node | None
) -> tuple[str, str]:
    source = snapshot.node(members[0].node_id)
    if source is None or failover.is_node_lost(snapshot, members[0]):
        return (
            "The volume's node is down",
            "If it will not return, run `nomadpy cluster replace` or `nomadpy volume recover`.",
        )
    for member in members:
        if conflict := conflict_of(source, member.id):
            return (
                f'Volume "{member.name}" {conflict.describe()}',
                "Copies resume after `nomadpy volume resolve`.",
            )
    if target is None:
        reasons = placement.why_no_node(snapshot, members)
        if not reasons:
            return ONLY_NODE, _ADD_NODE
        return (
            f"No other node can store a replica ({reasons})",
            "Fix one of them, or add a host with `nomadpy cluster add`.",
        )
    if problem := replica_problem(source):
        return (
            f"Node {source.name} cannot send replicas: {problem}",
            "Run `nomadpy cluster upgrade`, or install rsync there.",
        )
    if target.status != "ready":
        wait = duration_in_words(placement.REBUILD_AFTER_S * SECOND)
        return (
            f"Node {target.name}, which stores the replica, is {target.status}",
            f"After {wait}, the replica is rebuilt on another node.",
        )
    return "", ""


def _attempt_problem(attempt: VolumeReplica, target: Node) -> tuple[str, str]:
    if attempt.error:
        remedies = {
            "pause": _SHORTER_PAUSE,
            "space": f"Free up disk space on {target.name}, or add a host.",
        }
        remedy = remedies.get(
            attempt.problem, f"Check the agents' logs on {target.name} and on the volume's node."
        )
        return f"The last copy to {target.name} failed: {attempt.error.rstrip('.')}", remedy
    if attempt.pause > schedule.ROUTINE_PAUSE:
        problem = f"A copy pauses the volume's writers for {attempt.pause / SECOND:.1f} seconds, so it is copied less often"
        return problem, _SHORTER_PAUSE
    return "", ""
