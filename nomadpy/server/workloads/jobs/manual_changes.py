"""Note who changes a stack's job outside a release, so that a plan can name the cause of its drift."""

from nomadpy.acl.principal import Principal
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import MANUAL_CHANGE_FORMAT, Job, ManualChange
from nomadpy.runtime.printable import one_line
from nomadpy.state.engine.snapshot import Snapshot

_MAX_AUTHOR_LENGTH = 200


def author_of(principal: Principal) -> str:
    """Return the caller's name, or "" if the cluster has no ACLs."""
    return one_line((principal.name or principal.accessor_id)[:_MAX_AUTHOR_LENGTH])


def manual_change(snapshot: Snapshot, job: Job, action: str, author: str) -> ManualChange | None:
    """Return what to store with the job's next version, or None if there is nothing to store."""
    if owning_stack(job) is None or snapshot.log_format() < MANUAL_CHANGE_FORMAT:
        return None
    return ManualChange(action=action, author=author)
