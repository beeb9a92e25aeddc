"""List everything that holds data, with the state of its backups and test restores. Pure."""

import hashlib
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from nomadpy.backups.layout import POSTGRES, for_keys
from nomadpy.backups.retention import DAY
from nomadpy.feature_state.alerts import ALERTS
from nomadpy.feature_state.backups import BACKUP_RECORDS
from nomadpy.feature_state.images import IMAGES
from nomadpy.jobspec.data_mounts import unmanaged_data
from nomadpy.models.cluster.backups import (
    BUCKET_OUTAGE,
    RELAY_ENDPOINT,
    BackupItem,
    BackupRecord,
    Coverage,
    ItemKey,
)
from nomadpy.models.images import Image, ImageKey
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_conflict import conflict_of
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import CLOCK_TOLERANCE, SECOND
from nomadpy.server.applications.backups import restore_tests
from nomadpy.server.kernel.problems import Condition
from nomadpy.server.storage.backup_policy import (
    OVERDUE_NS,
    has_current_settings,
    is_excluded,
    is_member_volume,
    next_multiple,
    policy_of,
)
from nomadpy.server.storage.host_volumes.databases import database_settings, is_superseded
from nomadpy.server.storage.host_volumes.rules import backup_problem
from nomadpy.server.storage.images.releases import Origin, service_images
from nomadpy.server.storage.volume_operations import schedule
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.schema import CSI_VOLUMES
from nomadpy.state.tables.restore_mode import fence_reason
from nomadpy.state.tables.trust import trusted_cas

STATE = BackupItem(kind="state")
SETTINGS_WAIT_NS = 120 * SECOND
_ENABLE = "Run `nomadpy backup enable`"


def record_of(state: Snapshot, item: BackupItem) -> BackupRecord:
    """Return an item's stored record, or an empty one."""
    empty = BackupRecord(kind=item.kind, namespace=item.namespace, id=item.id, name=item.name)
    return state.rows(BACKUP_RECORDS).get(item.key) or empty


