"""Record each periodic job's last launch, so that a new leader neither repeats nor misses one."""

from nomadpy.jobspec.children import launch_of
from nomadpy.models.jobs.job import Job
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction

SINCE_FORMAT = 5


def registered(tx: Transaction, job: Job) -> None:
    """Record the registration of a periodic job, whose schedule starts now, or of one of its launches."""
    if tx.log_format() < SINCE_FORMAT:
        return
    launch_ns = launch_of(job)
    if launch_ns is not None:
        note(tx, (job.namespace, job.parent_id), launch_ns)
    elif job.periodic is not None:
        note(tx, (job.namespace, job.id), tx.now_ns)


def note(tx: Transaction, key: schema.JobKey, launch_ns: int) -> None:
    """Remember a launch (unix ns), unless a later one is known or the job is gone."""
    if tx.job(*key) is not None and launch_ns > (tx.rows(schema.PERIODIC_LAUNCHES).get(key) or 0):
        tx.put(schema.PERIODIC_LAUNCHES, key, launch_ns)
