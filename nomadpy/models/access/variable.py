"""Variables, their encrypted form and their locks.

The log and the state hold `StoredVariable`, whose items are ciphertext. `Variable` is the decrypted form, and its repr hides
the items.
"""

import msgspec

from nomadpy.models.base import Wire, always

Items = dict[str, str]


class Sealed(msgspec.Struct, frozen=True, array_like=True):
    """Encrypted items. nonce: 12 bytes, never used twice with one key. data: ciphertext and tag.

    The root key `key_id` holds the data key; namespace and path are authenticated with it (pki/keyring.py).
    """

    key_id: str
    nonce: bytes
    data: bytes

    def __repr__(self) -> str:
        """Return a representation that is safe to log."""
        return f"Sealed(key_id={self.key_id!r}, {len(self.data)} bytes)"


class HeldLock(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stored lock. `id` identifies the holder, and `ttl` and `delay` are in nanoseconds.

    An `expired` lock has no holder, and cannot be acquired until the delay has passed.
    """

    id: str
    ttl: int
    delay: int = 0
    expired: bool = False

    def __repr__(self) -> str:
        """Omit the ID, which grants write access to the variable."""
        return f"HeldLock(ttl={self.ttl}, delay={self.delay}, expired={self.expired})"


class StoredVariable(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A variable as stored in the state. Times are Unix nanoseconds."""

    namespace: str
    path: str
    sealed: Sealed
    create_index: int = 0
    modify_index: int = 0
    create_time: int = 0
    modify_time: int = 0
    lock: HeldLock | None = None

    def open_to(self, lock_id: str) -> bool:
        """Whether a caller with `lock_id` ("" for none) may write: the variable is unlocked, or has this lock.

        The ID of a lock that no longer exists is rejected, because its lease has ended.
        """
        if self.lock is None:
            return not lock_id
        return not self.lock.expired and self.lock.id == lock_id


class Written(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of a write: the variable's current indexes, times and lock, or zeros if it does not exist.

    `conflict` is "" on success, "cas" for an index mismatch, and "lock" if the variable is locked.
    """

    conflict: str = ""
    create_index: int = 0
    modify_index: int = 0
    create_time: int = 0
    modify_time: int = 0
    lock: HeldLock | None = None


class VariableLock(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A lock on the wire; ttl and lock_delay are Go durations."""

    id: str = ""
    ttl: str = always(str)
    lock_delay: str = always(str)

    def __repr__(self) -> str:
        """Omit the ID, which grants write access to the variable."""
        return f"VariableLock(ttl={self.ttl!r}, lock_delay={self.lock_delay!r})"


class VariableMetadata(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A variable without its items, as returned by lists and lock renewals."""

    namespace: str = always(str)
    path: str = always(str)
    create_index: int = always(int)
    modify_index: int = always(int)
    create_time: int = always(int)
    modify_time: int = always(int)
    lock: VariableLock | None = None


class Variable(VariableMetadata, frozen=True, kw_only=True, omit_defaults=True):
    """A decrypted variable. If `items` is None, they are omitted."""

    items: Items | None = None

    def __repr__(self) -> str:
        """Omit the items from logs."""
        return f"Variable({self.namespace!r}, {self.path!r}, modify_index={self.modify_index})"
