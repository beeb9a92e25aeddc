"""Replicas of host volumes: periodic, point-in-time copies on another node."""

from __future__ import annotations

from typing import Literal

from nomadpy.models.base import Wire
from nomadpy.models.nodes.node import Node

REPLICA_FORMAT = 12
RSYNC_ATTRIBUTE = "volume_replicas.rsync.version"
"""The node attribute that is set if the node can send and store replicas."""
HELD_ATTRIBUTE = "unique.host_volume.replicas"
"""The node attribute that lists the IDs of the volumes that a node stores replicas of, partial ones included."""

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


def replicas_held(node: Node) -> set[str]:
    """Return the IDs of the volumes that a node stores replicas of."""
    return set((node.attributes or {}).get(HELD_ATTRIBUTE, "").split())
