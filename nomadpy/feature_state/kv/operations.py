"""Consul's KV verbs, alone or in a transaction. The error messages are Consul's.

Operations see only their namespace's own keys, never those of a shared namespace.
"""

import itertools
from collections.abc import Callable, Sequence

import msgspec

from nomadpy.feature_state.kv import entries
from nomadpy.feature_state.kv.schema import KV, LOCK_DELAYS, SESSIONS
from nomadpy.hcl.durations import go_quote
from nomadpy.models.consul.kv import (
    MAX_DELETED_KEYS,
    MAX_NAMESPACE_LOCKS,
    MAX_TXN_RESULT_BYTES,
    MAX_TXN_RESULTS,
    SealedOperation,
    StoredEntry,
    stored_bytes,
)
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, TooLargeError
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads


class ConditionFailedError(ConflictError):
    """A check, check-and-set or lock operation did not find what it required."""

    code = "kv-condition-failed"


class TransactionFailedError(ConflictError):
    """Nothing was written. The message has a line for each position in the detail `operations`."""

    code = "kv-transaction-failed"

    @classmethod
    def of(cls, errors: dict[int, str]) -> TransactionFailedError:
        """Combine error messages, by the position of their operation."""
        lines = (message.replace("\n", " ") for message in errors.values())
        return cls("\n".join(lines), operations=list(errors))

    def errors(self) -> dict[int, str]:
        """Return the argument of `of`."""
        return dict(zip(self.details["operations"], self.message.split("\n"), strict=True))


def apply_all(
    tx: Transaction, namespace: str, operations: Sequence[SealedOperation]
) -> list[StoredEntry]:
    """Run a transaction, and return its results. Raises TransactionFailedError or TooLargeError."""
    trees = (entries.tree(tx, namespace, op.key) for op in operations if op.verb == "delete-tree")
    if next(itertools.islice(itertools.chain.from_iterable(trees), MAX_DELETED_KEYS, None), None):
        raise TooLargeError(
            f"the transaction deletes more than {MAX_DELETED_KEYS} keys; delete each large tree in "
            "a separate request"
        )
    return _collect(operations, lambda operation: apply(tx, namespace, operation))


def read_all(
    reads: Reads, namespace: str, operations: Sequence[SealedOperation]
) -> list[StoredEntry]:
    """Like `apply_all`, for a transaction that does not write."""
    return _collect(operations, lambda operation: _read(reads, namespace, operation))


def _collect(
    operations: Sequence[SealedOperation], run: Callable[[SealedOperation], list[StoredEntry]]
) -> list[StoredEntry]:
    results: list[StoredEntry] = []
    errors: dict[int, str] = {}
    for position, operation in enumerate(operations):
        try:
            results += run(operation)
        except (ConditionFailedError, InvalidRequestError) as error:
            errors[position] = error.message
        if len(results) > MAX_TXN_RESULTS:
            raise _too_large(f"{MAX_TXN_RESULTS} keys")
    if errors:
        raise TransactionFailedError.of(errors)
    if sum(map(stored_bytes, results)) > MAX_TXN_RESULT_BYTES:
        raise _too_large(f"{MAX_TXN_RESULT_BYTES >> 20} MiB")
    return results


def _too_large(limit: str) -> TooLargeError:
    return TooLargeError(
        f"the transaction returns more than {limit}; read large trees with GET /v1/kv/PREFIX?recurse"
    )


def apply(tx: Transaction, namespace: str, operation: SealedOperation) -> list[StoredEntry]:
    """Run one operation, and return the entries that a transaction reports for it.

    Raises ConditionFailedError, InvalidRequestError or RetiredKeyError.
    """
    key = operation.key
    before = entries.find(tx, namespace, key)
    match operation.verb:
        case "set" | "cas":
            if operation.verb == "cas" and operation.index != _modify_index(before):
                raise ConditionFailedError(f"failed to set key {go_quote(key)}, index is stale")
            # As in Consul, a plain write keeps the lock but resets its counter.
            holder = "" if before is None else before.session
            return _store(tx, namespace, operation, before, session=holder, lock_index=0)
        case "lock":
            return _lock(tx, namespace, operation, before)
        case "unlock":
            return _unlock(tx, namespace, operation, before)
        case "delete" | "delete-cas":
            if operation.verb == "delete-cas" and before and operation.index != before.modify_index:
                raise ConditionFailedError(f"failed to delete key {go_quote(key)}, index is stale")
            entries.delete(tx, namespace, [key])
            return []
        case "delete-tree":
            entries.delete(tx, namespace, [entry.key for entry in entries.tree(tx, namespace, key)])
            return []
        case _:
            return _read(tx, namespace, operation)