class Inventory:
    """`items` starts with the state. `contents` changes when a restore would need a newer snapshot to find some data, servers or CA.

    `databases` has the variable of each database that should be taking backups.
    """

    def __init__(
        self,
        state: Snapshot,
        keyring: Keyring,
        now_ns: int,
        image_errors: Mapping[ImageKey, str],
        copy_problems: Mapping[Origin, str] | None = None,
        servers: Sequence[str] = (),
    ) -> None:
        self.state, self.now_ns, self.policy = state, now_ns, policy_of(state)
        self.databases: dict[ItemKey, Mapping[str, str]] = {}
        data = [*self._volumes_and_databases(keyring), *self._images(image_errors)]
        data.sort(key=lambda item: (item.namespace, item.kind, item.name))
        saved_images = [image.key for image in values(state.rows(IMAGES)) if image.backup_time]
        known = [(item.key, bool(item.backup_time)) for item in data if item.is_covered]
        needed = (known, saved_images, servers, trusted_cas(state))
        self.contents = hashlib.sha256(repr(needed).encode()).hexdigest()[:16]
        items = [self._cluster_state(), *data, *_repositories(data), *self._unsupported()]
        items += self._uncopied_images(copy_problems or {})
        self.items = [self._assessed(item) for item in items]

    def job_data(self) -> Iterator[BackupItem]:
        """Yield the jobs that keep data outside volumes. This reads every job, so `items` leaves them out."""
        for job in self.state.jobs(None):
            if job.stop or job.parent_id:
                continue
            places = list(dict.fromkeys(unmanaged_data(job)))
            # In a group with volumes, a sticky disk only keeps the allocation near them.
            places += [
                f'the ephemeral disk of the group "{group.name}"'
                for group in job.task_groups or ()
                if (disk := group.ephemeral_disk)
                and (disk.sticky or disk.migrate)
                and not group.volumes
            ]
            if places:
                item = BackupItem(kind="job-data", namespace=job.namespace, id=job.id, name=job.id)
                detail = one_line(f"No backup covers {', '.join(places)}. Use a volume instead")
                yield self._assessed(self._uncovered(item, detail))

    def _uncovered(self, item: BackupItem, remedy: str) -> BackupItem:
        if is_excluded(self.policy, item.namespace or "*", item.name) and item.name:
            return replace(item, coverage="excluded")
        return replace(item, coverage="none", detail=remedy)

    def _cluster_state(self) -> BackupItem:
        record, policy = record_of(self.state, STATE), self.policy
        item = replace(STATE, backup_time=record.backup_time)
        if not policy.enabled:
            return self._uncovered(item, _ENABLE)
        due_ns = next_multiple(record.backup_time, policy.schedule.interval)
        is_due = self.now_ns >= due_ns or record.contents != self.contents
        is_pending = record.attempt_time < policy.run_time or (is_due and not record.error)
        error = record.error or self._overdue(max(due_ns, policy.run_time))
        return replace(item, error=error, backup_pending=is_pending)

    def _overdue(self, due_ns: int | None) -> str:
        return "The backup is overdue" if due_ns and self.now_ns > due_ns + OVERDUE_NS else ""

    def _volumes_and_databases(self, keyring: Keyring) -> Iterator[BackupItem]:
        seen: set[ItemKey] = set()
        for volume in self.state.host_volumes():
            key = ("database", volume.namespace, volume.name)
            if volume.deleting or key in seen:
                continue
            if is_member_volume(self.state, volume) and (
                settings := database_settings(keyring, self.state, volume)
            ):
                seen.add(key)
                yield self._database(volume, settings)
            elif not is_superseded(keyring, self.state, volume):
                yield self._volume(volume)

    def _database(self, volume: HostVolume, settings: Mapping[str, str]) -> BackupItem:
        name, policy = volume.name.rpartition("-")[0], self.policy
        item = BackupItem(kind="database", namespace=volume.namespace, id=volume.name, name=name)
        record, location = record_of(self.state, item), settings.get("backup", "")
        item = replace(item, backup_time=record.backup_time)
        if not location:
            return self._uncovered(item, _ENABLE)
        is_relayed = settings.get("s3_endpoint") == RELAY_ENDPOINT and location.startswith("s3:")
        coverage: Coverage = "policy" if is_relayed else "own"
        job = self.state.job(volume.namespace, name)
        if job is None or job.stop:
            detail = "The database is stopped. Start it with `nomadpy postgres create`"
            return replace(item, coverage=coverage if record.backup_time else "none", detail=detail)
        if not policy.enabled:
            return replace(item, coverage=coverage, detail="See `nomadpy postgres status`")
        directory = f"{policy.url}/{for_keys(POSTGRES, policy.keys_id)}/"
        if is_relayed and not location.startswith(directory):
            former = "keys" if location.startswith(f"{policy.url}/{POSTGRES}") else "destination"
            return replace(item, error=f"It still uses the former {former}. {_ENABLE}")
        self.databases[item.key] = settings
        return replace(
            item,
            coverage=coverage,
            error=record.error
            or self._overdue(record.backup_time and record.backup_time + 2 * DAY),
            backup_pending=record.attempt_time < policy.run_time,
        )

    def _volume(self, volume: HostVolume) -> BackupItem:
        state, operation = self.state, volume.operation
        item = BackupItem(
            kind="volume",
            namespace=volume.namespace,
            id=volume.id,
            name=volume.name,
            backup_time=volume.last_backup_time,
        )
        if not schedule.is_scheduled(state, volume):
            return self._uncovered(
                item, "Run `nomadpy volume backup schedule`" if self.policy.enabled else _ENABLE
            )
        due_ns, obstacle = schedule.due_ns(state, volume), self._node_problem(volume.node_id)
        if conflict := conflict_of(state.node(volume.node_id), volume.id):
            obstacle = f"The volume {conflict.describe()}. Run `nomadpy volume resolve`"
        if operation and operation.step == "backup" and operation.waiting:
            obstacle = obstacle or f"The backup is waiting: {operation.waiting}"
        is_running = volume.is_busy and operation is not None and operation.scheduled
        delay_ns = schedule.RESULT_NS if operation and not operation.scheduled else 0
        expected_ns = schedule.regular_ns(state, volume, item.backup_time or volume.create_time)
        torn = (
            volume.backup_warning
            and f"The last backup is not a point-in-time copy: {volume.backup_warning}"
        )
        return replace(
            item,
            coverage="own" if volume.backup else "policy",
            error=obstacle
            or schedule.failure(volume)
            or self._alert(volume)
            or self._overdue(expected_ns)
            or torn,
            # The node resumes the backup after an outage of the bucket, or fails it.
            backup_pending=(not obstacle or BUCKET_OUTAGE in obstacle)
            and (is_running or (due_ns is not None and due_ns <= self.now_ns + delay_ns)),
        )

    def _alert(self, volume: HostVolume) -> str:
        """A retry replaces the volume's record of a failure, but the alert lasts until a backup succeeds."""
        condition = Condition(
            "volume-backup-failed", f"volume/{volume.name}", volume.namespace, volume.id
        )
        alert, operation = self.state.rows(ALERTS).get(condition.id), volume.operation
        is_unresolved = operation is not None and operation.start_time > volume.last_backup_time
        return alert.cause if alert and not alert.clear_time and is_unresolved else ""

    def _node_problem(self, node_id: str) -> str:
        node, policy = self.state.node(node_id), self.policy
        if node is None or node.status != "ready":
            return f"Node {node.name} is {node.status}" if node else "Its node has left the cluster"
        if policy.enabled and not has_current_settings(policy, node):
            is_late = self.now_ns > policy.run_time + SETTINGS_WAIT_NS
            return (
                f"Node {node.name} has not applied the backup settings; check its version and log"
                if is_late
                else ""
            )
        return f"Node {node.name} needs restic and a repository" if backup_problem(node) else ""

    def _images(self, errors: Mapping[ImageKey, str]) -> Iterator[BackupItem]:
        by_namespace: dict[str, list[Image]] = {}
        for image in values(self.state.rows(IMAGES)):
            if image.complete and (image.nodes or not image.origin):
                by_namespace.setdefault(image.namespace, []).append(image)
        for namespace, images in by_namespace.items():
            newest_ns = max(image.backup_time or 0 for image in images)
            item = BackupItem(kind="images", namespace=namespace, backup_time=newest_ns)
            if not self.policy.enabled and all(map(backup_problem, self.state.nodes())):
                yield self._uncovered(item, _ENABLE)
                continue
            missing = [
                image for image in images if (image.backup_time or 0) <= self.policy.start_time
            ]
            problems = [errors.get(image.key, "") for image in images]
            for image in missing:
                lost = f'No node has the image "{image.name}"; push it again'
                problems.append(min(map(self._node_problem, image.nodes), default=lost))
            error = next(filter(None, problems), "")
            yield replace(item, error=error, backup_pending=bool(missing) and not error)

    def _uncopied_images(self, problems: Mapping[Origin, str]) -> Iterator[BackupItem]:
        """Yield the images of stacks that a restore would have to pull. The copied ones are part of `_images`."""
        rows = (row for row in service_images(self.state, problems) if row.copy != "stored")
        for (namespace, tag), row in {(row.namespace, row.tag): row for row in rows}.items():
            item = BackupItem(
                kind="registry-image", namespace=namespace, id=tag, name=one_line(tag)
            )
            detail = one_line(f"A restore needs its registry: {row.copy_problem}")
            if row.copy == "off":
                yield replace(item, coverage="excluded", detail=detail)
            elif row.copy == "failed":
                yield self._uncovered(item, detail)
            elif self.policy.enabled:
                yield replace(item, backup_pending=True)
            else:
                yield self._uncovered(item, _ENABLE)

    def _unsupported(self) -> Iterator[BackupItem]:
        static = {
            name
            for node in self.state.nodes()
            for name, volume in (node.host_volumes or {}).items()
            if not volume.id and not volume.read_only
        }
        for name in sorted(static):
            item = BackupItem(kind="static-volume", id=name, name=name)
            yield self._uncovered(item, "Replace it with a volume from `nomadpy volume register`")
        for namespace, name in self.state.rows(CSI_VOLUMES).keys():  # noqa: SIM118
            item = BackupItem(kind="csi-volume", namespace=namespace, id=name, name=name)
            yield self._uncovered(item, "Use the storage provider's snapshots")

    def _assessed(self, item: BackupItem) -> BackupItem:
        test = record_of(self.state, item).test
        is_fenced = bool(fence_reason(self.state))
        if is_fenced:
            item = replace(item, backup_pending=False)
            if item.coverage == "policy" or (item.kind == "volume" and item.is_covered):
                item = replace(item, error="Backups are read-only")
        if item.backup_time > self.now_ns + CLOCK_TOLERANCE and not item.error:
            item = replace(
                item,
                error="The last backup is dated in the future. Check the clocks, and run `nomadpy backup run`",
            )
        # After a change of destination or keys, the earlier backups are elsewhere.
        is_testable = (
            self.policy.enabled
            and not is_fenced
            and item.is_covered
            and item.backup_time >= self.policy.start_time - SECOND
        )
        item = replace(
            item,
            test=test,
            test_pending=is_testable and restore_tests.is_due(self.policy, test, self.now_ns),
        )
        status, detail = _status(item)
        return replace(item, status=status, detail=detail[:1].upper() + detail[1:])


def _repositories(items: Sequence[BackupItem]) -> Iterator[BackupItem]:
    """A namespace's repositories also hold older backups, which restoring each volume's newest does not read."""
    newest: dict[str, int] = {}
    for item in items:
        if item.kind == "volume" and item.is_covered and item.backup_time:
            newest[item.namespace] = max(item.backup_time, newest.get(item.namespace, 0))
    for namespace, time_ns in newest.items():
        yield BackupItem(kind="repository", namespace=namespace, backup_time=time_ns)


def _status(item: BackupItem) -> tuple[str, str]:
    test = item.test
    if not item.is_covered:
        return "unprotected" if item.coverage == "none" else "excluded", item.detail
    if item.error or test.error:
        return "failing", item.error or f"The test restore failed: {test.error}"
    if not item.backup_time and not item.detail:
        return "pending", "Waiting for the first backup"
    if item.test_pending and not test.time:
        return "pending", "Waiting for the first test restore"
    return "untested" if test.failures or not test.passed_time else "ok", item.detail or test.note
