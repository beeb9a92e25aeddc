"""The request that writes a variable, and its reply."""

from nomadpy.models.allocations.written_file import WrittenFile
from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions


class VariableApply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A variable write. `op` is set, delete, lock-acquire, lock-renew or lock-release.

    `cas` is the required ModifyIndex, with 0 for a variable that must not exist. `items` is None if omitted. `lock_id`
    identifies the holder. `ttl` and `delay` are in nanoseconds, or None for the defaults.
    """

    path: str
    op: str
    options: WriteOptions = WriteOptions()
    cas: int | None = None
    items: dict[str, str] | None = None
    lock_id: str = ""
    ttl: int | None = None
    delay: int | None = None

    def __repr__(self) -> str:
        """Omit the items and the lock ID from logs."""
        return f"VariableApply({self.op!r}, {self.path!r})"


class VariableReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The written variable as JSON, or the current one after a conflict. `index` is for the response header, or -1."""

    body: bytes = b""
    index: int = -1
    conflict: bool = False

    def __repr__(self) -> str:
        """Omit the items from logs."""
        return f"VariableReply(index={self.index}, conflict={self.conflict})"


class FileSync(Call, frozen=True, kw_only=True):
    """A node's copy of a file, with the version that it is based on. It has content only if it is to be saved."""

    node_id: str
    secret_id: str
    alloc_id: str
    file: WrittenFile
    options: WriteOptions = WriteOptions()
