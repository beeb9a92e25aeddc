"""Keep the history in a stack's record, in the same log entries as its releases."""

import msgspec

from nomadpy.fsm.commands import VariableSet
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.history import (
    DEPLOYED,
    SUBMITTED,
    JobRelease,
    Release,
    ReleaseList,
    record_items,
    unknown_fields,
)
from nomadpy.models.stacks.release import StoredRelease
from nomadpy.models.stacks.variables import RECORD_ITEM, record_path
from nomadpy.runtime.errors import InvalidRequestError, UnsupportedError
from nomadpy.server.access.variables.stored_items import stored_items
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.state.engine.table import select
from nomadpy.state.reads import Reads
from nomadpy.state.schema import JOBS


class RecordEditor:
    """Edit `history`, and then propose `write()`. Raises NomadError if the record cannot be read."""

    def __init__(self, services: Services, namespace: str, stack: str) -> None:
        self._services = services
        self._namespace = namespace
        self._path = record_path(stack)
        self._state = services.core.snapshot()
        self._items = stored_items(self._state, services.keyring, namespace, self._path)
        try:
            self.history = msgspec.json.decode(self._items.get(RECORD_ITEM, "{}"), type=ReleaseList)
            self._other_fields = unknown_fields(self._items, ReleaseList)
        except (msgspec.DecodeError, RecursionError) as error:
            raise InvalidRequestError(
                f'the variable "{self._path}" is not a valid stack record; '
                "deleting it with `nomadpy var purge` discards the stack's history, but not its jobs or volumes"
            ) from error

    def entry_of(self, row: StoredRelease) -> Release | None:
        """Return a release's entry, unless the stack has been removed since."""
        key = (row.release.number, row.release.history_time)
        return next(
            (entry for entry in self.history.releases if (entry.number, entry.time_ns) == key), None
        )

    def note_result(self, row: StoredRelease) -> None:
        """Copy a release's status. One that once worked stays a rollback target, unless its watch fails it."""
        release = row.release
        if (entry := self.entry_of(row)) is None:
            return
        if entry.status == SUBMITTED or (entry.status == DEPLOYED and row.blames_own_changes):
            entry.status = release.status
        failed = {overlapped.number for overlapped in row.shares_failure_with}
        for earlier in self.history.releases:
            if earlier.number in failed:
                earlier.status = release.status
        for step in release.services:
            if step.changed and step.index and step.job_id in entry.jobs:
                entry.jobs[step.job_id] = JobRelease(step.job_modify_index, step.digest)

    def write(self) -> VariableSet | None:
        """Return the write, or None if nothing has changed."""
        items = record_items(self.history, self._other_fields)
        if items == self._items or not (self._items or self.history.releases):
            return None
        if (root := self._state.active_root_key()) is None:
            raise UnsupportedError("the cluster has no root key yet; try again", status=503)
        keyring = self._services.keyring
        stored = self._state.variable(self._namespace, self._path)
        return VariableSet(
            namespace=self._namespace,
            path=self._path,
            sealed=keyring.encrypt(
                keyring.open(root), self._namespace, self._path, items, self._services.core.entropy
            ),
            cas=stored.modify_index if stored else 0,
        )


def stack_jobs(reads: Reads, namespace: str, stack: str) -> list[Job]:
    """Return a stack's jobs, without their children."""
    members = select(reads.rows(JOBS), "in_stack", True)
    jobs = (job for job in members if job.namespace == namespace and owning_stack(job) == stack)
    return sorted(jobs, key=lambda job: job.id)
