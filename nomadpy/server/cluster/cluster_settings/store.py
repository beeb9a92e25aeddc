"""Encrypt, decrypt and interpret the stored settings."""

import asyncio

import msgspec

from nomadpy.config.integrations.acme import LETS_ENCRYPT, AcmeBlock
from nomadpy.config.integrations.cluster_settings import SETTINGS, displayed
from nomadpy.config.integrations.observability_settings import AUDIT, PREFIXES
from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.models.access.variable import Sealed
from nomadpy.models.cluster.settings import StoredSetting
from nomadpy.pki.keyring import Keyring
from nomadpy.pki.pem import kept_copy, plain_pem
from nomadpy.runtime import logs
from nomadpy.runtime.errors import CorruptionError, NoLeaderError, NomadError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.schema import CLUSTER_SETTINGS, ROOT_KEYS
from nomadpy.state.tables.cluster_settings import settings_index
from nomadpy.state.tables.restore_mode import is_rehearsal

log = logs.get(__name__)

RETRY_S = 10.0
_SCOPE = "cluster/settings"  # No namespace has a slash in its name.


class SettingsStore:
    """Methods that decrypt raise CorruptionError or ConfigError if the root key is unavailable."""

    def __init__(self, core: Core, keyring: Keyring) -> None:
        self._core = core
        self._keyring = keyring

    def row(self, name: str, value: str) -> StoredSetting:
        """Return the row for a valid setting."""
        sealed = self.encrypt(name, value) if SETTINGS[name].is_secret else None
        return StoredSetting(name=name, value=displayed(name, value), sealed=sealed)

    def encrypt(self, name: str, value: str) -> Sealed:
        """Encrypt a value with the active root key."""
        root = self._core.snapshot().active_root_key()
        if root is None:
            raise NoLeaderError("the cluster has no root key yet; try again")
        key, entropy = self._keyring.open(root), self._core.entropy
        return self._keyring.encrypt_value(key, _SCOPE, name, value.encode(), entropy)

    def value(self, snapshot: Snapshot, row: StoredSetting) -> str:
        """Return a row's value, decrypted."""
        if row.sealed is None:
            return row.value
        root = snapshot.root_key(row.sealed.key_id)
        if root is None:
            raise CorruptionError(
                f"the root key of {row.name} was removed; set it again with `nomadpy cluster set -force`"
            )
        key = self._keyring.open(root)
        return self._keyring.decrypt_value(key, _SCOPE, row.name, row.sealed).decode()

    def section(self, snapshot: Snapshot, prefix: str) -> dict[str, str]:
        """Return the decrypted settings whose names start with `prefix`."""
        rows = values(snapshot.rows(CLUSTER_SETTINGS))
        return {row.name: self.value(snapshot, row) for row in rows if row.name.startswith(prefix)}

    def observability(self, snapshot: Snapshot) -> dict[str, str]:
        """Return the settings for the audit log, log shipping and tracing. A rehearsal sends nothing to production's receivers."""
        prefixes = (AUDIT,) if is_rehearsal(snapshot) else PREFIXES
        return {
            name: value
            for prefix in prefixes
            for name, value in self.section(snapshot, prefix).items()
        }

    def acme_directory(self, snapshot: Snapshot) -> str:
        """Return the ACME directory in effect, or "" if ACME is off. Decrypts nothing."""
        if local := self._core.settings.acme:
            return local.directory
        table = snapshot.rows(CLUSTER_SETTINGS)
        if table.get("acme.accept_terms") is None:
            return ""
        row = table.get("acme.directory")
        return row.value if row else LETS_ENCRYPT

    def acme(self, snapshot: Snapshot) -> AcmeBlock:
        """Return the account for `acme_directory`. This server's own block replaces the stored settings entirely."""
        if local := self._core.settings.acme:
            return local
        stored = self.section(snapshot, "acme.")
        ca_pem = stored.get("acme.ca_pem", "")
        return AcmeBlock(
            directory=self.acme_directory(snapshot),
            accept_terms="acme.accept_terms" in stored,
            email=stored.get("acme.email", ""),
            ca_file=ca_pem and kept_copy(plain_pem(ca_pem.encode())),
            eab_key_id=stored.get("acme.eab_key_id", ""),
            eab_hmac_key=stored.get("acme.eab_hmac_key", ""),
        )


class SettingsRekey(Duty):
    """Moves secrets to the active root key, so that a retired one can be deleted."""

    name = "cluster-settings"
    tables = (ROOT_KEYS.name,)

    def __init__(self, core: Core, keyring: Keyring) -> None:
        self._core = core
        self._store = SettingsStore(core, keyring)
        self._changed = asyncio.Event()

    def changed(self, _: ChangeSet) -> None:
        """See Duty."""
        self._changed.set()

    async def run(self) -> None:
        """See Duty."""
        while True:
            self._changed.clear()
            try:
                await self._rekey()
            except NomadError as error:
                log.warning("failed to re-encrypt cluster settings", error=error.message)
                await asyncio.sleep(RETRY_S)
            else:
                await self._changed.wait()

    @counted
    async def _rekey(self) -> None:
        snapshot, store = self._core.snapshot(), self._store
        active = snapshot.active_root_key()
        rows = [
            msgspec.structs.replace(row, sealed=store.encrypt(row.name, store.value(snapshot, row)))
            for row in values(snapshot.rows(CLUSTER_SETTINGS))
            if active and row.sealed and row.sealed.key_id != active.key_id
        ]
        if rows:
            await self._core.propose(ClusterSettingsWrite(rows=rows, cas=settings_index(snapshot)))
