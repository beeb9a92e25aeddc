"""Change a running database: switch over, scale, update and back up."""

from __future__ import annotations

from msgspec.structs import replace

from nomadpy._postgres import members, volumes
from nomadpy._postgres.record import MAX_MEMBERS, Database
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands._postgres import control, options
from nomadpy.cli.commands._postgres.status import show
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, UsageError
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import say
from nomadpy.runtime.printable import one_line


@command(
    "postgres switchover [options] <name>",
    "Make the synchronous replica the primary. Open connections are closed, and writes pause for a few seconds.",
    operands=(1, 1),
    examples=("nomadpy postgres switchover db",),
)
def switchover(call: Call) -> int:
    """Switch over."""
    _switch_over(call, control.require(call))
    return 0


def _switch_over(call: Call, database: Database) -> None:
    if database.members == 1:
        scale = control.hint(call, "scale", database.name, "3")
        raise CliError(f"A switchover needs a replica. To add two, run: {scale}")
    old = control.primary(call, database.name)
    control.perform(call, old, "switchover")
    new = control.primary(call, database.name, other_than=old.alloc_id)
    say(one_line(f"The primary moved from {old.node} to {new.node}."))
    if database.replication == "sync":
        control.wait_for_synchronous_replica(call, database.name)


@command(
    "postgres scale [options] <name> <members>",
    "Set the number of members. With the current number, it replaces the volumes of nodes that are down or "
    "ineligible with new ones on other nodes. It deletes no volume.",
    operands=(2, 2),
    examples=("nomadpy postgres scale db 3",),
)
def scale(call: Call) -> int:
    """Scale a database."""
    if call.operand(1) not in map(str, range(1, MAX_MEMBERS + 1)):
        raise UsageError(f"A database has 1 to {MAX_MEMBERS} members, not {call.operand(1)!r}")
    database, count = control.require(call), int(call.operand(1))
    while True:
        # Removing two members together could remove both the primary and its synchronous replica.
        _resize(call, database, max(count, database.members - 1))
        if database.members == count:
            break
    show(call, database)
    return 0


def _resize(call: Call, database: Database, count: int) -> None:
    """The scheduler removes the member with the highest index. Only a primary shows which volumes are expendable."""
    leader = control.primary(call, database.name)
    current = [m for m in members.read(call.client, database.name) if m.state != "disconnected"]
    if any(member.alloc_id == leader.alloc_id for member in current[count:]):
        _switch_over(call, database)
    say(f"Scaling to {count}")
    database.members = count
    volumes.provide(call.client, database, [member.node_id for member in current])
    control.deploy(call, database)
    # A missing member cannot hold up scaling down to those that are left.
    if count <= len(current) or count == int(call.operand(1)):
        control.wait_until_ready(call, database)


@command(
    "postgres update [options] <name>",
    "Change the settings that you name. If members must restart, they do so one at a time, and the primary hands "
    "over to a replica. Your edits to the job are kept.",
    flags=(
        Flag("rebuild", "Build the image with the latest packages, for a minor upgrade."),
        *options.SETTINGS,
    ),
    operands=(1, 1),
    examples=("nomadpy postgres update -rebuild db", "nomadpy postgres update -memory 4096 db"),
)
def update(call: Call) -> int:
    """Update a database."""
    database = control.require(call)
    previous, has_new_backup = replace(database), "backup" in call.options.given
    options.apply(call.options, database)
    if has_new_backup:
        database.backup_revision = str(database.index)
        volumes.provide_for_backups(call.client, database)
    options.provide_image(call, database)
    control.deploy(call, database)
    try:
        control.wait_until_ready(call, database, backups=has_new_backup)
    except control.StalledError as error:
        undo = proposed(call.client.settings, "job rollback", [database.name])
        raise CliError(f"{error}\nTo undo a change to its job, run: {undo}") from error
    except control.BackupError as error:
        # WAL that cannot be archived would fill the disk.
        restored = replace(previous, index=database.index, state=database.state)
        control.deploy(call, restored)
        try:
            control.wait_until_ready(call, restored, backups=True)
        except CliError as second:
            raise CliError(f"{error}\nAfter restoring the previous settings: {second}") from error
        raise CliError(f"{error}\nThe previous settings were restored.") from error
    show(call, database)
    return 0


@command(
    "postgres backup [options] <name>",
    "Take a full backup now, in addition to the daily ones.",
    operands=(1, 1),
    examples=("nomadpy postgres backup db",),
)
def backup(call: Call) -> int:
    """Take a backup."""
    database = control.require(call)
    if not database.backup:
        enable = control.hint(call, "update", "-backup", "LOCATION", database.name)
        raise CliError(f"The database has no backup location. To set one, run: {enable}")
    control.perform(call, control.primary(call, database.name), "backup")
    say(f'Backed up database "{database.name}" to {database.backup}.')
    return 0
