"""KV.Apply and KV.Transaction: encrypt values on the leader, and propose the operations."""

import itertools
from collections.abc import Sequence
from typing import Any

import msgspec

from nomadpy.acl.permissions import Rights
from nomadpy.feature_state.kv import entries
from nomadpy.feature_state.kv.commands import KVApply
from nomadpy.feature_state.kv.operations import (
    ConditionFailedError,
    TransactionFailedError,
    read_all,
)
from nomadpy.fsm import commands
from nomadpy.fsm.dedup import Unrecorded
from nomadpy.models import calls
from nomadpy.models.consul.kv import (
    MAX_DELETED_KEYS,
    STORING_VERBS,
    WRITING_VERBS,
    KVOperation,
    SealedOperation,
    StoredEntry,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.authorization import namespace_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import kv
from nomadpy.runtime.errors import (
    DefiniteError,
    IndefiniteError,
    InvalidRequestError,
    ProposalTimeoutError,
    UnsupportedError,
)
from nomadpy.server.integrations.kv.database_keys import check_writer, written_keys
from nomadpy.server.integrations.kv.validation import check_operation, check_transaction_size
from nomadpy.server.integrations.kv.values import NO_KEY, Values
from nomadpy.server.kernel.endpoint_base import Services, appears
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.variables import RetiredKeyError

ATTEMPTS = 3
DELETE_BATCH = 2000
FIRST_KEY_S = 10.0

_encode = msgspec.json.Encoder().encode
_decode_results = msgspec.msgpack.Decoder(list[StoredEntry]).decode
_READ_FIELDS = {"Index": 0, "LastContact": 0, "KnownLeader": True, "ConsistencyLevel": ""}
"""Consul adds these to the response of a read-only transaction."""


class KVWrites:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._keyring = services.keyring
        services.router.register(kv.APPLY, self.apply)
        services.router.register(kv.TRANSACTION, self.transaction)

    async def apply(self, context: CallContext, request: calls.KVWrite) -> Answer:
        """See `kv.APPLY`."""
        if request.operation.verb not in WRITING_VERBS:
            raise InvalidRequestError(f'"{request.operation.verb}" is only valid in a transaction')
        check_operation(request.operation)
        self._protect_databases(context, namespace_of(request), [request.operation])
        try:
            applied = await self._propose(request, [request.operation])
        except ConditionFailedError:
            return Answer(body=b"false")
        return Answer(body=b"true", index=applied.index)

    async def transaction(
        self, context: CallContext, request: calls.KVTransaction
    ) -> calls.KVTransactionReply:
        """Run a transaction. One that only reads does not go through the log."""
        operations = request.operations
        check_transaction_size(operations)
        self._protect_databases(context, namespace_of(request), operations)
        writes = any(operation.verb in WRITING_VERBS for operation in operations)
        extra = {} if writes else _READ_FIELDS
        try:
            _check_each(operations)
            index, stored = await (self._write(request) if writes else self._read(request))
        except TransactionFailedError as failure:
            errors = [{"OpIndex": at, "What": message} for at, message in failure.errors().items()]
            body = _encode({"Results": None, "Errors": errors, **extra})
            return calls.KVTransactionReply(body=body, failed=True)
        body = _encode(
            {"Results": self._results(stored, context.principal.rights), "Errors": None, **extra}
        )
        return calls.KVTransactionReply(body=body, index=index)

    def _protect_databases(
        self, context: CallContext, namespace: str, operations: Sequence[KVOperation]
    ) -> None:
        snapshot = self._core.snapshot()
        check_writer(
            snapshot,
            context.principal.rights,
            namespace,
            written_keys(snapshot, namespace, operations),
        )

    def _results(self, stored: list[StoredEntry], permissions: Rights) -> list[dict[str, Any]]:
        values = Values(self._keyring, self._core.snapshot())
        return [
            {"KV": values.pair(entry)}
            for entry in stored
            if permissions.allows_key(entry.namespace, entry.key, "read")
        ]

    async def _read(self, request: calls.KVTransaction) -> tuple[int, list[StoredEntry]]:
        await self._queries.consistent()
        snapshot, namespace = self._core.snapshot(), namespace_of(request)
        entries.require_namespace(snapshot, namespace)
        operations = self._seal(snapshot, namespace, request.operations)
        return snapshot.index, read_all(snapshot, namespace, operations)

    async def _write(self, request: calls.KVTransaction) -> tuple[int, list[StoredEntry]]:
        applied = await self._propose(request, request.operations)
        results = applied.value.value if isinstance(applied.value, Unrecorded) else applied.value
        if results is None:
            raise IndefiniteError(
                f"the transaction was committed at index {applied.index}, but its results were "
                "lost in a leader change; read the keys again"
            )
        return applied.index, _decode_results(results)

    async def _propose(
        self, request: calls.KVWrite | calls.KVTransaction, operations: Sequence[KVOperation]
    ) -> commands.Applied:
        """Propose the operations. A lone delete of a tree that is too large for one entry takes several."""
        if [operation.verb for operation in operations] != ["delete-tree"]:
            return await self._propose_once(request, operations)
        namespace, deleted = namespace_of(request), 0
        try:
            await self._queries.consistent()
            while excess := self._excess(namespace, operations[0].key):
                await self._core.propose(KVApply(namespace=namespace, operations=excess))
                deleted += len(excess)
            return await self._propose_once(request, operations)
        except DefiniteError as error:
            if not deleted:
                raise
            raise ProposalTimeoutError(
                f"the delete stopped after {deleted} keys: {error.message}; try again"
            ) from error

    def _excess(self, namespace: str, prefix: str) -> list[SealedOperation]:
        """Return a batch of deletes for the keys that one entry cannot delete."""
        subtree = entries.tree(self._core.snapshot(), namespace, prefix)
        overflow = itertools.islice(subtree, MAX_DELETED_KEYS, MAX_DELETED_KEYS + DELETE_BATCH)
        return [SealedOperation(verb="delete", key=entry.key) for entry in overflow]

    async def _propose_once(
        self, request: calls.KVWrite | calls.KVTransaction, operations: Sequence[KVOperation]
    ) -> commands.Applied:
        namespace, request_id = namespace_of(request), request.options.request_id
        if self._core.snapshot().active_root_key() is None:
            await self._first_key()
        attempt = 1
        while True:
            command = KVApply(
                namespace=namespace,
                operations=self._seal(self._core.snapshot(), namespace, operations),
                transaction=isinstance(request, calls.KVTransaction),
            )
            try:
                return await self._core.propose(command, request_id=request_id)
            except RetiredKeyError:
                # The root key was rotated after encrypting, so nothing was written.
                if attempt == ATTEMPTS:
                    raise
            # Rejections are deduplicated too, so each attempt needs its own ID.
            request_id = request_id and f"{request_id}/{attempt}"
            attempt += 1

    async def _first_key(self) -> None:
        """Wait for a new cluster's root key."""
        try:
            await appears(
                self._core, schema.ROOT_KEYS.name, Snapshot.active_root_key, timeout_s=FIRST_KEY_S
            )
        except TimeoutError as cause:
            raise UnsupportedError(NO_KEY, status=500) from cause

    def _seal(
        self, snapshot: Snapshot, namespace: str, operations: Sequence[KVOperation]
    ) -> list[SealedOperation]:
        values = Values(self._keyring, snapshot)
        sealed_operations = []
        for operation in operations:
            sealed, unchanged_at = None, 0
            if operation.verb in STORING_VERBS:
                sealed = values.seal(namespace, operation.key, operation.value, self._core.entropy)
                current = entries.find(snapshot, namespace, operation.key)
                if current is not None and values.has_value(current, operation.value):
                    unchanged_at = current.modify_index
            sealed_operations.append(
                SealedOperation(
                    verb=operation.verb,
                    key=operation.key,
                    sealed=sealed,
                    flags=operation.flags,
                    index=operation.index,
                    session=operation.session,
                    unchanged_at=unchanged_at,
                )
            )
        return sealed_operations


def _check_each(operations: Sequence[KVOperation]) -> None:
    errors: dict[int, str] = {}
    for position, operation in enumerate(operations):
        try:
            check_operation(operation)
        except InvalidRequestError as error:
            errors[position] = error.message
    if errors:
        raise TransactionFailedError.of(errors)
