"""Apply commands for jobs."""

import msgspec

from nomadpy.fsm import commands
from nomadpy.models.jobs.job import Job
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import job_health, jobs, periodic


def _written(job: Job) -> dict[str, int]:
    return {"job_modify_index": job.job_modify_index, "version": job.version}


def apply_job_register(tx: Transaction, c: commands.JobRegister) -> object:
    job = jobs.register(
        tx,
        c.job,
        submission=c.submission,
        evaluation=c.evaluation,
        enforce_index=c.enforce_index,
        manual_change=c.manual_change,
    )
    return _written(job)


def apply_job_deregister(tx: Transaction, c: commands.JobDeregister) -> object:
    job = jobs.deregister(
        tx,
        c.namespace,
        c.job_id,
        purge=c.purge,
        evaluation=c.evaluation,
        manual_change=c.manual_change,
    )
    return _written(job)


def apply_job_stability(tx: Transaction, c: commands.JobStability) -> None:
    jobs.set_stability(tx, c.namespace, c.job_id, c.version, stable=c.stable)


def apply_job_tag(tx: Transaction, c: commands.JobTag) -> object:
    if c.unset:
        jobs.unset_tag(tx, c.namespace, c.job_id, c.name)
        return None
    tag = jobs.set_tag(tx, c.namespace, c.job_id, c.version, c.name, c.description)
    return msgspec.structs.asdict(tag)


def apply_job_scale(tx: Transaction, c: commands.JobScale) -> object:
    job = jobs.scale(
        tx,
        c.namespace,
        c.job_id,
        group=c.group,
        job=c.job,
        event=c.event,
        evaluation=c.evaluation,
        enforce_index=c.enforce_index,
        manual_change=c.manual_change,
    )
    return _written(job)


def apply_job_batch_purge(tx: Transaction, c: commands.JobBatchPurge) -> None:
    jobs.purge_all(tx, c.jobs, only_dead=c.only_dead)


def apply_reconcile_summaries(tx: Transaction, _: commands.ReconcileSummaries) -> None:
    jobs.reconcile_summaries(tx)


def apply_periodic_skip(tx: Transaction, c: commands.PeriodicSkip) -> None:
    periodic.note(tx, (c.namespace, c.job_id), c.launch_ns)


def apply_job_health_update(tx: Transaction, c: commands.JobHealthUpdate) -> None:
    job_health.update(tx, c.changes, region=c.region, max_backlog=c.max_backlog)


def apply_health_delivered(tx: Transaction, c: commands.HealthNotificationsDelivered) -> None:
    job_health.delivered(tx, c.through)
