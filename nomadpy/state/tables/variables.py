"""Writes for variables: check-and-set, locks and re-encryption.

A failed check-and-set is a result (`Written.conflict`) and not an error, because its index is part of the history that callers
see. Lock ownership is decided here in log order, and the leader decides when a lock expires.
"""

from typing import Any

import msgspec

from nomadpy.models.access.variable import HeldLock, Sealed, StoredVariable, Written
from nomadpy.models.quotas import usage
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import quotas


class RetiredKeyError(ConflictError):
    """The items were encrypted with a root key that is being retired, so the caller must encrypt them again."""

    code = "retired-key"


def store(
    tx: Transaction,
    namespace: str,
    path: str,
    sealed: Sealed,
    *,
    cas: int | None = None,
    lock_id: str = "",
) -> dict[str, Any]:
    """Insert or replace a variable, keeping its lock. `cas` is as in the command.

    Raises InvalidRequestError (unknown namespace or exhausted quota) or RetiredKeyError.
    """
    before = tx.variable(namespace, path)
    conflict = _conflict(before, cas=cas, lock_id=lock_id)
    if conflict is not None:
        return conflict
    _check(tx, namespace, path, sealed)
    return _put(tx, before, namespace, path, sealed, None if before is None else before.lock)


def delete(tx: Transaction, namespace: str, path: str, *, cas: int | None = None) -> dict[str, Any]:
    """Remove an unlocked variable. A missing one is not an error unless `cas` names an index."""
    before = tx.variable(namespace, path)
    conflict = _conflict(before, cas=cas, lock_id="")
    if conflict is not None:
        return conflict
    tx.delete(schema.VARIABLES, (namespace, path))
    return _result(None)


def lock(
    tx: Transaction,
    namespace: str,
    path: str,
    sealed: Sealed,
    new: HeldLock,
    *,
    keep: bool = False,
    held_id: str = "",
) -> dict[str, Any]:
    """Acquire a variable's lock, unless someone else holds it or it is in its lock delay.

    The current holder (held_id) keeps its lock's ID and times. keep: preserve existing items. Raises the same errors as
    `store`.
    """
    before = tx.variable(namespace, path)
    held = None if before is None else before.lock
    if held is not None and (held.expired or held.id != held_id):
        return _result(None, conflict="lock")
    if before is not None and keep:
        sealed = before.sealed
    else:
        _check(tx, namespace, path, sealed)
    return _put(tx, before, namespace, path, sealed, held or new)


def unlock(tx: Transaction, namespace: str, path: str, lock_id: str, reason: str) -> dict[str, Any]:
    """Release the lock with this ID, if it is in the state that `reason` applies to.

    released: the holder released it. expired: its TTL ran out, which starts any lock delay. delayed: the lock delay is
    over. ModifyTime does not change, because the items do not.
    """
    before = tx.variable(namespace, path)
    held = None if before is None else before.lock
    if (
        before is None
        or held is None
        or held.id != lock_id
        or held.expired is not (reason == "delayed")
    ):
        return _result(None, conflict="lock")
    remaining = None
    if reason == "expired" and held.delay > 0:
        remaining = msgspec.structs.replace(held, expired=True)
    after = msgspec.structs.replace(before, lock=remaining, modify_index=tx.index)
    tx.put(schema.VARIABLES, (namespace, path), after)
    return _result(after)


def reseal(tx: Transaction, namespace: str, path: str, *, was: bytes, sealed: Sealed) -> None:
    """Replace the ciphertext of a variable that has not been written since `was` was its nonce."""
    before = tx.variable(namespace, path)
    key = tx.root_key(sealed.key_id)
    if before is None or before.sealed.nonce != was or key is None or key.state == "rekeying":
        return
    tx.put(schema.VARIABLES, (namespace, path), msgspec.structs.replace(before, sealed=sealed))


def _conflict(
    before: StoredVariable | None, *, cas: int | None, lock_id: str
) -> dict[str, Any] | None:
    if cas is not None and cas != (0 if before is None else before.modify_index):
        return _result(before, conflict="cas")
    # A missing variable has no lock, whatever ID the caller presents.
    if not lock_id if before is None else before.open_to(lock_id):
        return None
    return _result(None, conflict="lock")


def _check(tx: Transaction, namespace: str, path: str, sealed: Sealed) -> None:
    if tx.namespace(namespace) is None:
        raise InvalidRequestError(
            f'variable "{path}" is in nonexistent namespace "{namespace}"', subcode="no-namespace"
        )
    key = tx.root_key(sealed.key_id)
    if key is None or key.state == "rekeying":
        # Otherwise the last pass of a rotation could miss it, and the key could be removed under it.
        raise RetiredKeyError(f"root key {sealed.key_id} encrypts nothing new")
    before = tx.variable(namespace, path)
    grows = len(sealed.data) - (0 if before is None else len(before.sealed.data))
    quotas.check(tx, namespace, {usage.VARIABLES: grows}, f'variable "{path}"')


def _put(
    tx: Transaction,
    before: StoredVariable | None,
    namespace: str,
    path: str,
    sealed: Sealed,
    held: HeldLock | None,
) -> dict[str, Any]:
    is_unchanged = before is not None and sealed is before.sealed
    after = StoredVariable(
        namespace=namespace,
        path=path,
        sealed=sealed,
        create_index=tx.index if before is None else before.create_index,
        modify_index=tx.index,
        create_time=tx.now_ns if before is None else before.create_time,
        modify_time=before.modify_time if before is not None and is_unchanged else tx.now_ns,
        lock=held,
    )
    tx.put(schema.VARIABLES, (namespace, path), after)
    return _result(after)


def _result(variable: StoredVariable | None, *, conflict: str = "") -> dict[str, Any]:
    """Use built-in types, because results are kept for deduplication and stored in snapshots."""
    if variable is None:
        written = Written(conflict=conflict)
    else:
        written = Written(
            conflict=conflict,
            create_index=variable.create_index,
            modify_index=variable.modify_index,
            create_time=variable.create_time,
            modify_time=variable.modify_time,
            lock=variable.lock,
        )
    built: dict[str, Any] = msgspec.to_builtins(written)
    return built
