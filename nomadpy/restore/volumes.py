"""Choose a volume's backup, and run the servers' operations on it. Functions raise CliError."""

from collections import Counter
from typing import Any

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.backups.selection import (
    choose_set,
    choose_together,
    inexact_warning,
    preferred,
    why_skipped,
)
from nomadpy.hcl.durations import format_duration
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.restore.journal import Part, is_within, timestamp
from nomadpy.runtime.units import SECOND

_MAX_SET = 100
"""The IDs must fit in a URL."""


def read(client: Client, part: Part) -> HostVolume:
    """Return the volume."""
    return view(HostVolume, _get(client, part)[0])


def backups(client: Client, part: Part) -> list[VolumeBackup]:
    """Return the backups of all volumes with this one's name, oldest first."""
    return views(VolumeBackup, _get(client, part, "/backups")[0])


def choose_backup(
    part: Part,
    stored: list[VolumeBackup],
    until_ns: int,
    *,
    any_volume: bool = False,
    is_undo: bool = False,
) -> None:
    """Set the part's backup. any_volume: fall back to a former volume with the same name.

    is_undo: use the last backup even if it is not a point-in-time copy, because no other has the data to return to.
    """
    part.any_volume = any_volume
    usable = [backup for backup in stored if any_volume or backup.volume_id == part.id]
    earlier = [backup for backup in usable if is_within(backup.time, until_ns)]
    if candidates := _candidates(part, stored, until_ns) or earlier:
        _select(part, (candidates if is_undo else preferred(candidates))[-1])
        return
    if not usable:
        raise CliError(f'Volume "{part.name}" has no backups. See "All hosts lost" in the manual.')
    raise CliError(
        f'The oldest backup of volume "{part.name}" is from {timestamp(usable[0].time)}. Choose a later time.'
    )


def warn_of_choice(client: Client, part: Part, stored: list[VolumeBackup], until_ns: int) -> None:
    """Warn if the part's backup is not the newest, or may not be restored exactly."""
    if warning := newer_backup_warning(client.settings, part, stored, until_ns):
        client.warn(warning)
    for backup in stored:
        if backup.id == part.backup_id and backup.inexact:
            client.warn(f"Warning: {inexact_warning(part.name, backup)}")


def newer_backup_warning(
    settings: Settings, part: Part, stored: list[VolumeBackup], until_ns: int
) -> str:
    """Name the backup that was skipped in favor of an older one, or return ""."""
    candidates = _candidates(part, stored, until_ns)
    if not candidates or (newest := candidates[-1]).id == part.backup_id:
        return ""
    restore = format_command(
        settings, "volume backup restore", [part.id[:8], newest.id], namespace=part.namespace
    )
    return (
        f'Warning: volume "{part.name}" is restored to {timestamp(part.time_ns)}, because {why_skipped(newest)}. '
        f"To use that one instead, stop the volume's jobs afterward, and run: {restore}"
    )


def choose_shared_capture(
    parts: list[Part], stored: dict[str, list[VolumeBackup]], until_ns: int
) -> str:
    """Give the volumes of one service the newest capture that they share. Return a warning if there is none, or "".

    stored: by volume ID, for the parts that may still change.
    """
    settled = {part.capture_id for part in parts if part.id not in stored}
    chosen = choose_together(
        {part.id: _candidates(part, stored.get(part.id, []), until_ns) for part in parts}, settled
    )
    for part in parts:
        if part.id in chosen:
            _select(part, chosen[part.id])
    captures = {part.capture_id for part in parts}
    if len(parts) < 2 or (len(captures) == 1 and "" not in captures):
        return ""
    names = ", ".join(part.name for part in parts)
    return f"Warning: these volumes are used together, but have no backups from the same moment: {names}"


def align_backups(
    parts: list[Part], stored: dict[str, list[VolumeBackup]], until_ns: int
) -> list[str]:
    """Give each stack's volumes one set of backups, or failing that, each service's one capture. Return the warnings."""
    stacks: dict[tuple[str, str], list[Part]] = {}
    for part in parts:
        if part.id in stored or (part.backup_id and part.time_ns):
            stacks.setdefault((part.namespace, part.stack or part.set_id or part.id), []).append(
                part
            )
    warnings = (_align_stack(members, stored, until_ns) for members in stacks.values())
    return [warning for group in warnings for warning in group if warning]


def _align_stack(
    parts: list[Part], stored: dict[str, list[VolumeBackup]], until_ns: int
) -> list[str]:
    services: dict[str, list[Part]] = {}
    for part in parts:
        services.setdefault(part.set_id or part.id, []).append(part)
    if len(services) > 1:
        chosen = choose_set(
            {
                part.id: _candidates(part, stored[part.id], until_ns, any_volume=part.any_volume)
                for part in parts
                if part.id in stored
            },
            {part.backup_set for part in parts if part.id not in stored},
        )
        for part in (part for part in parts if part.id in chosen):
            _select(part, chosen[part.id])
            stored = stored | {part.id: [chosen[part.id]]}
    warnings = [choose_shared_capture(members, stored, until_ns) for members in services.values()]
    is_one_set = parts[0].backup_set and len({part.backup_set for part in parts}) == 1
    return warnings if is_one_set or len(services) == 1 else [*warnings, mismatch_warning(parts)]


