"""Network partitions. As in Jepsen, a grudge defines which hosts drop each other's packets."""

from collections.abc import Callable, Sequence

from jepsen_style.cluster import OwnCluster
from jepsen_style.nemesis.base import Nemesis, Note
from nomadpy.runtime.entropy import Entropy

Partitioning = Callable[[Sequence[int], int, Entropy], list[tuple[int, int]]]
"""Maps the hosts, the leader and a random source to the (sender, receiver) pairs to cut."""


def _links_between(side: Sequence[int], other: Sequence[int]) -> list[tuple[int, int]]:
    return sorted([(a, b) for a in side for b in other] + [(b, a) for a in side for b in other])


def _shuffled(hosts: Sequence[int], source: Entropy) -> list[int]:
    order = list(hosts)
    source.shuffle(order)
    return order


def leader(hosts: Sequence[int], leads: int, source: Entropy) -> list[tuple[int, int]]:  # noqa: ARG001
    """Isolate the leader."""
    return _links_between([leads], [h for h in hosts if h != leads])


def one(hosts: Sequence[int], leads: int, source: Entropy) -> list[tuple[int, int]]:  # noqa: ARG001
    """Isolate a random server."""
    first, *others = _shuffled(hosts, source)
    return _links_between([first], others)


def halves(hosts: Sequence[int], leads: int, source: Entropy) -> list[tuple[int, int]]:
    """Split the servers, with the leader in the minority."""
    others = _shuffled([h for h in hosts if h != leads], source)
    minority = (len(hosts) - 1) // 2
    return _links_between([leads, *others[: minority - 1]], others[minority - 1 :])


def bridge(hosts: Sequence[int], leads: int, source: Entropy) -> list[tuple[int, int]]:  # noqa: ARG001
    """Split the servers into halves that one server bridges."""
    order = _shuffled(hosts, source)
    middle = len(order) // 2
    return _links_between(order[:middle], order[middle + 1 :])


def ring(hosts: Sequence[int], leads: int, source: Entropy) -> list[tuple[int, int]]:
    """Give each server a different majority. It reaches its neighbors in a ring; with three servers, this is a bridge."""
    order = _shuffled(hosts, source)
    count = len(order)
    radius = (count + 2) // 4
    if 2 * radius + 1 >= count:
        return bridge(hosts, leads, source)
    cut = []
    for place, receiver in enumerate(order):
        for other, sender in enumerate(order):
            if min((place - other) % count, (other - place) % count) > radius:
                cut.append((sender, receiver))
    return sorted(cut)


def deaf_leader(hosts: Sequence[int], leads: int, source: Entropy) -> list[tuple[int, int]]:  # noqa: ARG001
    """Drop packets to the leader, but not from it."""
    return sorted((h, leads) for h in hosts if h != leads)


GRUDGES: dict[str, Partitioning] = {
    "leader": leader,
    "one": one,
    "halves": halves,
    "bridge": bridge,
    "ring": ring,
    "deaf-leader": deaf_leader,
}


class Partition(Nemesis):
    """Drops packets between some hosts."""

    def __init__(self, cluster: OwnCluster, note: Note, grudge: Partitioning) -> None:
        super().__init__(cluster, note)
        self._grudge = grudge

    def begin(self, source: Entropy) -> str:
        names = self.cluster.names
        hosts = range(1, len(names) + 1)
        leads = self.cluster.leader()
        number = names.index(leads) + 1 if leads else source.choice(hosts)
        pairs = self._grudge(hosts, number, source)
        self.cluster.network.cut((names[a - 1], names[b - 1]) for a, b in pairs)
        return "; ".join(f"{names[a - 1]} -/-> {names[b - 1]}" for a, b in pairs)

    def end(self) -> None:
        self.cluster.network.mend()
