"""The leader loop that keeps the bucket's record of tokens and revocations current. See backups/access_record.py."""

import asyncio
from functools import partial

from nomadpy.backups import access_record
from nomadpy.backups.access import REQUEST_TIMEOUT_S, in_thread
from nomadpy.backups.access_record import Access, AccessRecord, TokenRights
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.applications.backups.fence import BackupFence
from nomadpy.server.applications.backups.secrets import load_secrets
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.backup_policy import cluster_id, policy_of
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.restore_mode import fence_reason
from nomadpy.state.tables.trust import revocations, trusted_cas

log = logs.get(__name__)

PAUSE_S = 1.0
"""Changes within this time share one upload."""
RETRY_S = 10.0


def access_of(state: Snapshot) -> Access:
    """Return the credentials that a cluster with this state accepts. Pure."""
    tokens = {
        token.accessor_id: TokenRights(
            is_management=token.type == "management", policies=token.policies, roles=token.roles
        )
        for token in state.acl_tokens()
    }
    return Access(
        tokens=tokens, revocations=revocations(state), trusted_cas=list(trusted_cas(state))
    )


class AccessRecorder(Duty):
    """It also runs while the policy is disabled, because the existing backups can still be restored."""

    name = "backup-access"
    tables = (
        schema.ACL_TOKENS.name,
        schema.REVOCATIONS.name,
        schema.TRUST.name,
        schema.CLUSTER_SETTINGS.name,
    )
    is_external = True

    def __init__(self, services: Services, fence: BackupFence) -> None:
        self._core = services.core
        self._store = SettingsStore(services.core, services.keyring)
        self._fence = fence
        self._wake = asyncio.Event()
        self._written: object = None

    def stop(self) -> None:
        """See Duty."""
        self._written = None

    def changed(self, _: ChangeSet) -> None:
        """See Duty."""
        self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        while True:
            self._wake.clear()
            wait_s, state = None, self._core.snapshot()
            if policy_of(state).url and not fence_reason(state):
                try:
                    await self._record()
                except (NomadError, OSError) as error:
                    log.warning("failed to back up the list of valid tokens", error=str(error))
                    wait_s = RETRY_S
                await asyncio.sleep(PAUSE_S)
            await wait_at_most(self._wake, wait_s)

    @counted
    async def _record(self) -> None:
        core = self._core
        # Neither a deposed leader nor the hosts that a restore left behind may overwrite a newer record.
        await core.raft.read_index()
        state, now_ns = core.snapshot(), core.clock.now_ns()
        secrets, access = load_secrets(self._store, state), access_of(state)
        storage, keys = secrets.storage, secrets.keys
        if (storage, keys, access) == self._written or await self._fence.check():
            return
        record = AccessRecord(index=state.index, time_ns=now_ns, access=access)
        self._written = None  # An upload that fails may still have arrived.
        write = partial(access_record.write, storage, cluster_id(state), keys, record)
        await in_thread(write, storage.url, REQUEST_TIMEOUT_S)
        self._written = storage, keys, access
