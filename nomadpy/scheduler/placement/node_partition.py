"""Steer concurrent planners to different nodes.

The scheduler is deterministic, so two planners would fill the same node and one plan would be rejected. Each
planner gets a lane: a fixed subset of the nodes, which it packs as usual. Other nodes get almost no bin packing
score, so they are chosen only when the lane is full or other scores favor them. A lane never makes a node
infeasible.
"""

import zlib

import msgspec

OUTSIDE = 1e-6
"""Below the score of a small task on a large empty node. Not 0, so that the other nodes keep their order."""


class Lane(msgspec.Struct, frozen=True):
    """Lane `number` (zero-based) out of `count` lanes."""

    number: int
    count: int

    def weight(self, node_id: str) -> float:
        """The factor for a node's packing score."""
        return 1.0 if zlib.crc32(node_id.encode()) % self.count == self.number else OUTSIDE
