"""The keys that encrypt saved snapshots. Each is an age identity."""

from nomadpy.models.base import Wire, always
from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions

ENCRYPTED_FORMAT = 16
"""Before this log format, a server that cannot decrypt a snapshot may have to restore it."""


class SnapshotKeyStatus(Wire, frozen=True, kw_only=True):
    """How a cluster encrypts its snapshots."""

    cluster_id: str
    is_encrypted: bool = False
    """Whether the servers encrypt every snapshot, with the snapshot key or for the recovery file."""
    keys: list[str] | None = None
    """The snapshot keys, newest first. Only a management token gets them."""

    def __repr__(self) -> str:
        """Omit the keys."""
        return f"SnapshotKeyStatus({self.cluster_id!r})"


class SnapshotKeyList(Wire, frozen=True, kw_only=True):
    """Keys that are saved outside the cluster. The first one encrypts new snapshots."""

    keys: list[str] = always(list)

    def __repr__(self) -> str:
        """Omit the keys."""
        return "SnapshotKeyList(...)"


class SnapshotKeysWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Operator.AddSnapshotKeys and Server.KeepSnapshotKeys."""

    added: SnapshotKeyList
    options: WriteOptions = WriteOptions()
