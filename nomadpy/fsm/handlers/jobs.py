"""Apply commands for jobs."""

from __future__ import annotations

import msgspec

from nomadpy.fsm import commands
from nomadpy.fsm.handlers import Handlers
from nomadpy.models.jobs.job import Job
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import job_health, jobs, periodic, recommendations


def _written(job: Job) -> dict[str, int]:
    return {"job_modify_index": job.job_modify_index, "version": job.version}


def _job_register(tx: Transaction, c: commands.JobRegister) -> object:
    job = jobs.register(
        tx, c.job, submission=c.submission, evaluation=c.evaluation, enforce_index=c.enforce_index
    )
    return _written(job)


def _job_deregister(tx: Transaction, c: commands.JobDeregister) -> object:
    job = jobs.deregister(tx, c.namespace, c.job_id, purge=c.purge, evaluation=c.evaluation)
    return _written(job)


def _job_stability(tx: Transaction, c: commands.JobStability) -> None:
    jobs.set_stability(tx, c.namespace, c.job_id, c.version, stable=c.stable)


def _job_tag(tx: Transaction, c: commands.JobTag) -> object:
    if c.unset:
        jobs.unset_tag(tx, c.namespace, c.job_id, c.name)
        return None
    tag = jobs.set_tag(tx, c.namespace, c.job_id, c.version, c.name, c.description)
    return msgspec.structs.asdict(tag)


def _job_scale(tx: Transaction, c: commands.JobScale) -> object:
    job = jobs.scale(
        tx,
        c.namespace,
        c.job_id,
        group=c.group,
        job=c.job,
        event=c.event,
        evaluation=c.evaluation,
        enforce_index=c.enforce_index,
    )
    return _written(job)


def _job_batch_purge(tx: Transaction, c: commands.JobBatchPurge) -> None:
    jobs.purge_all(tx, c.jobs, only_dead=c.only_dead)


def _reconcile_summaries(tx: Transaction, _: commands.ReconcileSummaries) -> None:
    jobs.reconcile_summaries(tx)


def _periodic_skip(tx: Transaction, c: commands.PeriodicSkip) -> None:
    periodic.note(tx, (c.namespace, c.job_id), c.launch_ns)


def _recommendation_upsert(tx: Transaction, c: commands.RecommendationUpsert) -> object:
    return recommendations.upsert(tx, c.recommendation)


def _recommendation_delete(tx: Transaction, c: commands.RecommendationDelete) -> None:
    recommendations.delete(tx, c.ids)


def _usage_record(tx: Transaction, c: commands.UsageRecord) -> None:
    recommendations.record_usage(tx, c.usages)


def _job_health_update(tx: Transaction, c: commands.JobHealthUpdate) -> None:
    job_health.update(tx, c.changes, region=c.region, max_backlog=c.max_backlog)


def _health_delivered(tx: Transaction, c: commands.HealthNotificationsDelivered) -> None:
    job_health.delivered(tx, c.through)


HANDLERS: Handlers = {
    commands.JobRegister: _job_register,
    commands.JobDeregister: _job_deregister,
    commands.JobStability: _job_stability,
    commands.JobTag: _job_tag,
    commands.JobScale: _job_scale,
    commands.JobBatchPurge: _job_batch_purge,
    commands.ReconcileSummaries: _reconcile_summaries,
    commands.PeriodicSkip: _periodic_skip,
    commands.RecommendationUpsert: _recommendation_upsert,
    commands.RecommendationDelete: _recommendation_delete,
    commands.UsageRecord: _usage_record,
    commands.JobHealthUpdate: _job_health_update,
    commands.HealthNotificationsDelivered: _health_delivered,
}
