"""Whether the state belongs to an unfinished `cluster restore`, or to a rehearsal.

The command adds these settings to the snapshot before any server loads it, so they apply from the moment that a server
knows of the original's jobs, channels and credentials. `cluster set` cannot create them.
"""

import msgspec

from nomadpy.models.cluster.settings import BACKUPS_FENCED, REHEARSAL, RESTORE_HOLD, Fence
from nomadpy.models.job_owner import owning_database
from nomadpy.runtime.errors import ConflictError
from nomadpy.state.reads import Reads
from nomadpy.state.schema import CLUSTER_SETTINGS

STOPPED_BY_RESTORE = "Stopped by cluster restore"
"""The status description that exempts a stopped job from garbage collection."""


def is_rehearsal(state: Reads) -> bool:
    """Whether this is a copy of a cluster that may still be running."""
    return state.rows(CLUSTER_SETTINGS).get(REHEARSAL) is not None


def is_restoring(state: Reads) -> bool:
    """Whether jobs are waiting for their data."""
    return state.rows(CLUSTER_SETTINGS).get(RESTORE_HOLD) is not None


def is_isolated(state: Reads) -> bool:
    """Whether the servers must not act outside the cluster, such as by writing backups or sending notifications."""
    return is_rehearsal(state) or is_restoring(state)


def holds_job(state: Reads, namespace: str, job_id: str) -> bool:
    """Whether a job must not be scheduled yet. A database runs once it is resubmitted, because it restores its own data."""
    row = state.rows(CLUSTER_SETTINGS).get(RESTORE_HOLD)
    if row is None or (job := state.job(namespace, job_id)) is None or job.stop:
        return False
    return owning_database(job) is None or job.job_modify_index <= int(row.value)


def fence_of(state: Reads) -> Fence | None:
    """Return why the cluster has stopped writing to the backups, if it has."""
    row = state.rows(CLUSTER_SETTINGS).get(BACKUPS_FENCED)
    return msgspec.json.decode(row.value, type=Fence) if row else None


def fence_reason(state: Reads) -> str:
    """Like `fence_of`, as a message or ""."""
    fence = fence_of(state)
    return fence.message if fence else ""


def are_backups_read_only(state: Reads) -> bool:
    """Whether clients and databases must not change the backups."""
    return is_rehearsal(state) or bool(fence_reason(state))


def check_backups_writable(state: Reads) -> None:
    """Raise ConflictError if the backups are read-only."""
    if reason := fence_reason(state):
        raise ConflictError(reason)
    if is_rehearsal(state):
        raise ConflictError(
            "this cluster is a rehearsal, which never changes the original's backups",
            subcode="rehearsal",
        )


def notice(state: Reads) -> str:
    """Return what users of this cluster must know about its mode, or ""."""
    if is_restoring(state):
        return (
            "The cluster's restore is not finished, so jobs, backups and alerts are on hold. "
            "If `nomadpy cluster restore` was interrupted, run it again"
        )
    if is_rehearsal(state):
        return "This cluster is a rehearsal. It takes no backups, sends no alerts and orders no certificates"
    return fence_reason(state)
