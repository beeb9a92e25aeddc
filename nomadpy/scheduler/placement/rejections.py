"""Count rejected nodes by reason and node class, for allocation metrics."""

from nomadpy.models.nodes.node import Node


class Refusals:
    """Rejections by node index. An instance built on another inherits its entries without modifying it."""

    __slots__ = ("_base", "_overrides", "by_class", "by_reason", "changes", "count")

    def __init__(self, base: Refusals | None = None) -> None:
        """base: must not change while this one is in use."""
        self._base = base
        # An empty reason masks the base's entry for that node.
        self._overrides: dict[int, str] = {}
        self.by_reason: dict[str, int] = {} if base is None else dict(base.by_reason)
        self.by_class: dict[str, int] = {} if base is None else dict(base.by_class)
        self.count: int = 0 if base is None else base.count
        self.changes = 0  # incremented on every change, to invalidate cached totals

    def reason(self, place: int) -> str:
        """Return why the node was rejected, or ""."""
        if not self.count:
            return ""
        reason = self._overrides.get(place)
        if reason is None and self._base is not None:
            return self._base.reason(place)
        return reason or ""

    def places(self) -> list[int]:
        """Return the sorted indexes of the rejected nodes."""
        inherited = (
            []
            if self._base is None
            else [p for p in self._base.places() if p not in self._overrides]
        )
        return sorted(
            [*inherited, *(position for position, reason in self._overrides.items() if reason)]
        )

    def add(self, place: int, node: Node, reason: str) -> None:
        """Record a rejection, replacing any earlier one for the node."""
        self.discard(place, node)
        self._overrides[place] = reason
        self._count(node, reason, 1)

    def discard(self, place: int, node: Node) -> None:
        """Clear a node's rejection, if any."""
        reason = self.reason(place)
        if not reason:
            return
        if self._base is None:
            del self._overrides[place]
        else:
            self._overrides[place] = ""
        self._count(node, reason, -1)

    def _count(self, node: Node, reason: str, by: int) -> None:
        self.count += by
        self.changes += 1
        self.by_reason[reason] = self.by_reason.get(reason, 0) + by
        if node.node_class:
            self.by_class[node.node_class] = self.by_class.get(node.node_class, 0) + by


def summed(tallies: list[dict[str, int]]) -> dict[str, int] | None:
    """Sum several counters by key, sorted by key. Returns None if there are no counts."""
    counts: dict[str, int] = {}
    for tally in tallies:
        for word, number in tally.items():
            if number:
                counts[word] = counts.get(word, 0) + number
    return dict(sorted(counts.items())) or None
