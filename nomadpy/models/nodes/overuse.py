"""Overuse: what a node's allocations keep using above their reservations, as its client reports it in a node attribute.

agent/node/overuse.py measures it, and scheduler/placement/outside_load.py applies it together with outside load.
"""

from collections.abc import Iterable, Mapping

from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.outside_load import OVERUSE_ATTRIBUTE, Load, parse_load

OTHERS = "others"
"""The key of all the allocations whose overuse is too small to be listed."""
MAX_LISTED = 32
_KEY_LENGTH = 8

type Overuse = Mapping[str, Load]
"""By `key_of` an allocation, or OTHERS."""


def key_of(alloc_id: str) -> str:
    """Return the key of an allocation's overuse."""
    return alloc_id[:_KEY_LENGTH]


def format_overuse(overuse: Overuse) -> str:
    """Return the value of OVERUSE_ATTRIBUTE."""
    entries = sorted(overuse.items())
    return " ".join(f"{key}:cpu={load.cpu},memory={load.memory}" for key, load in entries)


def parse_overuse(text: str) -> Overuse:
    """Parse OVERUSE_ATTRIBUTE. Malformed parts count as no overuse."""
    entries = (entry.partition(":") for entry in text.split(" ", MAX_LISTED + 1)[: MAX_LISTED + 1])
    return {key: parse_load(amounts)._replace(disk=0) for key, _, amounts in entries if amounts}


def overuse_of(node: Node) -> Overuse:
    """Return what a node reports."""
    text = node.attributes.get(OVERUSE_ATTRIBUTE) if node.attributes else None
    return parse_overuse(text) if text else {}


def total_of(loads: Iterable[Load]) -> Load:
    """Return the sum."""
    return Load(*map(sum, zip(Load(), *loads, strict=True)))
