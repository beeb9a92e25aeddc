"""Keep planners that work at the same time on different nodes.

The scheduler is deterministic, so two planners would fill the same node, and one of their plans would be rejected. Each
gets a lane: a fixed part of the nodes, which it packs as usual. Other nodes get almost no packing score, so they are
chosen when the lane has no room, or when other scores prefer them. A lane never makes a node infeasible.
"""

from __future__ import annotations

import zlib

import msgspec

OUTSIDE = 1e-6
"""Below the score of a small task on a large empty node. Not 0, so that the other nodes keep their order."""


class Lane(msgspec.Struct, frozen=True):
    """Part `number`, from 0, of `count` parts."""

    number: int
    count: int

    def weight(self, node_id: str) -> float:
        """The factor for a node's packing score."""
        return 1.0 if zlib.crc32(node_id.encode()) % self.count == self.number else OUTSIDE
