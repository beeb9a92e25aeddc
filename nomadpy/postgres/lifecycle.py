"""Create, restore and delete databases. Each operation records its intent first, so that running it again finishes it."""

import re
from datetime import datetime
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.kv import transact
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.routes.volumes import remove_volume
from nomadpy.api_client.volumes import default_pool
from nomadpy.postgres import (
    access,
    cluster_backups,
    control,
    in_place,
    job,
    key_rotation,
    members,
    passphrases,
    record,
    tls,
    volumes,
)
from nomadpy.postgres.changes import (
    Changes,
    provide_image,
    renew_for_restore,
    with_changes,
    with_cluster_backups,
)
from nomadpy.postgres.control import Runner
from nomadpy.postgres.image.member.archive import stamp
from nomadpy.postgres.record import APP, Account, Database, Login

_INHERITED = """replication image built_image base_image packages cpu memory_mb node_pool members backup
    backup_passphrase retention_days s3_endpoint s3_region s3_key s3_secret s3_ca""".split()


class StartPlan(NamedTuple):
    """database: with the changes applied. source: a running database whose latest commits it restores."""

    database: Database
    changes: Changes
    is_deployed: bool
    source: Database | None = None
    has_new_location: bool = False
    """Whether the backups go to a location that has none of this database or its source."""


def plan_start(stored: Database, changes: Changes, *, is_deployed: bool) -> StartPlan:
    """Decide how to create or restart a database, without contacting the cluster. Raises CliError."""
    if stored.state == "deleting":
        raise CliError(
            f'Database "{stored.name}" is partly deleted. Repeat that command to finish.'
        )
    database = with_changes(stored, changes)
    if (is_deployed or database.state == "ready") and database != stored:
        raise CliError(
            f'Database "{stored.name}" already exists with other settings. Omit the flags, and then '
            "use `nomadpy postgres update` or `nomadpy postgres scale`."
        )
    is_new = database.backup != stored.backup and not database.restore_source
    return StartPlan(database, changes, is_deployed, has_new_location=is_new)


def plan_create(client: Client, name: str, changes: Changes) -> StartPlan:
    """Plan a new database, or the restart of an existing one. Raises CliError."""
    stored = control.load(client, name) or _new(client, name)
    is_deployed = job.deployed(client, stored) is not None
    if not (is_deployed or cluster_backups.is_relayed(stored)):
        stored = with_cluster_backups(client, stored, changes, by_default=True)
    is_relayed = cluster_backups.is_relayed(stored) or key_rotation.only_restores(stored)
    if changes.backup == cluster_backups.LOCATION and not is_relayed:
        update = control.hint(client, "update", "-backup", changes.backup, name)
        raise CliError(f'Database "{name}" already exists with other settings. Run: {update}')
    return plan_start(stored, changes, is_deployed=is_deployed)


def plan_restore(
    client: Client, source_name: str, name: str, target: str, changes: Changes
) -> StartPlan:
    """Plan a new database from another's backups. target: from `restore_time`, or "". Raises CliError."""
    if not re.fullmatch(r"[a-z][a-z0-9-]{0,48}", source_name):
        raise UsageError(f"The source must be a database's name or ID, not {source_name!r}")
    is_local = source_name != name and len(source_name) <= 40
    source = control.load(client, source_name) if is_local else None
    if source and (changes.backup or "").rstrip("/") not in (
        "",
        source.backup,
        cluster_backups.LOCATION,
    ):
        source = None
    target_ns = int(datetime.fromisoformat(target).timestamp() * 1e9) if target else 0
    wanted = in_place.source_at(source, target_ns) if source else source_name, target
    if (database := control.load(client, name)) is not None:
        if (database.restore_source, database.restore_time) != wanted:
            raise CliError(
                f'Database "{name}" already exists, and a restore never overwrites one. Choose another name.'
            )
        if database.state == "ready":
            client.warn(f'Database "{name}" was restored earlier, and keeps its current data.')
        return plan_create(client, name, changes)
    if not (changes.backup or (source and source.backup)):
        raise CliError(
            f'No backups of "{source_name}" are known here. Pass -backup LOCATION, or -backup cluster.'
        )
    if source is not None:
        in_place.check_restorable(client, source, target_ns)
    database = _new(client, name)
    database.restore_source, database.restore_time = wanted
    if source is not None:
        database = replace(database, **{field: getattr(source, field) for field in _INHERITED})
        for account in sorted(source.accounts_by_name.keys() - {APP}):
            database.set_account(account, Account(Login(account)))
    database = with_cluster_backups(client, database, changes)
    key_rotation.use_current_keys(client, database)
    plan = plan_start(database, changes, is_deployed=False)._replace(source=source)
    if source is None:
        passphrases.use_saved(plan.database)
    return plan


def archive_latest(client: Client, source: Database, run: Runner) -> None:
    """Have the primary archive its latest commits, or warn that it cannot."""
    try:
        if (leader := members.primary_of(members.read(client, source.name))) is None:
            raise CliError(f'Database "{source.name}" has no primary.')
        control.perform(run, leader, "flush")
    except CliError as error:
        client.warn(f"{error} Only the commits that it archived earlier can be restored.")