def _lock(
    tx: Transaction, namespace: str, operation: SealedOperation, before: StoredEntry | None
) -> list[StoredEntry]:
    key, session = go_quote(operation.key), _session_of(operation)
    if tx.rows(LOCK_DELAYS).get((namespace, operation.key)) is not None:
        raise ConditionFailedError(f"failed to lock key {key} due to lock delay")
    if tx.rows(SESSIONS).get((namespace, session)) is None:
        raise InvalidRequestError(f"invalid session {go_quote(session)}", status=500)
    holder, lock_index = ("", 0) if before is None else (before.session, before.lock_index)
    if holder not in ("", session):
        raise ConditionFailedError(f"failed to lock key {key}, lock is already held")
    if not holder:
        if tx.rows(KV).count("locked", namespace) >= MAX_NAMESPACE_LOCKS:
            raise InvalidRequestError(
                f'namespace "{namespace}" has reached its limit of {MAX_NAMESPACE_LOCKS} locked '
                "keys; release unused locks"
            )
        lock_index += 1
    return _store(tx, namespace, operation, before, session=session, lock_index=lock_index)


def _unlock(
    tx: Transaction, namespace: str, operation: SealedOperation, before: StoredEntry | None
) -> list[StoredEntry]:
    session = _session_of(operation)
    if before is None or before.session != session:
        raise ConditionFailedError(
            f"failed to unlock key {go_quote(operation.key)}, lock isn't held, or is held by "
            "another session"
        )
    return _store(tx, namespace, operation, before, session="", lock_index=before.lock_index)


def _session_of(operation: SealedOperation) -> str:
    if not operation.session:
        raise InvalidRequestError("missing session", status=500)
    return operation.session


def _store(
    tx: Transaction,
    namespace: str,
    operation: SealedOperation,
    before: StoredEntry | None,
    *,
    session: str,
    lock_index: int,
) -> list[StoredEntry]:
    if (
        before is not None
        and before.modify_index == operation.unchanged_at
        and (before.flags, before.session, before.lock_index)
        == (operation.flags, session, lock_index)
    ):
        return [_without_value(before)]
    entry = StoredEntry(
        namespace=namespace,
        key=operation.key,
        sealed=operation.sealed,
        flags=operation.flags,
        session=session,
        lock_index=lock_index,
        create_index=tx.index if before is None else before.create_index,
        modify_index=tx.index,
    )
    entries.put(tx, before, entry)
    return [_without_value(entry)]


def _read(reads: Reads, namespace: str, operation: SealedOperation) -> list[StoredEntry]:
    if operation.verb == "get-tree":
        subtree = entries.tree(reads, namespace, operation.key)
        return list(itertools.islice(subtree, MAX_TXN_RESULTS + 1))
    entry, key = entries.find(reads, namespace, operation.key), go_quote(operation.key)
    match operation.verb, entry:
        case "get-or-empty", None:
            return [StoredEntry(namespace=namespace, key=operation.key)]
        case "get" | "get-or-empty", StoredEntry():
            return [entry]
        case "get", None:
            raise ConditionFailedError(f"key {key} doesn't exist")
        case "check-not-exists", None:
            return []
        case "check-not-exists", _:
            raise ConditionFailedError(f"key {key} exists")
        case _:
            return [_without_value(_checked(entry, operation))]


def _checked(entry: StoredEntry | None, operation: SealedOperation) -> StoredEntry:
    """Run check-index or check-session."""
    key, field = go_quote(operation.key), operation.verb.removeprefix("check-")
    if entry is None:
        raise ConditionFailedError(f"failed to check {field}, key {key} doesn't exist")
    if field == "index" and entry.modify_index != operation.index:
        raise ConditionFailedError(
            f"failed index check for key {key}, current modify index "
            f"{entry.modify_index} != {operation.index}"
        )
    if field == "session" and entry.session != operation.session:
        raise ConditionFailedError(
            f"failed session check for key {key}, current session "
            f"{go_quote(entry.session)} != {go_quote(operation.session)}"
        )
    return entry


def _modify_index(entry: StoredEntry | None) -> int:
    return 0 if entry is None else entry.modify_index


def _without_value(entry: StoredEntry) -> StoredEntry:
    return msgspec.structs.replace(entry, sealed=None)
