"""Writes of evaluations.

Source: nestedUpsertEval in nomad/state/state_store.go of Nomad.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.state import schema
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction


def upsert(tx: Transaction, evaluations: Iterable[Evaluation]) -> None:
    """Insert or update evaluations. For duplicate IDs, the last one wins.

    A job needs only one blocked evaluation: a new one cancels the earlier ones, and an evaluation that placed
    everything cancels them all. A system job's per-node blocked evaluations affect only their node.
    """
    for evaluation in evaluations:
        existing = tx.eval(evaluation.id)
        stored = msgspec.structs.replace(
            evaluation,
            create_index=tx.index if existing is None else existing.create_index,
            create_time=_created_ns(tx, evaluation, existing),
            modify_index=tx.index,
            modify_time=tx.now_ns,
        )
        tx.put(schema.EVALS, stored.id, stored)
        if stored.status == "blocked":
            _cancel_blocked(
                tx, stored, f'existing blocked evaluation exists for job "{stored.job_id}"'
            )
        elif stored.status == "complete" and not stored.failed_tg_allocs:
            _cancel_blocked(tx, stored, f'evaluation "{stored.id}" successful')


def delete(tx: Transaction, eval_ids: Iterable[str], alloc_ids: Iterable[str]) -> None:
    """Remove garbage-collected evaluations and allocations, ignoring unknown IDs."""
    for eval_id in eval_ids:
        tx.delete(schema.EVALS, eval_id)
    for alloc_id in alloc_ids:
        tx.delete(schema.ALLOCS, alloc_id)
        tx.delete(schema.ALLOC_RESULTS, alloc_id)


def _created_ns(tx: Transaction, evaluation: Evaluation, existing: Evaluation | None) -> int:
    if existing is not None:
        return existing.create_time
    return evaluation.create_time or tx.now_ns


def _cancel_blocked(tx: Transaction, cause: Evaluation, reason: str) -> None:
    key = (cause.namespace, cause.job_id)
    for other in select(tx.rows(schema.EVALS), "blocked_job", key):
        whole_job = cause.status == "complete" and not cause.node_id
        if other.id == cause.id or not (whole_job or other.node_id == cause.node_id):
            continue
        canceled = msgspec.structs.replace(
            other,
            status="canceled",
            status_description=reason,
            modify_index=tx.index,
            modify_time=tx.now_ns,
        )
        tx.put(schema.EVALS, other.id, canceled)
