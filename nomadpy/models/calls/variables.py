"""The request that writes a variable, and its reply."""

from __future__ import annotations

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions


class VariableApply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """op: set, delete, lock-acquire, lock-renew, lock-release. cas: the ModifyIndex that must be current, 0 none.

    items None were not given. lock_id: what a holder shows. ttl, delay: nanoseconds, None for the defaults.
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
        """What may be logged: neither items nor the lock's id."""
        return f"VariableApply({self.op!r}, {self.path!r})"


class VariableReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """body: the variable as JSON; of a conflict, what is in the way. index: of the answer's header, -1 for none."""

    body: bytes = b""
    index: int = -1
    conflict: bool = False

    def __repr__(self) -> str:
        """What may be logged: no items."""
        return f"VariableReply(index={self.index}, conflict={self.conflict})"
