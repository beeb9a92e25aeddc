"""Find the volumes whose replica is too old, whose backup is not a point in time, or that have failed over. Pure."""

from __future__ import annotations

from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_replica import ONLY_NODE
from nomadpy.server.alerts.problems import HOUR, Condition, Facts, Results, command, timestamp
from nomadpy.server.host_volumes.sets import VolumeSets
from nomadpy.server.volume_replicas.failover import is_node_lost
from nomadpy.server.volume_replicas.status import status_of

_NO_REPLICA_S = 900
"""Long enough for a reboot, and then for a rebuild to finish."""


def replicas(facts: Facts) -> Results:
    """Report one problem for each set of volumes."""
    sets = VolumeSets(facts.state)
    for volume, *_ in sets.replicated():
        condition = _condition("volume-replica-behind", volume)
        if is_node_lost(facts.state, volume):
            yield condition.unknown()
            continue
        status = status_of(facts.state, sets.of(volume), facts.now_ns)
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


def _condition(kind: str, volume: HostVolume) -> Condition:
    return Condition(kind, f"volume/{volume.name}", volume.namespace, volume.id)
