"""Reject a job version that would start a second writer on a database's files, whichever route it takes."""

from nomadpy.acl.principal import Principal
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.jobspec.validation.writers import writer_errors
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import ValidationError
from nomadpy.state.engine.snapshot import Snapshot


def check_writers(snapshot: Snapshot, job: Job) -> None:
    """Raise ValidationError unless the job may replace its stored version."""
    if errors := writer_errors(job, snapshot.job(job.namespace, job.id)):
        raise ValidationError(format_errors(errors))


class SingleWriters:
    """The JobPolicy for submissions, plans, reverts and rollbacks. Nobody can override it."""

    async def check(
        self,
        snapshot: Snapshot,
        job: Job,
        who: Principal,  # noqa: ARG002
        *,
        override: bool = False,  # noqa: ARG002
    ) -> list[str]:
        """See JobPolicy."""
        check_writers(snapshot, job)
        return []
