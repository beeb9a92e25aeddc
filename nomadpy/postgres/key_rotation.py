"""Move a database to the cluster's current backup keys, and restore one from the repositories of earlier keys.

A member knows one repository. While it restores from an earlier one, the database has that as its `restore_backup` and
takes no backups, so that nothing new is encrypted with replaced keys. This works with the images of earlier releases.
Functions raise CliError.
"""

import re
from collections.abc import Callable

from nomadpy.api_client.client import Client
from nomadpy.models.cluster.backups import RELAY_ENDPOINT, DatabaseRepository
from nomadpy.postgres import cluster_backups, control, record
from nomadpy.postgres.members import Member
from nomadpy.postgres.record import Database

TOO_EARLY = "the earliest time that can be restored is"
_NO_BACKUP = re.compile(rf"has no database named|has no backup with the WAL|{TOO_EARLY}")
"""The member's errors for a repository that has no backup from before the requested time."""


def only_restores(database: Database) -> bool:
    """Whether it reads from the cluster's storage, but takes no backups."""
    is_relayed = database.s3_endpoint == RELAY_ENDPOINT
    return is_relayed and bool(database.restore_backup) and not database.backup


def use_current_keys(client: Client, database: Database) -> bool:
    """Point a database at the current repository if it has an earlier one, and return whether it did. Saves nothing."""
    repository = _repository(client, database)
    if repository is None or _location(database) not in (row.url for row in repository.earlier):
        return False
    database.backup_passphrase = repository.passphrase
    if repository.is_rehearsal and not database.backup:
        database.restore_backup = repository.url
    else:
        database.backup = repository.url
        database.restore_backup = ""
    database.backup_revision = str(database.index)
    return True


def has_earlier_backups(client: Client, database: Database) -> bool:
    """Whether a restore would also search the repositories from before a key rotation."""
    repository = _repository(client, database)
    return repository is not None and bool(repository.earlier)


def wait_for_restore(
    client: Client, database: Database, restart: Callable[[], None]
) -> list[Member]:
    """Wait until the database is restored and backed up, from the newest repository that has a suitable backup.

    restart: stops the job, saves the database, and starts the job again.
    """
    failure: control.SeedError | None = None
    while True:
        try:
            running = control.wait_until_ready(client, database, backups=True)
            break
        except control.SeedError as error:
            if not _NO_BACKUP.search(str(error)):
                raise
            # A repository from before the database existed says nothing useful.
            failure = error if failure is None or TOO_EARLY in str(error) else failure
        if not _use_earlier_keys(client, database):
            if use_current_keys(client, database):
                record.save(client, database)
            raise failure
        restart()
    if use_current_keys(client, database):
        record.save(client, database)
        running = control.wait_until_ready(client, database, backups=True)
    return running


def _use_earlier_keys(client: Client, database: Database) -> bool:
    """Step back by one rotation, and return whether there was one."""
    if (repository := _repository(client, database)) is None:
        return False
    urls = [repository.url, *(row.url for row in repository.earlier)]
    if (location := _location(database)) not in urls[:-1]:
        return False
    former = repository.earlier[urls.index(location)]
    message = f'{location} has no suitable backup of database "{database.name}", so this tries those from before the key rotation.'
    if database.restore_time:
        client.report(message)
    else:
        client.warn(f"Warning: {message} They lack any commits after it.")
    database.backup = ""
    database.restore_backup = former.url
    database.backup_passphrase = former.password
    return True


def _location(database: Database) -> str:
    return database.backup or database.restore_backup


def _repository(client: Client, database: Database) -> DatabaseRepository | None:
    if cluster_backups.is_relayed(database) or only_restores(database):
        return cluster_backups.repository_of(client, database)
    return None
