"""The leader duty that moves histories from variables into the table of stacks, and deletes what is left over.

The entry that raises the log format cannot do that, because the state machine has no keys to decrypt variables.
"""

import asyncio

from nomadpy.feature_state.releases.commands import ReleaseUnstage, StackDelete
from nomadpy.feature_state.releases.schema import RELEASE_PARTS, STACKS
from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.fsm.commands.base import Command
from nomadpy.models.stacks.stack import STACKS_FORMAT
from nomadpy.models.stacks.variables import RECORD_PREFIX, record_path
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.applications.releases.record import migration_of
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.schema import CLUSTER

log = logs.get(__name__)

INTERVAL_S = 600.0
_RETRY_S = 5.0


class StackKeeper(Duty):
    """Runs when a term begins, which includes a snapshot restore, after finalization, and then at intervals."""

    name = "stack-keeper"
    tables = (CLUSTER.name,)

    def __init__(self, services: Services) -> None:
        self._services = services
        self._core = services.core
        self._wake = asyncio.Event()
        self._abandoned_writes: list[str] = []

    def restore(self, snapshot: Snapshot) -> None:
        """Note the large releases that an earlier leader was staging. A retry of one stages it again."""
        self._abandoned_writes = sorted(
            {part.write_id for part in values(snapshot.rows(RELEASE_PARTS))}
        )

    def changed(self, changes: ChangeSet) -> None:  # noqa: ARG002
        """See Duty."""
        self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        while True:
            self._wake.clear()
            is_done = self._core.snapshot().log_format() < STACKS_FORMAT or await self._round()
            await wait_at_most(self._wake, INTERVAL_S if is_done else _RETRY_S)

    @counted
    async def _round(self) -> bool:
        """Return False if a write has to be retried."""
        results = []
        for namespace, name in _records(self._core.snapshot()):
            try:
                command = migration_of(self._services, namespace, name)
            except (InvalidRequestError, NotFoundError) as error:
                log.warning(
                    "failed to read a stack's record",
                    namespace=namespace,
                    stack=name,
                    error=error.message,
                )
                continue
            results.append(command is None or await self._propose(command))
            await asyncio.sleep(0)
        for namespace, name in _orphans(self._core.snapshot()):
            results.append(await self._propose(StackDelete(namespace=namespace, name=name)))
        if self._abandoned_writes and await self._propose(
            ReleaseUnstage(write_ids=self._abandoned_writes)
        ):
            self._abandoned_writes = []
        return all(results) and not self._abandoned_writes

    async def _propose(self, command: Command) -> bool:
        try:
            await self._core.propose(command)
        except NomadError as error:
            log.warning("failed to update a stack", error=error.message)
            return False
        return True


def _records(state: Snapshot) -> list[tuple[str, str]]:
    """Return the namespace and name of each stack that has a record. Its lock and its deletions are below that path."""
    return [
        (namespace.name, name)
        for namespace in state.namespaces()
        for variable in state.variables(namespace.name, RECORD_PREFIX)
        if "/" not in (name := variable.path.removeprefix(RECORD_PREFIX))
    ]


def _orphans(state: Snapshot) -> list[tuple[str, str]]:
    """Return the stacks that have neither jobs nor a record."""
    return sorted(
        (stack.namespace, stack.name)
        for stack in values(state.rows(STACKS))
        if state.variable(stack.namespace, record_path(stack.name)) is None
        and not stack_jobs(state, stack.namespace, stack.name)
    )
