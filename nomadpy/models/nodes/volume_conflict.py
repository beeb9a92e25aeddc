"""A conflict: a volume's directory lacks writes that exist elsewhere. Times are Unix nanoseconds."""

from typing import Literal

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.calls.base import Call
from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.node import Node

CONFLICT_ATTRIBUTE = "unique.host_volume.{}.conflict"
"""The node attribute that holds a VolumeConflict as JSON."""

CopyKind = Literal["replica", "backup"]


class StoredCopy(Wire, frozen=True, kw_only=True):
    """A backup, or a generation of a replica. Its time comes from the clock of the node that captured it."""

    kind: CopyKind
    id: str
    time: int
    consistent: bool = True


class VolumeConflict(Wire, frozen=True, kw_only=True):
    """Newer is the copy that has later writes. If it is null, they are in the directory that the volume's path used to lead to.

    ChangeTime is when the volume's files were last modified.
    """

    change_time: int
    newer: StoredCopy | None = None

    def describe(self) -> str:
        """Complete the sentence "The volume ..."."""
        changed = f"its files last changed at {_moment(self.change_time)}"
        if not self.change_time:
            changed = "the age of its files is unknown"
        if self.newer is None:
            return f"is not the directory that its tasks wrote to: {changed}, and later writes are in the original directory"
        return f"went back in time: {changed}, but its {self.newer.kind} is from {_moment(self.newer.time)}"


class ConflictedVolume(Wire, frozen=True, kw_only=True):
    """One of the volumes that a resolution applies to."""

    id: str
    name: str
    conflict: VolumeConflict


class CopiesRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """HostVolume.NewestCopies. target_node_id: fail unless this node lists its replica, which is about to be replaced."""

    node_id: str
    secret_id: str
    namespace: str
    volume_id: str
    target_node_id: str = ""


class CopiesReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """is_tracked: only this node copies the volume, and it cannot be downgraded to a version that keeps no marks.

    is_only_server: the servers' records may have gone back along with the volume.
    """

    is_tracked: bool = False
    replicas: tuple[StoredCopy, ...] = ()
    last_backup_time: int = 0
    is_only_server: bool = False


class AcceptRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Accept: end a conflict in favor of the files that are at the volume's path."""

    node_id: str
    volume_id: str


def conflicted_ids(node: Node | None) -> list[str]:
    """Return the IDs of the volumes that a node reports a conflict for."""
    prefix, suffix = CONFLICT_ATTRIBUTE.split("{}")
    return sorted(
        name.removeprefix(prefix).removesuffix(suffix)
        for name in (node.attributes if node else None) or ()
        if name.endswith(suffix) and name.startswith(prefix)
    )


def conflict_of(node: Node | None, volume_id: str) -> VolumeConflict | None:
    """Return the conflict that a node reports for one of its volumes."""
    text = (node.attributes or {}).get(CONFLICT_ATTRIBUTE.format(volume_id)) if node else None
    if not text:
        return None
    try:
        return msgspec.json.decode(text, type=VolumeConflict)
    except msgspec.DecodeError:
        return VolumeConflict(change_time=0)


def _moment(time_ns: int) -> str:
    return f"{from_ns(time_ns)[:19].replace('T', ' ')} UTC"
