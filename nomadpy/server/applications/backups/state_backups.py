"""Save, expire and test the policy's snapshots of the cluster's state. Methods raise NomadError and OSError."""

import tempfile
from pathlib import Path

from nomadpy.backups import layout, recovery_file, retention
from nomadpy.backups.access import in_thread
from nomadpy.backups.budget import over_budget
from nomadpy.backups.encryption import BackupKeys
from nomadpy.backups.verification import TIMEOUT_S, run_scratch_server
from nomadpy.models.cluster.backup_calls import TaskResult
from nomadpy.models.cluster.backups import RecoveryFile, Retention
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.errors import ConflictError
from nomadpy.server.applications.backups.secrets import load_secrets
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.cluster.snapshots.destinations import S3_DEADLINE_S, S3Destination
from nomadpy.server.cluster.snapshots.files import meta_of
from nomadpy.server.kernel.core import Core
from nomadpy.server.storage.backup_policy import cluster_id, policy_of


class StateBackups:
    """Uses the destination that is stored at the time of each call."""

    def __init__(self, core: Core, keyring: Keyring) -> None:
        self._core = core
        self._keyring = keyring

    async def save(self, keep: Retention) -> None:
        """Upload a snapshot, and delete the expired ones."""
        core = self._core
        # A deposed leader must not save stale state.
        await core.raft.read_index()
        recovery, state = self._recovery(), core.snapshot()
        # A rotation of all credentials pauses the backups, so that the former keys encrypt no new secret.
        if not policy_of(state).enabled:
            raise ConflictError("backups were disabled while the snapshot was being prepared")
        storage = recovery.storage
        keys = BackupKeys(Path("the backup policy"), recovery.keys.state_key)
        destination = S3Destination(
            layout.state_settings(storage), layout.SNAPSHOT_PREFIX, keys=keys, ca_pem=storage.ca_pem
        )
        saved = await destination.write(
            recovery.cluster_id, meta_of(core, state), core.clock.now_ns(), state
        )

        def expire() -> None:
            times = {
                stored.key: stored.saved_ms * 1_000_000
                for stored in recovery_file.snapshots(recovery)
            }
            kept, bucket = retention.kept(times.values(), keep), layout.open_bucket(storage)
            bucket.delete(
                [key for key in times if times[key] not in kept and bucket.url(key) != saved]
            )

        await in_thread(expire, storage.url, S3_DEADLINE_S)

    async def test(self, disk_bytes: int, download_bytes: int) -> TaskResult:
        """Fetch the newest snapshot as a restore would, and start a scratch server from it."""
        recovery = self._recovery()
        file_key, transit_keys = self._keyring.external_keys()

        def restore() -> TaskResult:
            newest = recovery_file.snapshots(recovery)[-1]
            size = layout.open_bucket(recovery.storage).size(newest.key)
            # It is on disk twice: encrypted and decrypted.
            if note := over_budget(
                size, disk_bytes // 2, download_bytes, Path(tempfile.gettempdir())
            ):
                return TaskResult(note=note)
            with tempfile.TemporaryFile() as file:
                recovery_file.download(recovery, newest, file)
                error = run_scratch_server(file, "", transit_keys, file_key).get("Error", "")
            return TaskResult(passed=not error, error=error, downloaded_bytes=size)

        return await in_thread(restore, recovery.storage.url, S3_DEADLINE_S + TIMEOUT_S)

    def _recovery(self) -> RecoveryFile:
        secrets = load_secrets(SettingsStore(self._core, self._keyring), self._core.snapshot())
        return RecoveryFile(
            cluster_id=cluster_id(self._core.snapshot()),
            storage=secrets.storage,
            keys=secrets.keys.current,
        )
