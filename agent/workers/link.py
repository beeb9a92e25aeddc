"""A node's calls to the servers about its workers."""

import asyncio
import hmac
from collections import deque
from collections.abc import Callable
from itertools import islice

from nomadpy.models.calls.runs import Assignments, WorkerPoll, WorkerReport
from nomadpy.models.jobs.workers import WorkerUpdate
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import workers
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

UPDATES_PER_REPORT = 64
CALL_TIMEOUT_S = 10.0
_FIRST_RETRY_S = 0.1
_MAX_RETRY_S = 2.0


class ServerLink:
    """Delivers updates in order, however long the servers are away. They outlast the task that they are about."""

    def __init__(
        self, caller: Caller, credentials: Callable[[], tuple[str, str]], entropy: Entropy
    ) -> None:
        """credentials: returns the node's ID and secret."""
        self.entropy = entropy
        self._caller = caller
        self._credentials = credentials
        self._pending: deque[tuple[WorkerUpdate, Callable[[], None] | None]] = deque()
        self._wake = asyncio.Event()

    def token_for(self, alloc_id: str) -> str:
        """Return the secret by which a worker recognizes its node's requests. It outlasts an agent restart."""
        _, secret_id = self._credentials()
        return hmac.digest(secret_id.encode(), f"worker/{alloc_id}".encode(), "sha256").hex()

    def send(self, update: WorkerUpdate, on_recorded: Callable[[], None] | None = None) -> None:
        """Queue an update."""
        self._pending.append((update, on_recorded))
        self._wake.set()

    async def deliver(self, update: WorkerUpdate) -> None:
        """Send an update, and wait until it is recorded."""
        recorded = asyncio.Event()
        self.send(update, recorded.set)
        await recorded.wait()

    async def poll(
        self, alloc_id: str, session: str, after_index: int, *, wants_fault: bool = False
    ) -> Assignments:
        """Wait for a worker's news, through any outage."""
        node_id, secret_id = self._credentials()
        request = WorkerPoll(
            node_id=node_id,
            secret_id=secret_id,
            alloc_id=alloc_id,
            session=session,
            after_index=after_index,
            wants_fault=wants_fault,
        )
        backoff = self._backoff()
        while True:
            try:
                return await self._caller.call(workers.POLL, request, timeout_s=CALL_TIMEOUT_S)
            except NomadError as error:
                log.debug("failed to poll for runs", alloc_id=alloc_id, error=error.message)
                await asyncio.sleep(backoff.next_s())

    async def run(self) -> None:
        """Report until canceled."""
        backoff = self._backoff()
        is_failing = False
        while True:
            if not self._pending:
                self._wake.clear()
                await self._wake.wait()
            try:
                await self._report()
            except NomadError as error:
                if not is_failing:
                    log.warning("failed to report on workers; retrying", error=error.message)
                is_failing = True
                await asyncio.sleep(backoff.next_s())
            else:
                is_failing = False
                backoff.reset()

    async def _report(self) -> None:
        node_id, secret_id = self._credentials()
        updates = [update for update, _ in islice(self._pending, UPDATES_PER_REPORT)]
        request = WorkerReport(node_id=node_id, secret_id=secret_id, updates=updates)
        await self._caller.call(workers.REPORT, request, timeout_s=CALL_TIMEOUT_S)
        for _ in updates:
            _, on_recorded = self._pending.popleft()
            if on_recorded is not None:
                on_recorded()

    def _backoff(self) -> Backoff:
        return Backoff(self.entropy, first_s=_FIRST_RETRY_S, most_s=_MAX_RETRY_S)
