"""Bring a restored cluster's data back, and then let its jobs run. Every step can be repeated."""

from collections.abc import Callable

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.routes.volumes import remove_volume
from nomadpy.api_client.views import view, views
from nomadpy.backups import recovery_file
from nomadpy.backups.s3 import StorageError
from nomadpy.local import backups as policy
from nomadpy.models.cluster.backups import BackupChange, RecoveryFile
from nomadpy.models.cluster.settings import RESTORE_HOLD, ClusterSettings
from nomadpy.models.images import ImageStub
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.postgres import control, in_place, job
from nomadpy.postgres import volumes as database_volumes
from nomadpy.restore import jobs, volumes
from nomadpy.restore.journal import Journal, Part, pending, scoped
from nomadpy.runtime.clock import SystemClock

_NODES_S = 180
_IMAGE_S = 90
_IMAGE_BYTES_PER_S = 2 << 20


class DataRestore:
    """A part that fails gets an error in the journal, and the rest continue. Methods raise CliError."""

    def __init__(self, client: Client, journal: Journal, save: Callable[[], object]) -> None:
        """save: stores the journal."""
        self._client, self._journal, self._save = client, journal, save
        self._reader = RetryingReader(client, client.warn)

    def update_storage(self, recovery: RecoveryFile) -> None:
        """Give the cluster the recovery file's storage key if the snapshot's no longer works, and any newer encryption keys."""
        path = f"{policy.PATH}/recovery-file"
        stored = view(RecoveryFile, self._reader.get(path, doing="reading the backup settings"))
        if stored.storage != recovery.storage:
            self._replace_rejected_storage(stored, recovery)
        if not stored.keys.includes(recovery.keys):
            self._client.report(
                "The snapshot is from before a key rotation, so the cluster gets the recovery file's keys"
            )
            policy.replace_keys(self._client, recovery.keys)

    def _replace_rejected_storage(self, stored: RecoveryFile, recovery: RecoveryFile) -> None:
        try:
            recovery_file.snapshots(stored)
        except StorageError:
            self._client.report(
                "The snapshot's storage settings no longer work, so the recovery file's replace them"
            )
            policy.configure(self._client, BackupChange(storage=recovery.storage, force=True))

    def wait_for_nodes(self, node_ids: list[str]) -> None:
        """Wait until the new nodes can read the backups."""
        for _ in poll(_NODES_S):
            nodes = self._reader.retry(lambda: database_volumes.list_nodes(self._client))
            ready = {node.id for node in nodes if node.status == "ready"}
            settings = view(
                ClusterSettings,
                self._reader.get("/v1/cluster/settings", doing="reading the settings"),
            )
            if not (late := settings.pending_nodes + sorted(set(node_ids) - ready)):
                for warning in settings.warnings:
                    self._client.warn(warning)
                return
        raise CliError(
            f"These nodes are not ready: {', '.join(late)}. Check `journalctl -u nomadpy` there, and rerun this command."
        )

    def restore(self) -> None:
        """Restore volumes, images and databases. A database needs its image, and may have its backups in a volume."""
        parts = self._journal.parts
        self._restore_volumes()
        self._wait_for_images()
        for part in pending(parts, "database"):
            with part.attempt(), scoped(self._client, part.namespace) as client:
                self._restore_database(client, part)
            self._save()
        self._save()

    def fence_original(self) -> None:
        """Keep the old hosts from writing backups if they ever boot. A failure must not keep the jobs down, so it is a warning."""
        server_ids = self._journal.original.server_ids
        if self._journal.is_rehearsal or not server_ids:
            return
        try:
            self._reader.retry(lambda: policy.retire_servers(self._client, server_ids))
        except CliError as error:
            self._client.warn(
                f"Warning: {error}\nIf the old hosts boot, they write to your backups, so delete those machines."
            )
        else:
            self._client.report(
                "Marked the old servers in the bucket, so they cannot write backups"
            )

    def release(self) -> None:
        """End the hold, and wait for the jobs. The scheduler places none whose volume is still missing."""
        journal = self._journal
        # Saved first, because the cluster's own snapshots must not pass for signs of the original.
        journal.is_released = True
        self._save()
        self._client.put(
            "/v1/cluster/settings", {"Unset": [RESTORE_HOLD]}, doing="starting the jobs"
        )
        if journal.is_rehearsal:
            for part in pending(journal.parts, "job"):
                part.is_done, part.note = True, "; ".join(filter(None, ["stopped", part.note]))
        else:
            self._client.report("Starting the jobs, and waiting until they are healthy")
            jobs.wait_until_healthy(self._client, pending(journal.parts, "job"))
            if policy.overview(self._client).policy.enabled:
                # Until a snapshot names the new hosts, another restore would not notice that they are running.
                self._client.put(f"{policy.PATH}/run", doing="requesting a backup")
        journal.is_finished = all(part.is_done for part in journal.parts)
        self._save()

    def _is_recovered(self, volume: HostVolume) -> bool:
        """The old nodes were removed, and a volume gets a new one only once its data is verified."""
        return bool(self._reader.retry(lambda: find(self._client, f"/v1/node/{volume.node_id}")))

    def _restore_volumes(self) -> None:
        parts, until_ns, stored = self._journal.parts, self._journal.until_ns, {}
        for part in pending(parts, "volume"):
            with part.attempt():
                if self._needs_recovery(part):
                    backups = volumes.backups(self._client, part)
                    volumes.choose_backup(part, backups, until_ns)
                    stored[part.id] = backups
        for warning in volumes.align_backups(parts, stored, until_ns):
            self._client.warn(warning)
        self._save()
        for part in pending(parts, "volume"):
            if part.id in stored:
                volumes.warn_of_choice(self._client, part, stored[part.id], until_ns)
                with part.attempt():
                    volumes.start(
                        self._client,
                        part,
                        "recover",
                        backup=part.backup_id,
                        force="true",
                        node_id=self._target(part),
                    )
                    self._client.report(f'Restoring volume "{part.name}"', "volume", part.name)
        for part in pending(parts, "volume"):
            if not part.error:
                with part.attempt():
                    self._finish_recovery(part)

    def _target(self, part: Part) -> str:
        """Keep the old layout, which is known to fit. With the jobs on hold, every node looks empty to the servers."""
        client, successors = self._client, self._journal.successors
        volume = volumes.read(client, part)
        pool = [
            node.id
            for node in database_volumes.list_nodes(client)
            if volume.node_pool in ("", "all", node.node_pool)
        ]
        for node_id in volumes.rank_targets(volume.node_id, pool, successors):
            if volumes.suits(client, part, node_id):
                successors.setdefault(volume.node_id, node_id)
                self._save()
                return node_id
        return ""

    def _needs_recovery(self, part: Part) -> bool:
        try:
            volume = volumes.read(self._client, part)
        except ApiError as error:
            if error.code != 404:
                raise
            part.is_done, part.time_ns, part.note = True, 0, "deleted"
            return False
        if volume.operation and volume.operation.step == "cleanup":
            volume = volumes.wait_until_idle(self._client, part)
        return not (
            self._is_recovered(volume) or (volume.operation and volume.operation.is_recovering)
        )

    def _finish_recovery(self, part: Part) -> None:
        volume = volumes.wait_until_idle(self._client, part)
        if not self._is_recovered(volume):
            # The user may now recover it from another backup, whose time this one's must not stand in for.
            part.time_ns = 0
            reason = volume.operation.error if volume.operation else ""
            raise CliError(
                f"The recovery failed: {reason}. For an older backup, use `nomadpy volume recover -backup`."
            )
        part.is_done = True

    def _wait_for_images(self) -> None:
        """Nodes restore images on their own."""
        if not (parts := pending(self._journal.parts, "image")):
            return
        self._client.report("Restoring images")
        started_s, allowed_s = SystemClock.monotonic(), 0.0
        for _ in poll():
            listed, _index = self._reader.get_indexed(
                "/v1/images", {"namespace": "*"}, doing="listing images"
            )
            missing = {
                (image.namespace, image.digest): image.size
                for image in views(ImageStub, listed)
                if not image.nodes
            }
            allowed_s = allowed_s or _IMAGE_S + sum(missing.values()) / _IMAGE_BYTES_PER_S
            for part in parts:
                part.is_done = (part.namespace, part.id) not in missing
                part.error = (
                    ""
                    if part.is_done
                    else "No node has restored it yet. See the leader's log, or push it again."
                )
            if (
                all(part.is_done for part in parts)
                or SystemClock.monotonic() > started_s + allowed_s
            ):
                return

    def _warn_of_older_volumes(self, database: Part, users: list[str]) -> None:
        parts = [part for part in self._journal.parts if part.stack]
        stacks = {(p.namespace, p.stack) for p in parts if f"{p.namespace}/{p.name}" in users}
        if older := [
            part
            for part in parts
            if (part.namespace, part.stack) in stacks and 0 < part.time_ns < database.time_ns
        ]:
            self._client.warn(volumes.mismatch_warning([*older, database]))

    def _restore_database(self, client: Client, part: Part) -> None:
        journal, database = self._journal, control.load(client, part.name)
        if database is None or database.state == "deleting":
            part.is_done, part.note = True, "deleted"
            return
        if not part.id:
            deployed = job.deployed(client, database)
            if deployed is None or deployed["Stop"]:
                part.note = (
                    f"stopped; restored when you run: {control.hint(client, 'create', part.name)}"
                )
            part.id = database.id
            self._save()
        nodes = database_volumes.list_nodes(client)
        node_ids = {node.id for node in nodes}
        if database.id == part.id:
            if any(
                volume.node_id in node_ids for volume in database_volumes.named(client, part.id)
            ):
                part.is_done, part.note = True, "recovered from a volume backup"
                return
            in_place.begin(client, database, journal.until_ns, read_only=journal.is_rehearsal)
        usable = sum(database.node_pool in ("all", node.node_pool) for node in nodes)
        if database.state == "creating" and 0 < usable < database.members:
            client.warn(
                f'Database "{part.name}" gets {usable} of its {database.members} members. After adding hosts, run: '
                + control.hint(client, "scale", part.name, str(database.members))
            )
            database.members = usable
        if part.note:
            in_place.prepare(client, database)
        else:
            part.time_ns = in_place.finish(client, database)
            self._warn_of_older_volumes(part, database.allow_from.split())
        for former_id in database.former_ids:
            for volume in database_volumes.named(client, former_id):
                if volume.node_id not in node_ids:
                    remove_volume(client, volume, force=True)
        part.is_done = True
        if not (part.note or journal.until_ns):
            # An older image reports no time, and stops at a gap in the archive.
            part.note = (
                "its last archived commit"
                if part.time_ns
                else "restored, but not checked for missing WAL"
            )
