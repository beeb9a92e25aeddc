"""Hold the leader's lock on a repository while creating or repairing it."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator, Callable

from msgspec.structs import replace

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import LOCK_WAIT_S
from nomadpy.models.calls.volume_backups import REPOSITORY_LEASE_S, RepositoryLockRequest
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods.host_volumes import LOCK_REPOSITORY
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

_INTERVAL_S = 1.0
_CALL_TIMEOUT_S = 5.0
_USABLE_S = REPOSITORY_LEASE_S / 2
"""The rest of the lease is for stopping restic."""


class RepositoryLock:
    """Excludes this client's other tasks, and other clients."""

    def __init__(
        self, caller: Caller, credentials: Callable[[], tuple[str, str]], entropy: Entropy
    ) -> None:
        self._caller = caller
        self._credentials = credentials
        self._entropy = entropy
        self._local = defaultdict[str, asyncio.Lock](asyncio.Lock)

    @contextlib.asynccontextmanager
    async def hold(self, repository: str) -> AsyncIterator[None]:
        """Run the block alone. If the lease cannot be renewed, cancel the block and raise BackupError."""
        node_id, secret_id = self._credentials()
        request = RepositoryLockRequest(
            node_id=node_id, secret_id=secret_id, repository=repository, holder=self._entropy.uuid()
        )
        async with self._local[repository]:
            deadline = asyncio.timeout_at(await self._acquire(request))
            try:
                async with deadline, asyncio.TaskGroup() as group:
                    renewal = group.create_task(
                        self._renew(request, deadline), name="repository lock"
                    )
                    yield
                    renewal.cancel()
            except ExceptionGroup as errors:
                raise errors.exceptions[0] from None
            except TimeoutError:
                raise BackupError(
                    "lost contact with the servers while preparing the repository; try again"
                ) from None
            finally:
                with contextlib.suppress(NomadError):  # The lease also expires automatically.
                    await self._lease(replace(request, action="release"))

    async def _acquire(self, request: RepositoryLockRequest) -> float:
        """Return when the work must stop."""
        loop = asyncio.get_running_loop()
        give_up_s = loop.time() + LOCK_WAIT_S
        while True:
            try:
                if until_s := await self._lease(request):
                    return until_s
                reason = "another client is creating or repairing it"
            except NomadError as error:
                reason = error.message
            if loop.time() >= give_up_s:
                raise BackupError(f"cannot lock the repository: {reason}")
            await asyncio.sleep(_INTERVAL_S)

    async def _renew(self, request: RepositoryLockRequest, deadline: asyncio.Timeout) -> None:
        while True:
            await asyncio.sleep(_INTERVAL_S)
            with contextlib.suppress(NomadError):
                until_s = await self._lease(replace(request, action="renew"))
                if until_s and not deadline.expired():
                    deadline.reschedule(until_s)

    async def _lease(self, request: RepositoryLockRequest) -> float | None:
        sent_s = asyncio.get_running_loop().time()
        reply = await self._caller.call(LOCK_REPOSITORY, request, timeout_s=_CALL_TIMEOUT_S)
        return sent_s + _USABLE_S if reply.held else None
