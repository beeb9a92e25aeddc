"""Change a running database: switch over, scale, update, back up and attach jobs. All raise CliError."""

from __future__ import annotations

import re

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.settings import proposed
from nomadpy.api_client.views import view
from nomadpy.models.access.variable import Variable
from nomadpy.postgres import control, members, volumes
from nomadpy.postgres.changes import Changes, provide_image, with_changes, with_cluster_backups
from nomadpy.postgres.control import Runner
from nomadpy.postgres.record import Database, find, put_variable, remove_urls
from nomadpy.runtime.printable import one_line


def switch_over(client: Client, database: Database, run: Runner) -> None:
    """Make a replica the primary."""
    if database.members == 1:
        scale = control.hint(client, "scale", database.name, "3")
        raise CliError(f"A switchover needs a replica. To add two, run: {scale}")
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
    if has_new_backup:
        database.backup_revision = str(database.index)
        volumes.provide_for_backups(client, database)
    provide_image(client, database, changes)
    control.deploy(client, database)
    try:
        control.wait_until_ready(client, database, backups=has_new_backup)
    except control.StalledError as error:
        undo = proposed(client.settings, "job rollback", [database.name])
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


def back_up(client: Client, database: Database, run: Runner) -> None:
    """Take a full backup."""
    if not database.backup:
        enable = control.hint(client, "update", "-backup", "LOCATION", database.name)
        raise CliError(f"The database has no backup location. To set one, run: {enable}")
    control.perform(run, control.primary(client, database.name), "backup")
    client.report(f'Backed up database "{database.name}" to {database.backup}.')


def attach(
    client: Client, name: str, jobs: list[str], item: str, is_replica: bool, overwrite: bool
) -> None:
    """Let jobs connect, and store the URL in their variables."""
    paths, database = _variables(jobs), control.require(client, name)
    item = item or ("DATABASE_REPLICA_URL" if is_replica else "DATABASE_URL")
    url = database.url(replica=is_replica)
    stored = {job: view(Variable, find(client, path) or {}) for job, path in paths.items()}
    for job, variable in stored.items():
        if (variable.items or {}).get(item, url) != url and not overwrite:
            raise CliError(f'Job "{job}" has another {item}. Add -replace, or choose an -item.')
    allowed = {*database.allow_from.split(), *(f"{database.namespace}/{job}" for job in paths)}
    database.allow_from = " ".join(sorted(allowed))
    control.deploy(client, database)
    for job, variable in stored.items():
        items = (variable.items or {}) | {item: url}
        put_variable(client, paths[job], items, variable.modify_index)
        client.report(f'Job "{job}" can connect, and has {item} in the variable nomad/jobs/{job}.')


def detach(client: Client, name: str, jobs: list[str]) -> None:
    """Block jobs, and remove the URLs from their variables."""
    paths, database = _variables(jobs), control.require(client, name)
    allowed = set(database.allow_from.split())
    database.allow_from = " ".join(sorted(allowed - {f"{database.namespace}/{j}" for j in paths}))
    control.deploy(client, database)
    for job in paths:
        remove_urls(client, database, job)
        was_attached = f"{database.namespace}/{job}" in allowed
        client.report(
            f'Detached job "{job}".' if was_attached else f'Job "{job}" was not attached.'
        )


def _variables(jobs: list[str]) -> dict[str, str]:
    for job in jobs:
        if not re.fullmatch(r"[\w-]{1,117}", job, re.ASCII):
            raise UsageError(f"Job {job!r} cannot have a variable. Use letters, digits, - and _")
    return {job: f"/v1/var/nomad/jobs/{job}" for job in jobs}