def mismatch_warning(parts: list[Part]) -> str:
    """Describe how far apart two or more of an application's volumes and databases are."""
    oldest, *_, newest = sorted(parts, key=lambda part: part.time_ns)
    gap = format_duration(max(1, round((newest.time_ns - oldest.time_ns) / SECOND)) * SECOND)
    return (
        f'Warning: the data is from different times. The {oldest.kind} "{oldest.name}" is {gap} older than the '
        f'{newest.kind} "{newest.name}", so records from that period can refer to files or rows that are missing.'
    )


def _candidates(
    part: Part, stored: list[VolumeBackup], until_ns: int, *, any_volume: bool = False
) -> list[VolumeBackup]:
    """Once a former volume with the same name is chosen, its other backups are the alternatives."""
    source = next((row.volume_id for row in stored if row.id == part.backup_id), part.id)
    return [
        row
        for row in stored
        if (any_volume or row.volume_id == source) and is_within(row.time, until_ns)
    ]


def _select(part: Part, backup: VolumeBackup) -> None:
    part.backup_id, part.capture_id, part.time_ns = backup.id, backup.capture_id, backup.time
    part.backup_set = backup.set_id
    part.note = "" if backup.consistent else "restored, but not from a point-in-time copy"


def rank_targets(old_node: str, new_nodes: list[str], successors: dict[str, str]) -> list[str]:
    """Prefer the node that has the old one's other volumes, and then those that replace the fewest old nodes."""
    replaced = Counter(successors.values())
    return sorted(new_nodes, key=lambda node: (node != successors.get(old_node), replaced[node]))


def suits(client: Client, part: Part, node_id: str) -> bool:
    """Whether a node can take a lost volume and run its jobs."""
    try:
        plan, _ = _get(client, part, "/recover", node_id=node_id, backup=part.backup_id)
    except ApiError:
        return False
    return not any(f"node {plan['NodeName']}" in warning for warning in plan["Warnings"])


def start(client: Client, part: Part, kind: str, **flags: str) -> None:
    """Start a `backup`, `restore` or `recover` operation."""
    query = {"namespace": part.namespace, **flags}
    client.put(
        f"/v1/volume/host/{part.id}/{kind}",
        None,
        query,
        doing=f'starting an operation on volume "{part.name}"',
    )


def wait_until_idle(client: Client, part: Part) -> HostVolume:
    """Return the volume once its current operation has ended, and report what that waits for."""
    index, reported, operation_id = 0, "", ""
    while True:
        document, index = _get(client, part, index=index or None, wait="30s")
        volume = view(HostVolume, document)
        operation = volume.operation
        if operation is None or not operation.step or operation_id not in ("", operation.id):
            return volume
        operation_id = operation.id
        if operation.waiting not in ("", reported):
            reported = operation.waiting
            client.report(f'Volume "{part.name}" is waiting: {reported}', "volume", part.name)


def run(client: Client, part: Part, kind: str, **flags: str) -> HostVolume:
    """Run a backup or a restore to its end."""
    while True:
        while wait_until_idle(client, part).is_busy:
            pass
        start(client, part, kind, **flags)
        volume = wait_until_idle(client, part)
        # If a scheduled backup has replaced the result, only a repetition can show that the operation works.
        if (operation := volume.operation) and operation.kind == kind and not operation.step:
            if operation.error:
                raise CliError(f'The {kind} of volume "{part.name}" failed: {operation.error}')
            return volume


def back_up_together(client: Client, parts: list[Part]) -> dict[str, str]:
    """Back up volumes as one set, and return the backup's ID for each volume's."""
    while busy := [part for part in parts if read(client, part).is_busy]:
        wait_until_idle(client, busy[0])
    if parts:
        start(
            client, parts[0], "backup", **{"with": ",".join(part.id for part in parts[1:_MAX_SET])}
        )
    for part in parts[1:]:
        # A set has only so many members.
        if not read(client, part).is_busy:
            start(client, part, "backup")
    backup_ids = {}
    for part in parts:
        operation = wait_until_idle(client, part).operation
        if operation is None or operation.scheduled or operation.step or operation.error:
            operation = run(client, part, "backup").operation
        assert operation is not None
        backup_ids[part.id] = operation.backup_id
    return backup_ids


def _get(client: Client, part: Part, route: str = "", **query: Any) -> tuple[Any, int]:
    path, doing = f"/v1/volume/host/{part.id}{route}", f'reading volume "{part.name}"'
    return RetryingReader(client, client.warn).get_indexed(
        path, {"namespace": part.namespace, **query}, doing=doing
    )
