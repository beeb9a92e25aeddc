"""Replicas of host volumes: periodic, point-in-time copies on another node."""

from typing import Literal

from nomadpy.models.base import Duration, Wire
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.units import SECOND

REPLICA_FORMAT = 12
RSYNC_ATTRIBUTE = "volume_replicas.rsync.version"
"""The node attribute that is set if the node can send and store replicas."""
HELD_ATTRIBUTE = "unique.host_volume.replicas"
"""The node attribute that lists the IDs of the volumes that a node stores replicas of, partial ones included."""
USED_MB_ATTRIBUTE = "unique.host_volume.replicas_mb"
"""The node attribute with the disk space that all of those replicas use."""

DEFAULT_INTERVAL = 300 * SECOND
DEFAULT_REPLICATION_FORMAT = 16
MIN_INTERVAL, MAX_INTERVAL = 60 * SECOND, 86400 * SECOND
FAILOVER_DELAY = 120 * SECOND
"""About how much older a replica gets between its host's failure and a failover."""
ONLY_NODE = "Its node pool has no other node"
FAILOVER_COST = (
    "Failover fences the volume's services: they also stop when their node cannot reach a quorum of "
    "servers for a minute, and start again once it can."
)

Problem = Literal["", "pause", "space", "other"]
"""Why a transfer failed. "pause": the capture exceeded its limit. "space": the target's disk is too full."""


class ReplicaGeneration(Wire, frozen=True, kw_only=True):
    """One complete copy of a volume. Volumes that were captured together have generations with the same ID.

    `time` is the last moment at which the volume is known to have had these contents, in Unix nanoseconds.
    """

    id: str
    epoch: int
    time: int
    size_bytes: int = 0


class ReplicationPolicy(Wire, frozen=True, kw_only=True):
    """How often to copy a volume. With `failover_max_age`, the servers recover it from a replica up to that old."""

    enabled: bool = True
    interval: Duration = DEFAULT_INTERVAL
    failover_max_age: Duration = 0

    def problem(self) -> str:
        """Return why the policy is invalid, or ""."""
        if not MIN_INTERVAL <= self.interval <= MAX_INTERVAL:
            return "interval must be between 1m and 24h"
        if self.failover_max_age and not self.enabled:
            return "failover needs replication to be enabled"
        least = self.interval + FAILOVER_DELAY
        if self.failover_max_age and not least <= self.failover_max_age <= 7 * MAX_INTERVAL:
            return (
                f"the maximum replica age for failover must be between {-(-least // MIN_INTERVAL)}m "
                "(the interval, plus 2m to fence the old host) and 168h"
            )
        return ""


class VolumeReplica(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """The servers' record of a volume's replica on one node. The fields from `epoch` to `sent_bytes` describe the last attempt.

    generation: the newest that the node has confirmed. retired: the node has yet to delete the replica. Such a
    record outlives its volume, so that a node that was down can tell a deleted volume from an unknown one.
    """

    namespace: str
    volume_id: str
    node_id: str
    generation: ReplicaGeneration | None = None
    epoch: int = 0
    attempt_time: int = 0
    failures: int = 0
    error: str = ""
    problem: Problem = ""
    pause: Duration = 0
    sent_bytes: int = 0
    retired: bool = False

    @property
    def time(self) -> int:
        """The time of the newest generation, or 0."""
        return self.generation.time if self.generation else 0


class ReplicationStatus(Wire, frozen=True, kw_only=True):
    """What protects a volume's data.

    state: "off", "no-node" (no other node can store a replica), "pending", "current" or "behind". node_id, node_name,
    time and size_bytes describe the newest replica on a node that is up. interval: as stretched by long pauses.
    is_stalled: the next copy is unlikely to succeed until `problem` is fixed.
    failover_blocker: why a failover that is turned on would not happen. generations: only if they were requested.
    """

    state: Literal["off", "no-node", "pending", "current", "behind"]
    policy: ReplicationPolicy | None = None
    node_id: str = ""
    node_name: str = ""
    time: int = 0
    size_bytes: int = 0
    next_node_name: str = ""
    interval: Duration = 0
    pause: Duration = 0
    problem: str = ""
    remedy: str = ""
    is_stalled: bool = False
    failover_max_age: Duration = 0
    failover_blocker: str = ""
    volume_names: tuple[str, ...] = ()
    has_alert_channel: bool = False
    generations: tuple[ReplicaGeneration, ...] = ()


def replicas_held(node: Node) -> set[str]:
    """Return the IDs of the volumes that a node stores replicas of."""
    return set((node.attributes or {}).get(HELD_ATTRIBUTE, "").split())


def replica_bytes(node: Node) -> int:
    """Return the disk space that a node's stored replicas use."""
    text = (node.attributes or {}).get(USED_MB_ATTRIBUTE, "")
    return int(text) << 20 if text.isdecimal() and len(text) <= 12 else 0
