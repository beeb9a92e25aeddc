"""Change a running database: switch over, scale, update, back up and add extensions. All raise CliError."""

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.postgres import control, members, passphrases, sessions, tls, volumes
from nomadpy.postgres.changes import (
    Changes,
    provide_image,
    renew_image,
    with_changes,
    with_cluster_backups,
)
from nomadpy.postgres.control import Runner
from nomadpy.postgres.record import Database
from nomadpy.runtime.printable import one_line

_CANDIDATE_S = 30
"""How long a switchover waits for Patroni to record a replica that has just become synchronous."""


def switch_over(client: Client, database: Database, run: Runner) -> None:
    """Make a replica the primary."""
    if database.members == 1:
        scale = control.hint(client, "scale", database.name, "3")
        raise CliError(f"A switchover needs a replica. To add two, run: {scale}")
    old = control.primary(client, database.name)
    if database.replication == "sync":
        control.wait_for_synchronous_replica(client, database.name, _CANDIDATE_S)
        # A failover may have moved the primary during the wait.
        old = control.primary(client, database.name)
    control.perform(run, old, "switchover")
    new = control.primary(client, database.name, other_than=old.alloc_id)
    client.report(one_line(f"The primary moved from {old.node} to {new.node}."))
    if database.replication == "sync":
        control.wait_for_synchronous_replica(client, database.name)


def plan_scale(current: int, target: int) -> list[int]:
    """Return the sizes to go through. Removing two members together could remove both copies of a commit."""
    return [*range(current - 1, target, -1), target]


def scale(client: Client, database: Database, target: int, run: Runner) -> None:
    """Set the number of members."""
    for count in plan_scale(database.members, target):
        _resize(client, database, count, target, run)


def _resize(client: Client, database: Database, count: int, target: int, run: Runner) -> None:
    """The scheduler removes the member with the highest index. Only a primary shows which volumes are expendable."""
    leader = control.primary(client, database.name)
    current = [m for m in members.read(client, database.name) if m.state != "disconnected"]
    if any(member.alloc_id == leader.alloc_id for member in current[count:]):
        switch_over(client, database, run)
    client.report(f"Scaling to {count}", "database", database.name)
    database.members = count
    volumes.provide(client, database, [member.node_id for member in current])
    control.deploy(client, database)
    # A missing member cannot hold up scaling down to those that are left.
    if count <= len(current) or count == target:
        control.wait_until_ready(client, database)


def update(client: Client, previous: Database, changes: Changes) -> Database:
    """Deploy new settings, and restore the previous ones if backups then fail."""
    database = with_changes(with_cluster_backups(client, previous, changes), changes)
    has_new_backup = changes.backup is not None
    if database.backup != previous.backup:
        passphrases.provide(client, database)
    if has_new_backup:
        database.backup_revision = str(database.index)
        volumes.provide_for_backups(client, database)
    provide_image(client, database, changes)
    if database.image == previous.image and not changes.image:
        _renew_if_outdated(client, database, changes)
    if database.image != previous.image:
        tls.provide(database)
    control.deploy(client, database)
    try:
        control.wait_until_ready(client, database, backups=has_new_backup)
    except control.StalledError as error:
        undo = format_command(client.settings, "job rollback", [database.name])
        raise CliError(f"{error}\nTo undo a change to its job, run: {undo}") from error
    except control.BackupError as error:
        # WAL that cannot be archived would fill the disk.
        restored = replace(previous, index=database.index, state=database.state)
        control.deploy(client, restored)
        try:
            control.wait_until_ready(client, restored, backups=True)
        except CliError as second:
            raise CliError(f"{error}\nAfter restoring the previous settings: {second}") from error
        raise CliError(f"{error}\nThe previous settings were restored.") from error
    return database


def _renew_if_outdated(client: Client, database: Database, changes: Changes) -> None:
    """A change that needs neither a restart nor Docker must not start to."""
    is_bare = changes == Changes()
    may_restart = is_bare or changes.cpu or changes.memory
    if may_restart and any(member.is_outdated for member in members.read(client, database.name)):
        try:
            renew_image(client, database, changes)
        except CliError as error:
            client.warn(
                f"Warning: the members keep their image, which lacks newer features. {error}"
            )


def back_up(client: Client, database: Database, run: Runner) -> None:
    """Take a full backup."""
    control.require_backups(client, database)
    control.perform(run, control.primary(client, database.name), "backup")
    client.report(f'Backed up database "{database.name}" to {database.backup}.')


def create_extension(client: Client, database: Database, account: str, name: str) -> None:
    """Install an extension in a SQL database, as the superuser."""
    leader = control.capable_primary(client, database.name)
    name = "vector" if name == "pgvector" else name
    try:
        version = sessions.call(client, leader, "create-extension", database=account, name=name)
    except sessions.CommandError as error:
        raise CliError(f"Cannot create the extension: {error}") from error
    client.report(one_line(f'The SQL database "{account}" has the extension {name} {version}.'))
