"""Report whether a stack's data is safe, from the facts behind `up`'s summary and `backup status`."""

from collections.abc import Sequence
from typing import Literal

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.volumes import list_volumes
from nomadpy.api_client.views import view
from nomadpy.models.base import Wire
from nomadpy.models.cluster.backups import BackupItem, BackupOverview
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_replica import ONLY_NODE, ReplicationStatus
from nomadpy.runtime.clock import SystemClock
from nomadpy.stacks.reporting import protection
from nomadpy.stacks.reporting.databases import attached_databases, database_id

Tone = Literal["good", "progress", "warning", "bad", "ended", "unknown"]
"""As in the UI's status.ts."""


class Check(Wire, frozen=True):
    """One safeguard. time: what `text` refers to, in Unix nanoseconds, or 0."""

    tone: Tone
    text: str
    time: int = 0
    detail: str = ""


class Store(Wire, frozen=True, kw_only=True):
    """A place that holds data. A database has no `replica`, because the UI shows its members' live health instead.

    node_ids: where a volume and its replica are.
    """

    kind: Literal["volume", "database", "other"]
    id: str = ""
    name: str
    node_ids: tuple[str, ...] = msgspec.field(default=(), name="NodeIDs")
    replica: Check | None
    backup: Check
    restore: Check


class StackData(Wire, frozen=True, kw_only=True):
    """unchecked: why the list of stores may be incomplete. steps: the commands that `up` suggests."""

    stores: list[Store]
    steps: list[str]
    unchecked: list[str]


def read_stack_data(client: Client, namespace: str, jobs: Sequence[Job]) -> StackData:
    """Check the jobs' volumes and databases. Whatever cannot be read is reported as unknown."""
    storage, databases, unchecked = protection.Storage([], []), [], []
    try:
        storage = protection.read_storage(client, jobs, lambda: list_volumes(client, namespace))
    except CliError as error:
        unchecked.append(f"Could not check its volumes: {_reason(error)}")
    try:
        databases = attached_databases(client, namespace, [job.id for job in jobs])
    except CliError as error:
        unchecked.append(f"Could not check its databases: {_reason(error)}")
    items, why_unknown = {}, "It is not in the cluster's backup status"
    if storage.volumes or databases:
        try:
            overview = view(BackupOverview, client.get("/v1/backup", doing="querying backups"))
            items = {item.key: item for item in overview.items}
        except CliError as error:
            why_unknown = _reason(error)
    unknown, stores = Check("unknown", "unknown", detail=why_unknown), []
    for stub in databases:
        item = items.get(("database", namespace, database_id(stub)))
        backup, restore = backup_checks(item) if item else (unknown, unknown)
        stores.append(
            Store(kind="database", name=stub.id, replica=None, backup=backup, restore=restore)
        )
    for volume, replica in sorted(storage.volumes, key=lambda entry: entry.volume.name):
        item = items.get(("volume", namespace, volume.id))
        backup, restore = backup_checks(item) if item else (last_backup(volume), unknown)
        stores.append(
            Store(
                kind="volume",
                id=volume.id,
                name=volume.name,
                node_ids=(volume.node_id, replica.node_id),
                replica=replica_check(replica),
                backup=backup,
                restore=restore,
            )
        )
    stores += map(_unmanaged, storage.unmanaged)
    summary = protection.summarize(*storage, client.settings, SystemClock().now_ns())
    steps = [step.strip() for step in summary if step.startswith("  To ")]
    return StackData(stores=stores, steps=steps, unchecked=unchecked)


def replica_check(replica: ReplicationStatus) -> Check:
    """Describe the copy that exists, not the setting. Pure."""
    detail = ". ".join(filter(None, (replica.problem, replica.remedy)))
    if protection.has_copy(replica):
        is_good = replica.state == "current" and not replica.problem
        text = f"{'behind, ' if replica.state == 'behind' else ''}on {replica.node_name}"
        return Check("good" if is_good else "warning", text, replica.time, detail)
    if protection.awaits_first_copy(replica):
        return Check("progress", "first copy pending", detail=detail)
    return Check("warning", "one host only", detail="" if replica.problem == ONLY_NODE else detail)


def backup_checks(item: BackupItem) -> tuple[Check, Check]:
    """Split a row of `backup status` into its backup and its test restore. Pure."""
    if not item.is_covered:
        if item.coverage == "excluded":
            text = "excluded, last" if item.backup_time else "excluded"
            return Check("ended", text, item.backup_time), Check("ended", "excluded")
        text = "not scheduled, last" if item.backup_time else "none"
        return Check("warning", text, item.backup_time), Check("warning", "never")
    test = item.test
    # Without an error, the detail is either a warning about the backup or about its test.
    is_about_test = bool(test.error) or item.status == "pending" or item.detail == test.note
    warning = "" if is_about_test else item.detail
    if item.error:
        text = "failing, last" if item.backup_time else "failing"
        backup = Check("bad", text, item.backup_time, item.detail)
    elif item.backup_time:
        backup = Check("warning" if warning else "good", "backed up", item.backup_time, warning)
    elif warning:
        backup = Check("unknown", "unknown", detail=warning)
    else:
        backup = Check("progress", "first backup pending")
    if test.error:
        return backup, Check("bad", "failed", test.time, test.error)
    if test.passed_time:
        tone: Tone = "good" if not test.failures else "warning"
        return backup, Check(tone, "passed", test.passed_time, test.note)
    if item.status == "pending":
        return backup, Check("progress", "pending")
    return backup, Check("warning", "never", detail=test.note)


def last_backup(volume: HostVolume) -> Check:
    """Describe a backup from the volume alone, which does not show whether the next one is overdue. Pure."""
    if protection.has_backup_problem(volume):
        text = "failed or not a point in time"
        if volume.last_backup_time:
            return Check("warning", f"{text}, last", volume.last_backup_time)
        return Check("warning", text)
    if not volume.last_backup_time:
        return Check("warning", "none")
    return Check("unknown", "backed up", volume.last_backup_time)


def _unmanaged(name: str) -> Store:
    return Store(
        kind="other",
        name=name,
        replica=Check("warning", "not copied"),
        backup=Check("warning", "none", detail="nomadpy copies and backs up only its own volumes"),
        restore=Check("warning", "never"),
    )


def _reason(error: CliError) -> str:
    if isinstance(error, ApiError):
        return error.advice or error.body.strip()
    return str(error)
