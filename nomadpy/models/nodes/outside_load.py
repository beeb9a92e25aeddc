"""Outside load: the lasting use of a host by anything but its tasks, as its client reports it in node attributes.

agent/node/outside_load.py measures it, and scheduler/placement/outside_load.py applies it.
"""

from typing import NamedTuple

from nomadpy.models.nodes.node import Node, pressure_of

OUTSIDE_LOAD_ATTRIBUTE = "unique.outside_load"
"""Such as `cpu=0,memory=6144,disk=0`. It is absent if there is no outside load."""
OVERLOADED_ATTRIBUTE = "unique.overloaded"
"""The resources that cannot cover the reservations, the overuse and the outside load together. It is absent if there are none."""
OVERUSE_ATTRIBUTE = "unique.overuse"
"""Such as `0b1f44c2:cpu=0,memory=416 others:cpu=0,memory=90`; see overuse.py. It is absent if there is no overuse."""
LOAD_ATTRIBUTES = (OUTSIDE_LOAD_ATTRIBUTE, OVERUSE_ATTRIBUTE, OVERLOADED_ATTRIBUTE)

UNITS = {"cpu": "MHz", "memory": "MiB", "disk": "MiB"}
_MAX_DIGITS = 15


class Load(NamedTuple):
    """An amount of each resource, in UNITS."""

    cpu: int = 0
    memory: int = 0
    disk: int = 0


NO_LOAD = Load()


def format_load(load: Load) -> str:
    """Return the value of OUTSIDE_LOAD_ATTRIBUTE."""
    return ",".join(f"{name}={amount}" for name, amount in load._asdict().items())


def parse_load(text: str) -> Load:
    """Parse OUTSIDE_LOAD_ATTRIBUTE. Unknown and malformed parts count as no load."""
    amounts: dict[str, int] = {}
    for part in text.split(","):
        name, _, digits = part.partition("=")
        if name in UNITS and digits.isdecimal() and len(digits) <= _MAX_DIGITS:
            amounts[name] = int(digits)
    return Load(**amounts)


def outside_load_of(node: Node) -> Load | None:
    """Return the outside load beyond what the node reserves for its host, or None if it reports none."""
    text = node.attributes.get(OUTSIDE_LOAD_ATTRIBUTE) if node.attributes else None
    return parse_load(text) if text else None


def pressure_summary(node: Node) -> str:
    """Return why a node is under pressure, or "" if it is not."""
    overloaded = (node.attributes or {}).get(OVERLOADED_ATTRIBUTE)
    return pressure_of(node) or (f"{overloaded} overloaded" if overloaded else "")
