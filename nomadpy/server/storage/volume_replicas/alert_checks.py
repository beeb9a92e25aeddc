"""Find the volumes that disagree with their copies, or that have failed over to one. Pure."""

from nomadpy.feature_state.volume_operations.volume_replicas import usable_replica
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import Node, has_left
from nomadpy.models.nodes.volume_backup import ABANDONED, UNAVAILABLE_ATTRIBUTE, copies_on
from nomadpy.models.nodes.volume_conflict import conflict_of
from nomadpy.models.nodes.volume_replica import ONLY_NODE
from nomadpy.server.kernel.problems import (
    HOUR,
    Condition,
    Facts,
    Problem,
    Results,
    command,
    timestamp,
)
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.server.storage.volume_replicas.failover import is_node_lost
from nomadpy.server.storage.volume_replicas.status import status_of
from nomadpy.state.tables.restarts import is_restarting

_NO_REPLICA_S = 900
"""Long enough for a reboot, and then for a rebuild to finish."""


def replicas(facts: Facts) -> Results:
    """Report one problem for each set of volumes."""
    sets = VolumeSets(facts.state)
    for volume, *_ in sets.replicated():
        condition = _condition("volume-replica-behind", volume)
        has_conflict = conflict_of(facts.state.node(volume.node_id), volume.id)
        if has_conflict or is_node_lost(facts.state, volume):
            yield condition.unknown()
            continue
        status = status_of(facts.state, sets.of(volume), facts.now_ns, sets)
        inspect = f"See {command('volume status', volume.namespace, volume.id[:8])}."
        if status.state == "behind":
            cause = f"The replica on {status.node_name} is from {timestamp(status.time)}"
        elif status.state == "current" and status.failover_blocker:
            cause = f"The volume could not fail over: {status.failover_blocker}"
        elif status.state != "current" and status.problem != ONLY_NODE:
            cause = "No other node has a copy of the volume"
        else:
            continue
        yield condition.problem(
            "warning",
            ". ".join(filter(None, (cause, status.problem))),
            f"{status.remedy} {inspect}",
            wait_s=60 if status.state == "behind" else _NO_REPLICA_S,
            group=condition.kind,
        )


def directories(facts: Facts) -> Results:
    """Report the volumes whose directory is outdated or missing, or whose node has left."""
    for volume in facts.state.host_volumes():
        node = facts.state.node(volume.node_id)
        if node is None or volume.deleting:
            continue
        target = (volume.namespace, volume.id[:8])
        if has_left(node):
            if not is_restarting(facts.state, node.name, facts.now_ns):
                yield _left_behind(facts, volume, node)
        elif conflict := conflict_of(node, volume.id):
            keep_newer = "put the original directory back or mount its disk"
            if conflict.newer is not None:
                keep_newer = f"run {command('volume resolve -keep newer', *target)}"
            yield _condition("volume-outdated", volume).problem(
                "critical",
                f"The volume on {node.name} {conflict.describe()}. No task starts on it, and it is not copied",
                f"To keep the later writes, {keep_newer}. "
                f"To continue without them, run {command('volume resolve -keep current', *target)}.",
                group=f"outdated/{node.id}",
            )
        elif volume.id in (node.attributes or {}).get(UNAVAILABLE_ATTRIBUTE, ""):
            yield _condition("volume-missing", volume).problem(
                "critical",
                f"The volume's directory is missing on {node.name}, so no task starts on it, and it is not copied",
                f"Mount its disk, or put the directory back. If it is lost, run {command('volume recover', *target)}.",
                wait_s=30,
                group=f"missing/{node.id}",
            )


def _left_behind(facts: Facts, volume: HostVolume, node: Node) -> Problem:
    recover = command("volume recover", volume.namespace, volume.id[:8])
    delete = command("volume delete -type host -force", volume.namespace, volume.id[:8])
    replica = usable_replica(facts.state, volume)
    if replica is not None and replica.generation is not None:
        holding = f"the volume's writes since its replica of {timestamp(replica.generation.time)}"
        alternative = f"To continue from the replica, run {recover}."
    elif volume.last_backup_time:
        holding = f"the volume's writes since its backup of {timestamp(volume.last_backup_time)}"
        alternative = f"To continue from the backup, run {recover}."
    else:
        holding = "the volume"
        alternative = f"If the data is not needed, run {delete}."
    return _condition("volume-missing", volume).problem(
        "critical",
        f"Node {node.name} left the cluster with the only copy of {holding}",
        f"Start the host again, or keep its disk. {alternative}",
        wait_s=30,
        group=f"missing/{node.id}",
    )


def volume_events(facts: Facts) -> Results:
    """Report a failover for an hour, and an inconsistent backup until a consistent one follows."""
    for volume in facts.state.host_volumes():
        last = volume.last_failover
        if last and last.generation and facts.now_ns - last.start_time < HOUR:
            yield _condition("volume-failed-over", volume).problem(
                "critical",
                f"The volume failed over to its replica. Writes made after {timestamp(last.generation.time)} are lost",
                "If the old host returns, `nomadpy volume copy list` shows where it has kept them.",
                group=last.id,
            )
        if volume.backup_warning:
            yield _condition("volume-backup-inconsistent", volume).problem(
                "warning",
                f"The last backup is not a point-in-time copy, so a database in it may be corrupt: {volume.backup_warning}",
                "Write a dump in a before-backup command, keep volumes on XFS or Btrfs, or use `nomadpy postgres`. "
                f"Then run {command('volume backup create', volume.namespace, volume.id[:8])}.",
            )


def abandoned_disks(facts: Facts) -> Results:
    """Report each ephemeral disk or container's data that a node has set aside, until it expires or is deleted."""
    for node in facts.state.nodes():
        for copy in copies_on(node):
            if copy.reason == ABANDONED:
                kind, _, alloc_name = copy.name.partition("/")
                what = "the data in the container" if kind == "container" else "the ephemeral disk"
                yield Condition("disk-abandoned", f"node/{node.name}", object_id=copy.id).problem(
                    "warning",
                    f"No replacement took over {what} of {copy.namespace}/{alloc_name}. Its only copy is erased a day after {timestamp(copy.time)}",
                    f"Save what you need from {copy.host_path} on {node.name}. Then run `nomadpy volume copy delete {copy.id[:8]}`.",
                    group=f"abandoned/{node.id}",
                )


def _condition(kind: str, volume: HostVolume) -> Condition:
    return Condition(kind, f"volume/{volume.name}", volume.namespace, volume.id)
