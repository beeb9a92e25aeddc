"""Delay, drop, reorder, duplicate, corrupt or throttle packets."""

import math
from collections.abc import Callable
from typing import Literal

from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.tun_network import Wire
from jepsen_style.nemesis.base import Nemesis, Note
from nomadpy.faults.packets.links import Link
from nomadpy.runtime.entropy import Entropy

Where = Literal["all", "leader"]
WHERE: tuple[Where, ...] = ("all", "leader")

Make = Callable[[Entropy], Link]


def _between(source: Entropy, low: float, high: float) -> float:
    """Return a number of random magnitude with two significant digits."""
    drawn = math.exp(source.uniform(math.log(low), math.log(high)))
    return float(f"{drawn:.2g}")


def slow(source: Entropy) -> Link:
    """Delay packets by 20 to 100 ms, with jitter."""
    delay_ms = _between(source, 20, 100)
    return Link(delay_ms=delay_ms, jitter_ms=delay_ms * 0.4)


def lossy(source: Entropy) -> Link:
    """Drop 5% to 20% of packets."""
    return Link(loss=_between(source, 0.05, 0.2))


def reorder(source: Entropy) -> Link:
    """Reorder 10% to 33% of packets."""
    return Link(reorder=_between(source, 0.1, 0.33), hold_ms=_between(source, 5, 40))


def duplicate(source: Entropy) -> Link:
    """Duplicate 10% to 50% of packets."""
    return Link(duplicate=_between(source, 0.1, 0.5), reorder=0.05)


def corrupt(source: Entropy) -> Link:
    """Flip bits in packets. TCP detects some, and others have a valid checksum so that TLS must."""
    return Link(corrupt=_between(source, 0.01, 0.05), forge=_between(source, 0.002, 0.02))


def rate(source: Entropy) -> Link:
    """Limit bandwidth to between 64 and 1000 kbit/s. Packets that would queue too long are dropped."""
    return Link(rate_kbit=_between(source, 64, 1000))


PACKETS: dict[str, Make] = {
    "slow": slow,
    "lossy": lossy,
    "reorder": reorder,
    "duplicate": duplicate,
    "corrupt": corrupt,
    "rate": rate,
}


class Packets(Nemesis):
    """Applies a fault to links between nodes in both directions. The kit's own links are unaffected."""

    def __init__(self, cluster: OwnCluster, note: Note, fault: str, where: Where) -> None:
        super().__init__(cluster, note)
        self._fault = fault
        self._where = where

    def begin(self, source: Entropy) -> str:
        names = self.cluster.all_names
        link = PACKETS[self._fault](source)
        pairs = [(a, b) for a in names for b in names if a != b]
        words = "all links"
        if self._where == "leader":
            leads = self.cluster.leader() or source.choice(self.cluster.names)
            pairs = [pair for pair in pairs if leads in pair]
            words = f"links of {leads}"
        self._wire.lay(self._layer, dict.fromkeys(pairs, link), seed=source.uuid())
        return f"{words}: {_describe(link)}"

    def end(self) -> None:
        self._wire.lift(self._layer)

    @property
    def _layer(self) -> str:
        return f"{self._fault}-{self._where}"

    @property
    def _wire(self) -> Wire:
        wire = self.cluster.fixtures[Wire.need]
        assert isinstance(wire, Wire)
        return wire


def _describe(link: Link) -> str:
    defaults = Link()
    changed = {f: getattr(link, f) for f in link.__struct_fields__}
    return ", ".join(f"{f} {v:g}" for f, v in changed.items() if v != getattr(defaults, f))
