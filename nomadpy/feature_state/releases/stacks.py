"""Reads and writes for the table of stacks."""

from msgspec.structs import replace

from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.stack import StoredStack
from nomadpy.runtime.errors import ConflictError
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import JOBS


def stack_jobs(reads: Reads, namespace: str, stack: str) -> list[Job]:
    """Return a stack's jobs, without their children."""
    members = select(reads.rows(JOBS), "in_stack", True)
    jobs = (job for job in members if job.namespace == namespace and owning_stack(job) == stack)
    return sorted(jobs, key=lambda job: job.id)


def put(tx: Transaction, stack: StoredStack) -> None:
    """Store a stack. Raises ConflictError unless its modify index is that of the stored row, or 0 if there is none."""
    key = (stack.namespace, stack.name)
    stored = tx.rows(STACKS).get(key)
    if stack.modify_index != (stored.modify_index if stored else 0):
        raise ConflictError(f'the history of stack "{stack.name}" has just changed')
    create_index = stored.create_index if stored else tx.index
    tx.put(STACKS, key, replace(stack, create_index=create_index, modify_index=tx.index))


def delete(tx: Transaction, namespace: str, name: str) -> None:
    """Delete a stack if it exists. Raises ConflictError if it has a job, which a rollback could still need."""
    if jobs := stack_jobs(tx, namespace, name):
        raise ConflictError(
            f'stack "{name}" still has the job "{jobs[0].id}"; remove it with `nomadpy stack rm`'
        )
    if tx.rows(STACKS).get((namespace, name)) is not None:
        tx.delete(STACKS, (namespace, name))
