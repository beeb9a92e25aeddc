"""Apply commands for the KV store and sessions."""

import msgspec

from nomadpy.feature_state.kv import entries, operations, sessions
from nomadpy.feature_state.kv.commands import (
    KVApply,
    KVReseal,
    LockDelayEnd,
    SessionCreate,
    SessionInvalidate,
)
from nomadpy.fsm.dedup import Unrecorded
from nomadpy.state.engine.transaction import Transaction

MAX_RECORDED_BYTES = 2048
"""Larger transaction results are not kept for retries, because every snapshot would carry them."""


def apply_kv_apply(tx: Transaction, c: KVApply) -> object:
    if not c.transaction:
        for operation in c.operations:
            operations.apply(tx, c.namespace, operation)
        return None
    results = msgspec.msgpack.encode(operations.apply_all(tx, c.namespace, c.operations))
    return results if len(results) <= MAX_RECORDED_BYTES else Unrecorded(results)


def apply_kv_reseal(tx: Transaction, c: KVReseal) -> None:
    for item in c.entries:
        entries.reseal(tx, item.namespace, item.path, was=item.was, sealed=item.sealed)


def apply_session_create(tx: Transaction, c: SessionCreate) -> str:
    sessions.create(tx, c.session)
    return c.session.id


def apply_session_invalidate(tx: Transaction, c: SessionInvalidate) -> None:
    for name in c.sessions:
        sessions.invalidate(tx, name)


def apply_lock_delay_end(tx: Transaction, c: LockDelayEnd) -> None:
    for namespace, key, index in c.delays:
        sessions.end_lock_delay(tx, namespace, key, index)
