"""Store the cluster's snapshot keys, and choose the keys that encrypt and decrypt a snapshot.

The servers never create a key. An administrator's machine saves one before it sends it here, so no snapshot depends on
a key that would be lost with the hosts.
"""

from pathlib import Path

from nomadpy.backups.encryption import BackupKeys, recipient_of
from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.models import calls
from nomadpy.models.cluster.settings import StoredSetting
from nomadpy.models.cluster.snapshot_keys import (
    ENCRYPTED_FORMAT,
    SnapshotKeyStatus,
    SnapshotKeysWrite,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import operator, servers
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConfigError,
    ConflictError,
    CorruptionError,
    InvalidRequestError,
    NoLeaderError,
)
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.reads.query import Found
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.cluster_settings import settings_index

log = logs.get(__name__)

MAX_KEYS = 100
_ROW = "backup.snapshot_keys"
"""Its plain value is the newest key's recipient, so a snapshot can be saved while the keyring is unavailable."""


class SnapshotKeys:
    """RPC handlers, and the keys for the snapshot endpoints and the snapshot agent."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._store = SettingsStore(services.core, services.keyring)
        services.router.register(operator.SNAPSHOT_KEYS, self.read)
        services.router.register(operator.ADD_SNAPSHOT_KEYS, self.add)
        services.router.register(servers.KEEP_SNAPSHOT_KEYS, self.keep)

    def recipients(self, state: Snapshot) -> list[str]:
        """Return those for whom a new snapshot is encrypted. Raises NomadError."""
        if state.log_format() < ENCRYPTED_FORMAT:
            return []
        row = state.rows(CLUSTER_SETTINGS).get(_ROW)
        recipients = [row.value] if row else []
        for source in self._core.extensions.snapshot_keys:
            try:
                recipients += map(recipient_of, source(state).encrypting)
            except (ConfigError, CorruptionError) as error:
                if not recipients:
                    raise
                log.warning("only the snapshot key opens this snapshot", error=error.message)
        return recipients

    def stored(self, state: Snapshot) -> list[str]:
        """Return the snapshot keys, newest first. Raises ConfigError and CorruptionError."""
        row = state.rows(CLUSTER_SETTINGS).get(_ROW)
        return self._store.value(state, row).split() if row else []

    def readable(self, state: Snapshot) -> list[str]:
        """Like `stored`, but return none if the keyring is unavailable, which a restore must be able to repair."""
        try:
            return self.stored(state)
        except (ConfigError, CorruptionError) as error:
            log.warning("failed to decrypt the snapshot keys", error=error.message)
            return []

    def for_restore(self, state: Snapshot) -> BackupKeys | None:
        """Return every key that may open one of this cluster's snapshots, if there is any. Raises NomadError."""
        keys = self.readable(state)
        for source in self._core.extensions.snapshot_keys:
            keys += source(state).decrypting
        return BackupKeys(Path("this cluster"), "\n".join(keys)) if keys else None

    async def read(self, context: CallContext, request: calls.Read) -> Answer:
        """Return a SnapshotKeyStatus."""

        def read(state: Snapshot) -> Found:
            if (metadata := state.cluster_metadata()) is None:
                raise NoLeaderError("the cluster has no ID yet; try again")
            is_admin = context.principal.rights.allows("management")
            status = SnapshotKeyStatus(
                cluster_id=metadata.cluster_id,
                is_encrypted=bool(self.recipients(state)),
                keys=self.readable(state) if is_admin else None,
            )
            return Found(index=settings_index(state), value=status)

        return await self._queries.answer(request.options, [("table", CLUSTER_SETTINGS.name)], read)

    async def add(self, context: CallContext, request: SnapshotKeysWrite) -> Answer:
        """Encrypt new snapshots with the first key. Earlier keys are kept, but never encrypt again."""
        keys = request.added.keys
        if keys and keys[0] in self.readable(self._core.snapshot())[1:]:
            raise ConflictError("the cluster has already replaced that snapshot key")
        return await self.keep(context, request)

    async def keep(self, _: CallContext, request: SnapshotKeysWrite) -> Answer:
        """Put the keys before the stored ones."""
        state, added = self._core.snapshot(), request.added.keys
        if not 1 <= len(added) <= MAX_KEYS:
            raise InvalidRequestError(f"specify from 1 to {MAX_KEYS} snapshot keys")
        try:
            recipient, *_earlier = map(recipient_of, added)
        except ConfigError as error:
            raise InvalidRequestError(error.message) from error
        # The administrators' key files keep the oldest ones.
        keys = list(dict.fromkeys([*added, *self.readable(state)]))[:MAX_KEYS]
        sealed = self._store.encrypt(_ROW, "\n".join(keys))
        row = StoredSetting(name=_ROW, value=recipient, sealed=sealed)
        command = ClusterSettingsWrite(rows=[row], cas=settings_index(state))
        return await commit(self._core, command, request.options)
