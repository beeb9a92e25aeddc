"""The leader loop that withdraws the storage key from clients after an upgrade, and empties the bucket's trash."""

import asyncio

from msgspec.structs import replace

from nomadpy.backups import layout, trash
from nomadpy.backups.access import in_thread
from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.clock_jumps import has_expired
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.applications.backups.secrets import load_secrets
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage import backup_policy
from nomadpy.server.storage.backup_policy import policy_of, policy_row
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.cluster_settings import settings_index
from nomadpy.state.tables.restore_mode import fence_reason, is_isolated

log = logs.get(__name__)

UPGRADE_POLL_S = 5.0
EMPTY_S = 6 * 3600.0
_TIMEOUT_S = 3600.0


class StorageKeeper(Duty):
    """It also runs while the policy is disabled, because some backups continue then."""

    name = "backup-storage"
    tables = (CLUSTER_SETTINGS.name,)
    is_external = True

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._store = SettingsStore(services.core, services.keyring)
        self._wake = asyncio.Event()

    def changed(self, _: ChangeSet) -> None:
        """See Duty."""
        self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        clock = self._core.clock
        empty_at_s = clock.monotonic() + EMPTY_S
        while True:
            self._wake.clear()
            state = self._core.snapshot()
            if not policy_of(state).url:
                await self._wake.wait()
                continue
            wait_s = UPGRADE_POLL_S
            try:
                if not backup_policy.are_keys_withheld(state):
                    await self._withhold_key()
                elif (wait_s := empty_at_s - clock.monotonic()) <= 0:
                    empty_at_s = clock.monotonic() + EMPTY_S
                    await self.empty_trash()
            except (NomadError, OSError) as error:
                log.warning("failed to maintain the backup storage", error=str(error))
            await wait_at_most(self._wake, max(wait_s, UPGRADE_POLL_S))

    async def _withhold_key(self) -> None:
        """As after a key rotation, everything is backed up to its new repository before it is tested there."""
        state, now_ns = self._core.snapshot(), self._core.clock.now_ns()
        if backup_policy.key_holders_problem(state) or is_isolated(state):
            return
        index = settings_index(state)
        policy = replace(policy_of(state), start_time=now_ns, run_time=now_ns, stale_index=index)
        rows = [policy_row(policy), backup_policy.KEYS_WITHHELD]
        await self._core.propose(ClusterSettingsWrite(rows=rows, cas=index))
        log.info("clients no longer get the backup storage's key")

    @counted
    async def empty_trash(self) -> None:
        """Erase what has been in the trash for long enough. Raises NomadError."""
        state, clock = self._core.snapshot(), self._core.clock
        if fence_reason(state) or is_isolated(state):
            return
        storage = load_secrets(self._store, state).storage
        entries = await in_thread(lambda: trash.entries(storage), storage.url, _TIMEOUT_S)
        expired = [
            entry.key
            for entry in entries
            if has_expired(clock, entry.time_ns, entry.time_ns + trash.KEEP_NS)
        ]
        await in_thread(
            lambda: layout.open_bucket(storage).delete(expired), storage.url, _TIMEOUT_S
        )
