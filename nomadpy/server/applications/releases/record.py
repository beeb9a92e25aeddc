"""Keep a stack's history, in the same log entries as its releases.

The history is the stack's row. Before log format 16 it is part of the variable with the stack's record, where servers of
0.5.0 expect it, and it stays there until the leader has moved it.
"""

import msgspec

from nomadpy.feature_state.releases.commands import StackMigrate
from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.fsm.commands import VariableSet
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
from nomadpy.models.stacks.stack import STACKS_FORMAT, StoredStack
from nomadpy.models.stacks.variables import RECORD_ITEM, record_path
from nomadpy.runtime.errors import InvalidRequestError, UnsupportedError
from nomadpy.server.access.variables.stored_items import stored_items
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.state.engine.snapshot import Snapshot

type HistoryWrite = StoredStack | VariableSet


class _StoredRecord:
    """The variable with a stack's record. Raises NomadError if it cannot be read."""

    def __init__(self, services: Services, state: Snapshot, namespace: str, stack: str) -> None:
        self._services = services
        self._state = state
        self._namespace = namespace
        self._path = record_path(stack)
        self._items = stored_items(state, services.keyring, namespace, self._path)
        try:
            self.history = msgspec.json.decode(self._items.get(RECORD_ITEM, "{}"), type=ReleaseList)
            self._other_fields = unknown_fields(self._items, ReleaseList)
        except (msgspec.DecodeError, RecursionError) as error:
            raise InvalidRequestError(
                f'the variable "{self._path}" is not a valid stack record; '
                "deleting it with `nomadpy var purge` discards the stack's history, but not its jobs or volumes"
            ) from error

    def write(self, history: ReleaseList) -> VariableSet | None:
        """Return the write that replaces the history, or None if it is the same."""
        items = record_items(history, self._other_fields)
        if items == self._items or not (self._items or history.releases):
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


class RecordEditor:
    """Edit `history`, and then propose `write()`. Raises NomadError if the history cannot be read."""

    def __init__(self, services: Services, namespace: str, stack: str) -> None:
        state = services.core.snapshot()
        self._record = None
        if stored := state.rows(STACKS).get((namespace, stack)):
            self._stack = stored
            self.history = stored.history()
            return
        self._stack = StoredStack(namespace=namespace, name=stack)
        record = _StoredRecord(services, state, namespace, stack)
        self.history = record.history
        if state.log_format() < STACKS_FORMAT:
            self._record = record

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
        for step in release.services:
            if step.changed and step.index and step.job_id in entry.jobs:
                entry.jobs[step.job_id] = JobRelease(step.job_modify_index, step.digest)

    def write(self) -> HistoryWrite | None:
        """Return the write, or None if nothing has changed."""
        if self._record is not None:
            return self._record.write(self.history)
        stack = self._stack.with_history(self.history)
        return None if stack == self._stack else stack


def migration_of(services: Services, namespace: str, stack: str) -> StackMigrate | None:
    """Return the command that moves a history out of its record, or None if that has none. Raises NomadError."""
    state = services.core.snapshot()
    record = _StoredRecord(services, state, namespace, stack)
    history = record.history
    if not history.releases:
        return None
    row = None
    if state.rows(STACKS).get((namespace, stack)) is None:
        row = StoredStack(namespace=namespace, name=stack).with_history(history)
    without_history = record.write(ReleaseList(kept_pins=history.kept_pins))
    assert without_history is not None
    return StackMigrate(stack=row, record=without_history)
