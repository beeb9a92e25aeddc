"""Decide whether a packet is delivered, dropped, delayed, duplicated or corrupted. Pure.

Time and randomness are inputs. Links are unidirectional.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.faults.packets.corruption import with_bit_flipped, with_payload_forged
from nomadpy.runtime.entropy import Entropy

Pair = tuple[int, int]
"""The host numbers of a sender and a receiver."""

QUEUE_S = 0.5
"""How long a packet may wait for a slow link before it is dropped instead."""


class Link(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The faults of one link. Probabilities range from 0 to 1.

    cut: drop everything. loss, duplicate: probabilities. delay_ms, jitter_ms: added latency, which preserves order.
    reorder: the probability of holding a packet for hold_ms so that others overtake it. corrupt: the probability of a
    bit flip that fails the checksum. forge: the probability of a payload bit flip with a valid checksum. rate_kbit:
    kilobits per second, or 0 for unlimited.
    """

    cut: bool = False
    loss: float = 0.0
    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    reorder: float = 0.0
    hold_ms: float = 20.0
    duplicate: float = 0.0
    corrupt: float = 0.0
    forge: float = 0.0
    rate_kbit: float = 0.0


def both(one: Link, other: Link) -> Link:
    """Combine two links' faults, taking the worse of each kind."""
    rates = [r for r in (one.rate_kbit, other.rate_kbit) if r]
    return Link(
        cut=one.cut or other.cut,
        loss=max(one.loss, other.loss),
        delay_ms=max(one.delay_ms, other.delay_ms),
        jitter_ms=max(one.jitter_ms, other.jitter_ms),
        reorder=max(one.reorder, other.reorder),
        hold_ms=max(one.hold_ms, other.hold_ms),
        duplicate=max(one.duplicate, other.duplicate),
        corrupt=max(one.corrupt, other.corrupt),
        forge=max(one.forge, other.forge),
        rate_kbit=min(rates, default=0.0),
    )


def laid_over(layers: Iterable[dict[Pair, Link]]) -> dict[Pair, Link]:
    """Merge all layers."""
    merged: dict[Pair, Link] = {}
    for layer in layers:
        for pair, link in layer.items():
            merged[pair] = both(merged[pair], link) if pair in merged else link
    return merged


class Counters(msgspec.Struct):
    """Packet counts. `passed` counts deliveries, including duplicates."""

    passed: int = 0
    dropped: int = 0
    delayed: int = 0
    reordered: int = 0
    duplicated: int = 0
    corrupted: int = 0
    forged: int = 0


class Line:
    """A faulty link and its state: how long it is busy, and when its last in-order packet arrives."""

    def __init__(self, link: Link, source: Entropy, counters: Counters) -> None:
        self.link = link
        self._source = source
        self._counters = counters
        self._busy_until = 0.0
        self._last = 0.0

    def arrivals(self, packet: bytes, now: float) -> list[tuple[float, bytes]]:
        """Return the packets to deliver with their arrival times, on the clock of `now`. Empty if it is lost."""
        link, counters = self.link, self._counters
        if link.cut or self._with_probability(link.loss):
            counters.dropped += 1
            return []
        arrival_time = now
        if link.rate_kbit:
            arrival_time = max(self._busy_until, now)
            if arrival_time - now > QUEUE_S:
                counters.dropped += 1
                return []
            arrival_time += len(packet) * 8 / (link.rate_kbit * 1000)
            self._busy_until = arrival_time
        if link.delay_ms or link.jitter_ms:
            counters.delayed += 1
            late_ms = link.delay_ms + self._source.uniform(-link.jitter_ms, link.jitter_ms)
            arrival_time += max(0.0, late_ms) / 1000
        # Jitter must not reorder packets, which is a separate fault.
        arrival_time = max(arrival_time, self._last)
        if self._with_probability(link.reorder):
            counters.reordered += 1
            arrival_time += link.hold_ms / 1000
        else:
            self._last = arrival_time
        if self._with_probability(link.corrupt):
            counters.corrupted += 1
            packet = with_bit_flipped(packet, self._source)
        if self._with_probability(link.forge):
            forged = with_payload_forged(packet, self._source)
            counters.forged += forged != packet
            packet = forged
        if self._with_probability(link.duplicate):
            counters.duplicated += 1
            return [(arrival_time, packet), (arrival_time, packet)]
        return [(arrival_time, packet)]

    def _with_probability(self, probability: float) -> bool:
        return probability > 0 and self._source.uniform(0, 1) < probability
