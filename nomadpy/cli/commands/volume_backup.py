"""The commands that back up, restore and move host volumes."""

from nomadpy.api_client.errors import ignoring_status
from nomadpy.api_client.monitoring.volume_operations import follow_operation, read_volume
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.volume import NoVolumeError, find_volume
from nomadpy.cli.core.command import CONFIRMED, JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import Row, full_node_id, in_namespace
from nomadpy.cli.core.output import say, short, stamp, table, warn

_DETACH = Flag("detach", "Exit once the operation has started. `volume status` shows its progress.")


@command(
    "volume backup create [options] <volume>",
    "Back up a host volume with restic. Its tasks are paused briefly, so that the backup is a point in time. Their before-backup and after-backup actions run "
    "around the backup.",
    flags=(_DETACH,),
    operands=(1, 1),
    examples=("nomadpy volume backup create database",),
)
def create(call: Call) -> int:
    """Back up a host volume."""
    return _operate(call, "backup", {}, "Created backup {backup}")


@command(
    "volume backup schedule [options] <volume> <cron>",
    'Set the backup schedule of an existing host volume, even while it is in use. "off" removes the schedule, '
    "and keeps the backups.",
    flags=(
        number("keep", "How many scheduled backups to keep. A new schedule defaults to 7."),
        text("time-zone", "The schedule's time zone. A new schedule defaults to UTC.", "zone"),
    ),
    operands=(2, 2),
    examples=("nomadpy volume backup schedule -keep 14 shop-db '0 3 * * *'",),
)
def schedule(call: Call) -> int:
    """Change only a host volume's backup policy."""
    volume = read_volume(call.client, find_volume(call.client, call.operand()))
    policy = (volume.pop("Backup", None) or {}) | {"Schedule": call.operand(1)}
    if "keep" in call.options.given:
        policy["Keep"] = call.options.number("keep")
    if zone := call.options.text("time-zone"):
        policy["TimeZone"] = zone
    volume |= {"Allocations": None, "Backup": None if call.operand(1) == "off" else policy}
    verb = "register"
    if volume["PluginID"]:
        verb, volume["HostPath"] = "create", ""
    response = call.client.put(
        f"/v1/volume/host/{verb}",
        {"Volume": volume},
        in_namespace(volume),
        doing="scheduling backups",
    )
    _show_warnings(response)
    if saved := response["Volume"].get("Backup"):
        say(
            f'Scheduled backups for "{saved["Schedule"]}" ({saved["TimeZone"]}), keeping {saved["Keep"]}'
        )
    else:
        say("Removed the backup schedule")
        if read_volume(call.client, volume).get("ClusterBackupInterval"):
            say(
                "The cluster's policy backs it up, unless `nomadpy backup enable -exclude NAMESPACE/NAME` exempts it."
            )
    return 0


