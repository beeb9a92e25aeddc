"""The state of recommendations and task usage. Both are deleted with their job."""

from collections.abc import Iterable

from msgspec.structs import replace

from nomadpy.fsm.commands.base import Command
from nomadpy.models.autoscaling.recommendation import (
    Recommendation,
    Target,
    Usage,
    amount_at,
    sizing_policies,
    task_at,
)
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state.engine.modules import Hooks, StateModule
from nomadpy.state.engine.table import TableSpec, select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables.future_times import events

RECOMMENDATIONS: TableSpec[str, Recommendation] = TableSpec(
    "recommendations",
    key_type=str,
    row_type=Recommendation,
    indexes={"job": lambda row: (row.namespace, row.job_id)},
    first_index=1,
)
TASK_USAGE: TableSpec[Target, Usage] = TableSpec(
    "task_usage", key_type=Target, row_type=Usage, indexes={"job": lambda row: row.target[:2]}
)


class RecommendationUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=79):
    """Create or update the recommendation for one resource of a task."""

    recommendation: Recommendation


class RecommendationDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=80):
    """Dismiss recommendations."""

    ids: list[str]


class UsageRecord(Command, frozen=True, kw_only=True, omit_defaults=True, tag=81):
    """Store the leader's task usage measurements."""

    usages: list[Usage]


def recommendation_for(reads: Reads, target: Target) -> Recommendation | None:
    """Return the recommendation for one resource of a task."""
    rows = select(reads.rows(RECOMMENDATIONS), "job", target[:2])
    return next((row for row in rows if row.target == target), None)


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
    present = recommendation_for(tx, wanted.target)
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


def apply_recommendation_upsert(tx: Transaction, c: RecommendationUpsert) -> object:
    return upsert(tx, c.recommendation)


def apply_recommendation_delete(tx: Transaction, c: RecommendationDelete) -> None:
    delete(tx, c.ids)


def apply_usage_record(tx: Transaction, c: UsageRecord) -> None:
    record_usage(tx, c.usages)


STATE = StateModule(
    tables=(
        RECOMMENDATIONS,
        TASK_USAGE,
    ),
    handlers=(
        apply_recommendation_upsert,
        apply_recommendation_delete,
        apply_usage_record,
    ),
    time_rules={
        TASK_USAGE: events("oom_ns", "offered_ns"),
    },
    hooks=Hooks(on_job_change=(follow_job,)),
)
