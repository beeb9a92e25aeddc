"""The node attributes in which a client reports each host volume's usage and how its size is enforced."""

from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import Node

USED_MB_ATTRIBUTE = "unique.host_volume.{}.used_mb"
ENFORCEMENT_ATTRIBUTE = "unique.host_volume.{}.enforcement"

PROJECT_QUOTA, PRESSURE = "project-quota", "pressure"

USAGE_FORMAT = 11
"""The log format from which measured usage counts against quotas."""

_MAX_DIGITS = 12


def used_bytes(node: Node | None, volume_id: str) -> int:
    """Return the reported usage, or 0 if there is none."""
    text = _attribute(node, USED_MB_ATTRIBUTE.format(volume_id))
    return int(text) << 20 if text.isdecimal() and len(text) <= _MAX_DIGITS else 0


def limit_bytes(volume: HostVolume) -> int:
    """Return the most bytes that a volume may hold, or 0 if only its disk limits it."""
    if volume.plugin_id and not volume.requested_capacity_max_bytes:
        return 0
    return max(volume.requested_capacity_max_bytes, volume.capacity_bytes)


def enforcement(node: Node | None, volume_id: str) -> str:
    """Return PROJECT_QUOTA, PRESSURE, or "" if the client does not enforce a size."""
    return _attribute(node, ENFORCEMENT_ATTRIBUTE.format(volume_id))


def _attribute(node: Node | None, name: str) -> str:
    return (node.attributes or {}).get(name, "") if node is not None else ""
