"""Point databases at the cluster's backup storage. To a member, the agent's relay is an ordinary S3 endpoint."""

import contextlib

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.views import view
from nomadpy.models.cluster.backups import RELAY_ENDPOINT, BackupOverview, DatabaseRepository
from nomadpy.postgres import members, record
from nomadpy.postgres.record import Database

LOCATION = "cluster"
"""The value of -backup that selects the cluster's storage."""


def is_relayed(database: Database) -> bool:
    """Whether its backups go to the cluster's storage."""
    return database.backup.startswith("s3:") and database.s3_endpoint == RELAY_ENDPOINT


def repository_of(client: Client, database: Database) -> DatabaseRepository | None:
    """Return its namespace's repository in the cluster's storage, or None if there is no such storage."""
    document = find(client, "/v1/backup/database", name=database.name)
    return None if document is None else view(DatabaseRepository, document)


def relayed(client: Client, database: Database, *, required: bool) -> Database | None:
    """Return a copy that uses the cluster's storage. Unless it is `required`, return None if the policy does not cover it."""
    repository = repository_of(client, database)
    if repository is None and required:
        raise CliError(
            "The cluster has no backup storage. An operator can run: nomadpy backup enable URL"
        )
    if repository is None or not (repository.enabled or required):
        return None
    return replace(
        database,
        backup=repository.url,
        backup_passphrase=repository.passphrase,
        retention_days=max(
            repository.retention_days, database.retention_days if is_relayed(database) else 0
        ),
        s3_endpoint=RELAY_ENDPOINT,
        s3_ca=repository.ca_pem,
        s3_region="relay",
        s3_key="unused",
        s3_secret="unused",  # noqa: S106 - the relay ignores signatures
    )


def apply_policy(client: Client, overview: BackupOverview) -> bool:
    """Start or stop the backups of each database without a location of its own. Return whether that worked for all."""
    succeeded = True
    for item in overview.items:
        if item.kind == "database" and item.coverage != "own":
            settings = client.settings._replace(namespace=item.namespace)
            try:
                with contextlib.closing(Client(settings, listener=client.listener)) as scoped:
                    _apply(scoped, item.name)
            except CliError as error:
                client.warn(f"Failed to change the backups of {item.title}: {error}")
                succeeded = False
    return succeeded


def _apply(client: Client, name: str) -> None:
    """Members reread their variable, so none is restarted."""
    previous = record.load(client, name)
    if previous is None or (previous.backup and not is_relayed(previous)):
        return
    database = relayed(client, previous, required=False) or replace(
        previous, backup="", backup_passphrase=""
    )
    if database == previous or not (database.backup or previous.backup):
        return
    database.backup_revision = str(database.index)
    record.save(client, database)
    if not database.backup or previous.backup:
        return
    client.report(f"Taking the first backup of database {database.namespace}/{name}")
    for _ in poll():
        if (primary := members.primary_of(members.read(client, name))) is None:
            return
        if primary.backup_revision == database.backup_revision:
            if error := primary.problems.get("backups"):
                # WAL that cannot be archived would fill the disk.
                record.save(client, replace(previous, index=database.index))
                raise CliError(
                    f"{error}\nIt still has no backups. Check that its nodes run the current nomadpy."
                )
            return
