"""Restore a database under its own name and passwords, so that its applications need no change.

It gets a new ID, and so new volumes, KV keys and backups. The former ones are never written to again.
"""

from datetime import UTC, datetime

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.routes.jobs import deregister
from nomadpy.api_client.routes.volumes import remove_volume
from nomadpy.postgres import control, job, key_rotation, members, record, tls, volumes
from nomadpy.postgres.changes import Changes, renew_for_restore
from nomadpy.postgres.image.member.archive import stamp
from nomadpy.postgres.record import Database
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND

_MAX_HISTORY = 50
_STOP_S = 120


def source_at(database: Database, time_ns: int) -> str:
    """Return the ID that the database had at a time. 0 means now."""
    ended = database.former_ids.items()
    return next((former for former, end_ns in ended if 0 < time_ns < end_ns), database.id)


def check_restorable(client: Client, database: Database, time_ns: int) -> None:
    """Raise CliError if the primary reports that its backups begin after a time. 0 means now.

    It does not know the backups of former IDs or of earlier keys, so only a restore can check those.
    """
    if not time_ns or source_at(database, time_ns) != database.id:
        return
    primary = members.primary_of(members.read(client, database.name))
    if primary is None or not primary.periods:
        return
    earliest_s = primary.periods[0].start_s
    if time_ns < earliest_s * SECOND and not key_rotation.has_earlier_backups(client, database):
        raise CliError(
            f'Cannot restore database "{database.name}": {key_rotation.TOO_EARLY} {stamp(earliest_s)}.'
        )


def begin(client: Client, database: Database, until_ns: int, *, read_only: bool = False) -> None:
    """Record the restore of a database that is not running. read_only: it takes no backups afterward. Raises CliError."""
    if not (database.backup or database.restore_backup):
        raise CliError(f'Database "{database.name}" has no backups.')
    key_rotation.use_current_keys(client, database)
    until = datetime.fromtimestamp(until_ns / SECOND, UTC)
    database.restore_source = source_at(database, until_ns)
    database.restore_time = f"{until:%Y-%m-%d %H:%M:%S.%f}+00" if until_ns else ""
    history = [*database.history.split(), f"{database.id}@{SystemClock.now_ns()}"]
    database.history = " ".join(history[-_MAX_HISTORY:])
    database.id = record.new(database.name, database.namespace).id
    database.state, database.retired_nodes = "creating", ""
    if read_only and database.backup and not database.backup_volume:
        database.restore_backup, database.backup = database.backup, ""
    record.save(client, database)


def prepare(client: Client, database: Database) -> None:
    """Leave a stopped database ready to restore its data when it next starts. Raises CliError."""
    _provide(client, database)
    record.save(client, database)
    if job.deployed(client, database):
        job.submit(client, database)


def finish(client: Client, database: Database) -> int:
    """Start the database, and return the time of its last restored commit, or 0 if unknown. Raises CliError."""
    client.report(f'Restoring database "{database.name}"', "database", database.name)
    if database.state == "creating":
        _provide(client, database)
    _start(client, database)
    try:
        running = wait_for_restore(client, database)
    except control.SeedError as error:
        stop(client, database)
        if not (database.restore_time and "no commit after that time" in str(error)):
            raise
        # Only a current image names the end, after it has checked for gaps.
        if "and ends at" not in str(error):
            raise control.SeedError(
                "the WAL archive ends before that time, and may have a gap, which this database's image cannot detect. "
                "Choose an earlier time, or run the command where Docker can build a current image"
            ) from error
        client.warn(
            f'The archive of database "{database.name}" ends before that time, so all of it is restored.'
        )
        database.restore_time = ""
        return finish(client, database)
    return control.restored_to_s(client, running) * SECOND


def wait_for_restore(client: Client, database: Database) -> list[members.Member]:
    """Wait until a database whose job was started is restored and backed up. Raises CliError."""

    def restart() -> None:
        stop(client, database)
        _start(client, database)

    return key_rotation.wait_for_restore(client, database, restart)


def _provide(client: Client, database: Database) -> None:
    volumes.provide(client, database)
    image = database.image
    renew_for_restore(client, database, Changes())
    if database.image != image:
        tls.provide(database)  # As in `postgres update`, which will find nothing left to renew.


def _start(client: Client, database: Database) -> None:
    record.save(client, database)
    # The servers warn that the former volume is detached, which is the intent.
    job.submit(client, database, start=True)


def stop(client: Client, database: Database) -> None:
    """Stop the job, and wait for its members. Raises CliError."""
    if job.deployed(client, database):
        deregister(client, database.name)
    for _ in poll(_STOP_S):
        if not members.allocations(client, database.name):
            return
    raise CliError(
        f'The members of "{database.name}" have not all stopped. Check their nodes, and run the command again.'
    )


def revert(client: Client, database: Database, retired_nodes: str) -> None:
    """Return to the former volumes after a restore that produced no data. Raises CliError."""
    client.report(
        f'Returning database "{database.name}" to its former data', "database", database.name
    )
    stop(client, database)
    abandoned = database.id
    *earlier, last = database.history.split()
    # The job still has the abandoned ID. With an end time of 0, it is never a source.
    database.id, database.history = last.partition("@")[0], " ".join([*earlier, f"{abandoned}@0"])
    database.state, database.retired_nodes = "ready", retired_nodes
    key_rotation.use_current_keys(client, database)
    _start(client, database)
    control.wait_until_ready(client, database)
    for volume in volumes.named(client, abandoned):
        remove_volume(client, volume)
