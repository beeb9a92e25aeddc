"""Keep nodes sorted by score, best first, with ties broken by the lower index.

This is a sorted list with binary search: moving one of 5,000 nodes takes two microseconds, the top few are a slice,
and one reader can iterate while another holds a reference to the list.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable

Values = tuple[str | None, ...]
"""A node's value for each of a group's spread attributes."""


class Order:
    """Nodes sorted by score. `keys` holds (-score, place) in ascending order; callers must not modify it."""

    __slots__ = ("_key_of", "keys")

    def __init__(self, scores: Iterable[tuple[int, float]] = ()) -> None:
        """scores: each node's index and initial score."""
        self._key_of = {position: (-score, position) for position, score in scores}
        self.keys = sorted(self._key_of.values())

    def put(self, place: int, score: float) -> None:
        """Insert a node, or update its score."""
        key = (-score, place)
        known = self._key_of.get(place)
        if known == key:
            return
        if known is not None:
            del self.keys[bisect_left(self.keys, known)]
        self._key_of[place] = key
        insort(self.keys, key)

    def discard(self, place: int) -> None:
        """Remove a node if it is present."""
        known = self._key_of.pop(place, None)
        if known is not None:
            del self.keys[bisect_left(self.keys, known)]


class SpreadOrder:
    """Node order for a group with spread blocks, where each placement shifts the scores of all nodes with the same
    attribute values.

    Those nodes keep their relative order, so each choice considers only the top few from each set.
    """

    def __init__(self) -> None:
        self._kinds: dict[tuple[int, Values, float], Order] = {}
        self._order_of: dict[int, Order] = {}

    def put(
        self, place: int, total: float, parts: int, values: Values, penalty: float = 0.0
    ) -> None:
        """Insert or update a node. total, parts: the sum and count of its other score components.

        penalty: added to their average.
        """
        self.discard(place)
        kind = (parts, values, penalty)
        if kind not in self._kinds:
            self._kinds[kind] = Order()
        order = self._order_of[place] = self._kinds[kind]
        order.put(place, total)

    def discard(self, place: int) -> None:
        """Remove a node if it is present."""
        if place in self._order_of:
            self._order_of.pop(place).discard(place)

    def best(self, count: int, boost_of: Callable[[Values], float]) -> Order:
        """Return an order that starts with the best `count` nodes."""
        scores: list[tuple[int, float]] = []
        for (parts, values, penalty), order in self._kinds.items():
            boost = boost_of(values) if order.keys else 0.0
            for negative, position in order.keys[:count]:
                scores.append((position, (boost - negative) / (parts + bool(boost)) + penalty))
        return Order(scores)
