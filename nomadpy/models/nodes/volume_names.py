"""The keys of a node's host volumes. A key is the volume's name, or NAMESPACE/NAME if namespaces share a name on that node."""

from collections import Counter
from collections.abc import Collection, Mapping

from nomadpy.models.jobs.preview import PREVIEW_DISK_PLUGIN
from nomadpy.models.nodes.node import HostVolumeInfo

_BY_ID = ("", "mkdir", PREVIEW_DISK_PLUGIN)
"""The plugins whose paths do not depend on a volume's name. A registered volume has none."""


def can_share_name(plugin_id: str, other_plugin_id: str) -> bool:
    """Return whether two volumes with one name are sure to get different storage."""
    return plugin_id in _BY_ID or other_plugin_id in _BY_ID


def volume_keys(volumes: Collection[tuple[str, str]]) -> dict[tuple[str, str], str]:
    """Return a distinct key for each namespace and name on a node."""
    shared = {name for name, count in Counter(name for _, name in volumes).items() if count > 1}
    return {
        # A name with a slash could be mistaken for another volume's key.
        (namespace, name): f"{namespace}/{name}"
        if name in shared or (shared and "/" in name)
        else name
        for namespace, name in volumes
    }


def find_volume(
    on_node: Mapping[str, HostVolumeInfo] | None, namespace: str, name: str
) -> HostVolumeInfo | None:
    """Return the volume that a name means in a namespace. If only another namespace has the name, that is its volume."""
    if not on_node:
        return None
    qualified = on_node.get(f"{namespace}/{name}")
    if qualified is not None and qualified.id and qualified.name == name:
        return qualified
    volume = on_node.get(name)
    is_key = (
        volume is not None and volume.id and "/" in name and name.partition("/")[2] == volume.name
    )
    return None if is_key else volume
