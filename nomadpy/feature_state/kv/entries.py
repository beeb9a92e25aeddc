"""Store and delete KV entries, within quotas and limits.

A deleted key leaves a tombstone, so that the index of a blocking query advances when a key that it
covers disappears, and not when others do. Once a namespace has MAX_TOMBSTONES, they are replaced
with one that applies to every key.
"""

import itertools
from collections.abc import Iterator, Sequence

import msgspec

from nomadpy.feature_state.kv.schema import KV, KV_TOMBSTONES, KVKey
from nomadpy.models.access.variable import Sealed
from nomadpy.models.consul.kv import (
    MAX_NAMESPACE_BYTES,
    MAX_NAMESPACE_KEYS,
    StoredEntry,
    Tombstone,
    stored_bytes,
)
from nomadpy.models.quotas import usage
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state.engine.table import Rows
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import quotas
from nomadpy.state.tables.variables import RetiredKeyError

MAX_TOMBSTONES = 1024
EVERY_KEY = ""
"""The key of the tombstone that stands for all discarded ones. No entry has an empty key."""


def find(reads: Reads, namespace: str, key: str) -> StoredEntry | None:
    """Return one of a namespace's own entries."""
    return reads.rows(KV).get((namespace, key))


def tree(reads: Reads, namespace: str, prefix: str, start: str = "") -> Iterator[StoredEntry]:
    """Yield a namespace's own entries with a prefix, in key order, from the key `start` on."""
    return with_prefix(reads.rows(KV), namespace, prefix, start)


def with_prefix[V](
    rows: Rows[KVKey, V], namespace: str, prefix: str, start: str = ""
) -> Iterator[V]:
    """Like `tree`, for any table with the same keys. Unlike `under`, this allows U+10FFFF in keys."""
    names = itertools.takewhile(
        lambda name: name[0] == namespace and name[1].startswith(prefix),
        rows.keys().rising((namespace, max(prefix, start))),
    )
    return (row for row in map(rows.get, names) if row is not None)


def put(tx: Transaction, before: StoredEntry | None, entry: StoredEntry) -> None:
    """Replace `before` with `entry`. Raises InvalidRequestError or RetiredKeyError."""
    namespace = entry.namespace
    require_namespace(tx, namespace)
    if entry.sealed is not None and not _encrypts(tx, entry.sealed):
        raise RetiredKeyError(f"root key {entry.sealed.key_id} is retired")
    growth = stored_bytes(entry) - (0 if before is None else stored_bytes(before))
    used = tx.rows(KV).total(namespace)
    if before is None and used.get(usage.KV_KEYS, 0) >= MAX_NAMESPACE_KEYS:
        raise _full(namespace, f"{MAX_NAMESPACE_KEYS} keys")
    if growth > 0:
        if used.get(usage.VARIABLES, 0) + growth > MAX_NAMESPACE_BYTES:
            raise _full(namespace, f"{MAX_NAMESPACE_BYTES // usage.MEBIBYTE} MiB")
        quotas.check(tx, namespace, {usage.VARIABLES: growth}, f'key "{entry.key}"')
    tx.put(KV, (namespace, entry.key), entry)
    if before is None:
        tx.delete(KV_TOMBSTONES, (namespace, entry.key))


def delete(tx: Transaction, namespace: str, keys: Sequence[str]) -> None:
    """Delete the keys that exist, even if they are locked."""
    deleted = [key for key in keys if tx.delete(KV, (namespace, key)) is not None]
    if not deleted:
        return
    if tx.rows(KV_TOMBSTONES).count("namespace", namespace) + len(deleted) > MAX_TOMBSTONES:
        drop_tombstones(tx, namespace)
        deleted = [EVERY_KEY]
    for key in deleted:
        tx.put(KV_TOMBSTONES, (namespace, key), Tombstone(namespace, tx.index))


def drop_tombstones(tx: Transaction, namespace: str) -> None:
    """Delete all of a namespace's tombstones."""
    for name in tx.rows(KV_TOMBSTONES).members("namespace", namespace):
        tx.delete(KV_TOMBSTONES, name)


def reseal(tx: Transaction, namespace: str, key: str, *, was: bytes, sealed: Sealed) -> None:
    """Replace the ciphertext of an entry that has not been written since `was` was its nonce."""
    entry = find(tx, namespace, key)
    if entry and entry.sealed and entry.sealed.nonce == was and _encrypts(tx, sealed):
        tx.put(KV, (namespace, key), msgspec.structs.replace(entry, sealed=sealed))


def require_namespace(reads: Reads, namespace: str) -> None:
    """Raise InvalidRequestError unless the namespace exists."""
    if reads.namespace(namespace) is None:
        raise InvalidRequestError(
            f'namespace "{namespace[:128]}" does not exist; see `nomadpy namespace list`'
        )


def _encrypts(tx: Transaction, sealed: Sealed) -> bool:
    # A rekeying pass could miss new ciphertext, and the key would be removed while it is in use.
    key = tx.root_key(sealed.key_id)
    return key is not None and key.state != "rekeying"


def _full(namespace: str, limit: str) -> InvalidRequestError:
    return InvalidRequestError(
        f'the KV store of namespace "{namespace}" has reached its limit of {limit}; delete unused keys'
    )
