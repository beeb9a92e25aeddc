"""KV entries and operations, as stored and in Consul's wire format.

The log and the state hold only ciphertext. Structs that hold plaintext leave it out of their repr.
"""

from typing import Literal

import msgspec

from nomadpy.models.access.variable import Sealed
from nomadpy.models.base import Wire, always

MAX_KEY_BYTES = 1024
MAX_VALUE_BYTES = 512 * 1024
"""Consul's default limit. It also applies to the sum of a transaction's values."""
MAX_TXN_OPERATIONS = 128
MAX_TXN_RESULTS = 4096
MAX_TXN_RESULT_BYTES = 8 << 20
MAX_DELETED_KEYS = 10_000
MAX_NAMESPACE_LOCKS = 10_000
"""These two bound the keys that one log entry changes, because applying it blocks the server."""
MAX_NAMESPACE_KEYS = 100_000
MAX_NAMESPACE_BYTES = 128 << 20
"""Every task can write to its namespace, so these limits protect the servers when it has no quota."""
MAX_UINT64 = 2**64 - 1

Verb = Literal[
    "set",
    "cas",
    "lock",
    "unlock",
    "delete",
    "delete-cas",
    "delete-tree",
    "get",
    "get-or-empty",
    "get-tree",
    "check-index",
    "check-session",
    "check-not-exists",
]
STORING_VERBS = frozenset({"set", "cas", "lock", "unlock"})
WRITING_VERBS = STORING_VERBS | {"delete", "delete-cas", "delete-tree"}
TREE_VERBS = frozenset({"delete-tree", "get-tree"})


class StoredEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A key in the state. `sealed` is None for an empty value, and `session` holds the key's lock."""

    namespace: str
    key: str
    sealed: Sealed | None = None
    flags: int = 0
    session: str = ""
    lock_index: int = 0
    create_index: int = 0
    modify_index: int = 0


def stored_bytes(entry: StoredEntry) -> int:
    """Return the size that counts toward quotas and limits: the key and the ciphertext."""
    return len(entry.key.encode()) + (0 if entry.sealed is None else len(entry.sealed.data))


class Tombstone(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The index at which a key was deleted."""

    namespace: str
    index: int


class KVPair(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A decrypted entry, as Consul returns it. `value` is base64 in JSON, and None if it is empty."""

    lock_index: int = always(int)
    key: str = always(str)
    flags: int = always(int)
    value: bytes | None = always(lambda: None)
    session: str = ""
    create_index: int = always(int)
    modify_index: int = always(int)

    def __repr__(self) -> str:
        return f"KVPair({self.key!r}, modify_index={self.modify_index})"


class KVOperation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One requested operation. `index` is the ModifyIndex to compare, or 0 if the key must not exist."""

    verb: Verb
    key: str = ""
    value: bytes = b""
    flags: int = 0
    index: int = 0
    session: str = ""

    def __repr__(self) -> str:
        return f"KVOperation({self.verb!r}, {self.key!r})"


class SealedOperation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An operation in the log, with its value encrypted.

    `unchanged_at` is the ModifyIndex of an entry that the leader found to have the same value. Consul
    skips writes that change nothing, and the state cannot compare ciphertexts.
    """

    verb: Verb
    key: str = ""
    sealed: Sealed | None = None
    flags: int = 0
    index: int = 0
    session: str = ""
    unchanged_at: int = 0
