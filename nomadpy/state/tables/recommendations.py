"""Writes for recommendations and task usage. Both are deleted with their job."""

from collections.abc import Iterable

from msgspec.structs import replace

from nomadpy.models.autoscaling.recommendation import (
    Recommendation,
    Usage,
    amount_at,
    sizing_policies,
    task_at,
)
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import RECOMMENDATIONS, TASK_USAGE


def upsert(tx: Transaction, wanted: Recommendation) -> str:
    """Store a recommendation and return its ID, reusing the ID of the target's existing one.

    Raises NotFoundError (job) and InvalidRequestError (task).
    """
    job = tx.job(wanted.namespace, wanted.job_id)
    if job is None:
        raise NotFoundError(f'job "{wanted.job_id}" not found in namespace "{wanted.namespace}"')
    if task_at(job, wanted.target) is None:
        raise InvalidRequestError(
            f'job "{job.id}" has no task "{wanted.task}" in a group "{wanted.group}"'
        )
    current = amount_at(job, wanted.target)
    if not current:
        raise InvalidRequestError(
            f'task "{wanted.task}" asks for whole cores, so its CPU cannot be recommended'
        )
    present = tx.recommendation_for(wanted.target)
    stored = replace(
        wanted,
        id=present.id if present else wanted.id,
        job_version=job.version,
        current=current,
        submit_time=tx.now_ns,
        create_index=present.create_index if present else tx.index,
        modify_index=tx.index,
    )
    tx.put(RECOMMENDATIONS, stored.id, stored)
    return stored.id


def delete(tx: Transaction, ids: Iterable[str]) -> None:
    """Remove recommendations; unknown ids are ignored."""
    for recommendation_id in ids:
        tx.delete(RECOMMENDATIONS, recommendation_id)


def record_usage(tx: Transaction, usages: Iterable[Usage]) -> None:
    """Store the usage of those targets that still have a policy."""
    for usage in usages:
        job = tx.job(*usage.target[:2])
        if job is not None and usage.target in sizing_policies(job):
            tx.put(TASK_USAGE, usage.target, usage)


def follow_job(tx: Transaction, namespace: str, job_id: str) -> None:
    """After a job is written or purged, remove the fulfilled and obsolete recommendations, and update the rest."""
    key = (namespace, job_id)
    rows = select(tx.rows(RECOMMENDATIONS), "job", key)
    usages = select(tx.rows(TASK_USAGE), "job", key)
    if not rows and not usages:
        return
    job = tx.job(*key)
    policies = sizing_policies(job) if job else {}
    for usage in usages:
        if usage.target not in policies:
            tx.delete(TASK_USAGE, usage.target)
    for row in rows:
        current = amount_at(job, row.target)
        if (
            job is None
            or current in (0, row.value)
            or (row.enforce_version and row.job_version != job.version)
            or (row.measured and row.target not in policies)
        ):
            tx.delete(RECOMMENDATIONS, row.id)
        elif row.job_version != job.version:
            updated = replace(row, current=current, job_version=job.version, modify_index=tx.index)
            tx.put(RECOMMENDATIONS, row.id, updated)
