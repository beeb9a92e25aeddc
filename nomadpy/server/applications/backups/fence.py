"""The leader loop that makes the backups read-only if the bucket marks this cluster's servers or keys as retired."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from functools import partial

import msgspec

from nomadpy.backups import layout, retirement
from nomadpy.backups.access import REQUEST_TIMEOUT_S, in_thread
from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.models import calls
from nomadpy.models.cluster.backups import EncryptionKeys, Storage
from nomadpy.models.cluster.settings import BACKUPS_FENCED, Fence, StoredSetting
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods.backups import AWAIT_FENCE
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, DeadlineError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.applications.backups.secrets import Secrets, load_secrets
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.backup_policy import policy_of
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.cluster_settings import settings_index
from nomadpy.state.tables.restore_mode import fence_of, is_isolated

log = logs.get(__name__)

CHECK_S = 60.0
RETRY_S = 10.0
FIRST_CHECK_WAIT_S = 6.0
"""Less than the time for which a client waits for its credentials."""


def server_problem(
    markers: Collection[str], servers: Mapping[str, str], storage: Storage
) -> Fence | None:
    """Return why these servers must not write backups, if so. servers: addresses by ID. Pure."""
    for server_id, address in sorted(servers.items()):
        if (marker := retirement.server_marker(server_id)) in markers:
            return Fence(
                cause=f"Backups are read-only, because `nomadpy cluster recover` or `cluster restore` continued the cluster without the server at {address}",
                next_step="Power off these hosts, which are a second copy of it. If this is now the only copy, "
                f"delete {storage.url}/{layout.RETIRED}/{marker}",
            )
    return None


def keys_problem(markers: Collection[str], keys: EncryptionKeys) -> Fence | None:
    """Return why these keys must not encrypt backups, if so. Pure."""
    if retirement.keys_marker(keys) not in markers:
        return None
    return Fence(
        cause="Backups are read-only, because this cluster has encryption keys that were replaced, as after restoring an old snapshot",
        next_step="Run `nomadpy backup rotate-keys -recovery-file FILE` with your newest recovery file",
    )


class BackupFence(Duty):
    """It also runs while the policy is disabled, because some backups continue then. Methods raise NomadError."""

    name = "backup-fence"
    tables = (CLUSTER_SETTINGS.name,)
    is_external = True

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._store = SettingsStore(services.core, services.keyring)
        self._wake = asyncio.Event()
        self._attempted = asyncio.Event()
        self._was_awaited = False
        self._router = services.router
        services.router.register(AWAIT_FENCE, self._await_attempt)

    def stop(self) -> None:
        """See Duty."""
        self._attempted.clear()

    def changed(self, _: ChangeSet) -> None:
        """See Duty."""
        self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        while True:
            self._wake.clear()
            wait_s = None
            if policy_of(self._core.snapshot()).url:
                try:
                    await self.check()
                    wait_s = CHECK_S
                except (NomadError, OSError) as error:
                    log.warning("failed to read the bucket's markers", error=str(error))
                    wait_s = RETRY_S
            self._attempted.set()
            await wait_at_most(self._wake, wait_s)

    async def wait_for_first_check(self) -> None:
        """Hosts that have just booted have no storage credentials, and no server hands those out before a leader has tried to check."""
        if not self._was_awaited:
            await self._router.call(AWAIT_FENCE, calls.Write())
            self._was_awaited = True

    async def _await_attempt(self, _: CallContext, _request: calls.Write) -> Answer:
        is_needed = not is_isolated(self._core.snapshot())
        if is_needed and not await wait_at_most(self._attempted, FIRST_CHECK_WAIT_S):
            raise DeadlineError("the leader is still checking the backup storage; try again")
        return Answer(index=self._core.snapshot().index)

    @counted
    async def check(self) -> str:
        """Read the markers, record what they mean for this cluster, and return that reason or ""."""
        storage = self._secrets().storage
        markers = await self._markers(storage)
        state = self._core.snapshot()
        secrets = self._secrets()
        if secrets.storage.url != storage.url:
            raise ConflictError("the backup destination changed at the same time; try again")
        fence = server_problem(markers, self._servers(), storage)
        fence = fence or keys_problem(markers, secrets.keys)
        if fence != fence_of(state):
            await self._record(fence, settings_index(state))
        return fence.message if fence else ""

    async def check_servers(self) -> None:
        """Raise ConflictError if one of this cluster's servers is retired."""
        storage = self._secrets().storage
        if problem := server_problem(await self._markers(storage), self._servers(), storage):
            raise ConflictError(problem.message)

    async def retire_servers(self, server_ids: Sequence[str]) -> None:
        """Fence off any cluster that has one of these servers."""
        if members := self._servers().keys() & server_ids:
            raise ConflictError(f"server {min(members)} is still a member of this cluster")
        # Otherwise, the old hosts could fence off the cluster that replaced them.
        await self.check_servers()
        await self._mark(list(map(retirement.server_marker, server_ids)))

    async def retire_keys(self, generations: Sequence[EncryptionKeys]) -> None:
        """Fence off any cluster that encrypts with one of these keys."""
        await self._mark(list(map(retirement.keys_marker, generations)))

    async def _record(self, fence: Fence | None, cas: int) -> None:
        if fence is None:
            await self._core.propose(ClusterSettingsWrite(deleted=[BACKUPS_FENCED], cas=cas))
            return
        log.error("stopping all writes to the backups", reason=fence.message)
        row = StoredSetting(name=BACKUPS_FENCED, value=msgspec.json.encode(fence).decode())
        await self._core.propose(ClusterSettingsWrite(rows=[row], cas=cas))

    def _secrets(self) -> Secrets:
        return load_secrets(self._store, self._core.snapshot())

    def _servers(self) -> dict[str, str]:
        return {peer.id: peer.address for peer, _ in self._core.raft.peers()}

    async def _markers(self, storage: Storage) -> set[str]:
        return await in_thread(partial(retirement.markers, storage), storage.url, REQUEST_TIMEOUT_S)

    async def _mark(self, names: list[str]) -> None:
        storage = self._secrets().storage
        await in_thread(partial(retirement.mark, storage, names), storage.url, REQUEST_TIMEOUT_S)
