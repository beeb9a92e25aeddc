"""Decide which parent a submitted job has. A child runs with its parent's identity, so `ParentID` is not trusted."""

from msgspec.structs import replace

from nomadpy.acl.permissions import Rights
from nomadpy.hcl.durations import go_quote
from nomadpy.models.jobs.job import Job
from nomadpy.state.reads import Reads


def stored_parent(reads: Reads, job: Job) -> str:
    """Return the parent of the job's current version. Earlier releases stored any `ParentID`, so the name must fit."""
    current = reads.job(job.namespace, job.id)
    return current.parent_id if current is not None and _is_named_as_child(current) else ""


def with_verified_parent(reads: Reads, job: Job, rights: Rights) -> tuple[Job, list[str]]:
    """Return the job with the parent that it may have, and a warning if it asked for another.

    A child keeps its parent. Adding one, as `stack run` does, requires `alloc-exec`, which reveals the parent's secrets anyway.
    """
    parent_id = stored_parent(reads, job)
    if job.parent_id == parent_id or (not parent_id and _may_add_child(reads, job, rights)):
        return job, []
    reason = (
        f"the job is a child of {go_quote(parent_id)}"
        if parent_id
        else "the job runs with its own identity and variables. To create a child job, use `nomadpy job dispatch`, "
        "`nomadpy job periodic force`, or `nomadpy stack run` with the alloc-exec capability"
    )
    warning = f"ParentID {go_quote(job.parent_id[:128])} has no effect: {reason}"
    return replace(job, parent_id=parent_id), [warning] if job.parent_id else []


def with_stored_run(job: Job, stored: Job | None) -> Job:
    """Keep the fields that only the runs API can set. Otherwise, knowing a file's digest would be enough to read it."""
    inputs = stored.run_inputs if stored else None
    done = stored.done_indexes if stored else None
    if job.run_inputs == inputs and job.done_indexes == done:
        return job
    return replace(job, run_inputs=inputs, done_indexes=done)


def _may_add_child(reads: Reads, job: Job, rights: Rights) -> bool:
    return (
        _is_named_as_child(job)
        and reads.job(job.namespace, job.parent_id) is not None
        and rights.allows("namespace:alloc-exec", job.namespace)
    )


def _is_named_as_child(job: Job) -> bool:
    return job.id.startswith(f"{job.parent_id}/")