def _new(client: Client, name: str) -> Database:
    database = record.new(name, client.settings.namespace or "default")
    job.deployed(client, database)
    for service in (name, *(name + suffix for suffix in record.SERVICE_SUFFIXES)):
        if find(client, f"/v1/service/{service}"):
            raise CliError(f'The service "{service}" already exists. Choose another name.')
    database.node_pool = default_pool(client, database.namespace)
    return database


def start(client: Client, plan: StartPlan, run: Runner) -> None:
    """Apply a plan, and wait until the database is replicated and backed up. Raises CliError."""
    database, name = plan.database, plan.database.name
    is_restoring = database.restore_source and database.state == "creating"
    if plan.source is not None:
        archive_latest(client, plan.source, run)
    if plan.is_deployed:
        client.report(f'Database "{name}" already exists, and keeps its image.')
    else:
        if database.state == "creating":
            # A restored database shares its source's location, and therefore its passphrase.
            if plan.has_new_location or (database.restore_source and database.backup_passphrase):
                passphrases.provide(client, database)
            record.save(client, database)
            volumes.provide(client, database)
        else:
            client.report(f'Starting database "{name}" from the data that was kept.')
        if is_restoring:
            renew_for_restore(client, database, plan.changes)
        provide_image(client, database, plan.changes)
        tls.provide(database)
    control.deploy(client, database, start=True)
    try:
        if database.restore_source:
            running = in_place.wait_for_restore(client, database)
        else:
            running = control.wait_until_ready(client, database, backups=True)
    except control.SeedError as error:
        if database.history:  # Its record has the only copy of the passwords and backup settings.
            raise
        client.warn(f'Cannot create database "{name}": {error}')
        _undo(client, database)
        raise CliError(f'Database "{name}" was not created.') from error
    except control.BackupError as error:
        fix = control.hint(client, "update", "-backup", "LOCATION", name)
        raise CliError(f"{error}\nTo change the location or the key, run: {fix}") from error
    if is_restoring and (reached_s := control.restored_to_s(client, running)):
        client.report(f"Restored the commits up to {stamp(reached_s)}.")


def _undo(client: Client, database: Database) -> None:
    """Remove a database that never had any data."""
    _remove_job(client, database)
    if _delete_volumes(client, database):
        client.warn(f'Its empty volumes, "{database.id}", remain until an operator deletes them.')
    record.put_variable(client, record.route(database.name), {}, database.index)


def delete(client: Client, database: Database, *, data: bool, force: bool) -> None:
    """Remove the job, and optionally the data. force: also deregister unreachable volumes. Raises CliError."""
    name = database.name
    if database.state == "creating" and members.primary_of(members.read(client, name)):
        database.state = "ready"
    record.save(client, database)
    _remove_job(client, database)
    if not data:
        start = control.hint(client, "create", name)
        client.report(
            f'Deleted the job "{name}", and kept its data. To start it again, run: {start}'
        )
        return
    count, state = len(volumes.named(client, database.id)), database.state
    database.state = "deleting"
    record.save(client, database)
    if errors := _delete_volumes(client, database, force=force):
        if len(errors) == count:
            record.save(client, replace(database, state=state))
        raise CliError(
            f"{errors[0]}\nThe database is stopped, but {len(errors)} of its volumes remain. "
            "Fix the cause, and run the command again."
        )
    prefix = f"service/{database.id}/"
    try:
        transact(client, [{"Verb": "delete-tree", "Key": prefix}], doing="deleting keys")
    except CliError as error:
        client.warn(f"Patroni's unused KV keys remain under {prefix}: {error}")
    for job_id in database.attached_jobs:
        try:
            access.remove_urls(client, database, job_id)
        except CliError as error:
            client.warn(f'Job "{job_id}" may still have the database\'s URL: {error}')
    record.put_variable(client, record.route(name), {}, database.index)
    client.report(f'Deleted database "{name}" and its data.')
    if database.backup:
        client.report(f"Its backups remain in {database.backup}, with the ID {database.id}.")


def _remove_job(client: Client, database: Database) -> None:
    if job.deployed(client, database) is None:
        return
    path = f"/v1/job/{database.name}"
    client.delete(path, doing="stopping the job")
    for _ in poll(120):
        allocs = members.allocations(client, database.name)
        if all(alloc.client_status == "unknown" for alloc in allocs):
            client.delete(path, {"purge": True}, doing="removing the job")
            return
    raise CliError(f'The members of "{database.name}" are still stopping. Run the command again.')


def _delete_volumes(client: Client, database: Database, *, force: bool = False) -> list[ApiError]:
    errors: list[ApiError] = []
    for _ in poll(60):
        errors.clear()
        for volume in volumes.named(client, database.id):
            try:
                remove_volume(client, volume, force=force)
            except ApiError as error:
                errors.append(error)
        # A node reports that an allocation has stopped before it releases the volume.
        if not any(error.has_code("volume-in-use") for error in errors):
            break
    return errors