@command(
    "volume backup list [options] <volume>",
    "List the backups of a host volume, and of the other volumes that have had its name in its namespace, even if all are deleted.",
    flags=(JSON, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy volume backup list database",),
)
def list_backups(call: Call) -> int:
    """List a host volume's backups."""
    rows = call.client.get(*_backups_route(call), doing="listing backups")
    if not call.formatted(rows):
        cells = [
            [
                row["ID"],
                stamp(row["Time"]),
                row["Reason"],
                short(row["VolumeID"], call.id_length),
                "yes" if row.get("Consistent") else "no",
            ]
            for row in rows
        ]
        say(table("ID|Time|Reason|Volume ID|Point in Time", cells) if rows else "No backups")
    return 0


@command(
    "volume backup restore [options] <volume> <backup>",
    "Replace all files in a host volume with a backup. No allocation can be using the volume, and it needs "
    "free space for the backup. Its node keeps the old files for a day, and `volume copy restore` brings them back.",
    flags=(_DETACH, CONFIRMED),
    operands=(2, 2),
    examples=("nomadpy volume backup restore database 4f2a9c1e",),
)
def restore(call: Call) -> int:
    """Restore a host volume."""
    call.confirm_on_terminal(f'Replace all files in volume "{call.operand()}"?')
    return _operate(call, "restore", {"backup": call.operand(1)}, "Restored backup {backup}")


@command(
    "volume copy restore [options] <volume> [<copy>]",
    "Replace all files in a host volume with a copy from `volume copy list`, by default its newest one. No allocation "
    "can be using the volume. Its node keeps the old files for a day, as another copy.",
    flags=(_DETACH, CONFIRMED),
    operands=(1, 2),
    examples=("nomadpy volume copy restore database",),
)
def restore_copy(call: Call) -> int:
    """Restore a host volume from a set-aside copy."""
    call.confirm_on_terminal(f'Replace all files in volume "{call.operand()}"?')
    return _operate(call, "restore", {"copy": call.operand(1) or "newest"}, "Restored the copy")


@command(
    "volume backup delete [options] <volume> <backup>",
    "Delete a backup of a host volume, or of a deleted one with that name.",
    flags=(CONFIRMED,),
    operands=(2, 2),
    examples=("nomadpy volume backup delete database 4f2a9c1e",),
)
def delete(call: Call) -> int:
    """Delete a backup."""
    path, query = _backups_route(call)
    call.confirm_on_terminal(f"Permanently delete backup {call.operand(1)}?")
    call.client.delete(path, {**query, "backup": call.operand(1)}, doing="deleting backup")
    say(f"Deleted backup {call.operand(1)}")
    return 0


@command(
    "volume move [options] <volume>",
    "Move a host volume to another node, along with the other volumes that its jobs use. Their allocations "
    "are stopped only while the last changes are copied, and then start on the new node.",
    flags=(
        text("node", "The target. Defaults to a node that can run the volume's jobs.", "node"),
        _DETACH,
    ),
    operands=(1, 1),
    examples=("nomadpy volume move database", "nomadpy volume move -node 4beac7ec database"),
)
def move(call: Call) -> int:
    """Move a host volume."""
    query = {"node_id": full_node_id(call.client, call.options.text("node"))}
    return _operate(call, "move", query, "Moved the volume to node {now}")


@command(
    "volume cancel [options] <volume>",
    "Cancel a host volume's backup, restore, move or recovery. After a canceled restore, the volume is unavailable "
    "until another restore succeeds.",
    operands=(1, 1),
    examples=("nomadpy volume cancel database",),
)
def cancel(call: Call) -> int:
    """Cancel a volume operation."""
    volume = find_volume(call.client, call.operand())
    call.client.put(_path(volume, "cancel"), None, in_namespace(volume), doing="canceling")
    say("Canceled the operation")
    return 0


def _show_warnings(response: Row) -> None:
    for warning in (response.get("Warnings") or "").splitlines():
        warn(f"Warning: {warning}")


def _backups_route(call: Call) -> tuple[str, Row]:
    """A deleted volume's backups are found by its name."""
    try:
        volume = find_volume(call.client, call.operand())
    except NoVolumeError:
        from nomadpy.api_client.routes.volumes import NO_VOLUME, backups_by_name

        with ignoring_status(404):
            if backups_by_name(call.client, call.client.settings.namespace, call.operand()):
                return _path({"ID": NO_VOLUME}, "backups"), {"name": call.operand()}
        raise
    return _path(volume, "backups"), dict(in_namespace(volume))


def _path(volume: Row, route: str) -> str:
    return f"/v1/volume/host/{volume['ID']}/{route}"


def _operate(call: Call, kind: str, query: dict[str, str], success: str) -> int:
    volume = find_volume(call.client, call.operand())
    namespace = in_namespace(volume)
    started = call.client.put(
        _path(volume, kind), None, {**namespace, **query}, doing=f"starting the {kind}"
    )
    _show_warnings(started)
    if call.options.on("detach"):
        say(f"Started the {kind}")
        return 0
    if others := len(started.get("VolumeIDs", [])[1:]):
        say(
            f"The {kind} includes {others} other volume{'s' if others > 1 else ''} that its jobs use."
        )
    try:
        volume = follow_operation(call.client, volume, started)
    except KeyboardInterrupt:
        stop = format_command(
            call.client.settings,
            "volume cancel",
            [short(volume["ID"])],
            namespace=volume["Namespace"],
        )
        warn(f"The {kind} continues. To stop it, run: {stop}")
        raise
    say(success.format(backup=volume["Operation"]["BackupID"], now=short(volume["NodeID"])))
    if kind == "restore":
        undo = format_command(
            call.client.settings,
            "volume copy restore",
            [short(volume["ID"])],
            namespace=volume["Namespace"],
        )
        say(f"Any files that it replaced are kept for a day. To undo this restore, run: {undo}")
    if kind == "backup" and (cause := volume.get("BackupWarning")):
        warn(f"Warning: the backup is not a point-in-time copy: {cause}")
    return 0
