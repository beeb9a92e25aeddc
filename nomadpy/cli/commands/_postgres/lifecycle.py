"""Create, restore and delete databases. Each command records its intent first, so that running it again finishes it."""

from __future__ import annotations

import re

from msgspec.structs import replace

from nomadpy._postgres import job, members, record, volumes
from nomadpy._postgres.record import Database, find, remove_urls
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.kv import transact
from nomadpy.cli.commands._postgres import control, options
from nomadpy.cli.commands._postgres.status import show
from nomadpy.cli.commands.volume_recovery import _confirm
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, UsageError, text
from nomadpy.cli.core.output import say, warn
from nomadpy.stacks.apply import _pool_of

_INHERITED = """replication image base_image cpu memory_mb node_pool members backup backup_passphrase
    retention_days s3_endpoint s3_region s3_key s3_secret s3_ca""".split()


@command(
    "postgres create [options] <name>",
    "Start a PostgreSQL database that fails over between nodes, as a job with the same name. Its image is built "
    "with your local Docker. Run it again to finish an interrupted run, or to start a deleted database from its data.",
    flags=(*options.SETTINGS, *options.PLACEMENT),
    operands=(1, 1),
    examples=("nomadpy postgres create -backup s3://acme-backups/postgres db",),
)
def create(call: Call) -> int:
    """Create a database."""
    return _start(call, control.load(call, call.operand()) or _new(call, call.operand()))


@command(
    "postgres restore [options] <source> <name>",
    "Create a new database from the backups of another, which is not changed. The new one has the source's settings "
    "and new passwords. If the source is not in this namespace, pass its -backup location.",
    flags=(
        text("to", "Keep the commits up to this time. Defaults to all that are archived.", "time"),
        *options.SETTINGS,
        *options.PLACEMENT,
    ),
    operands=(2, 2),
    examples=("nomadpy postgres restore -to 2026-03-01T14:05:00Z db db2",),
)
def restore(call: Call) -> int:
    """Restore a backup."""
    source_name, name = call.operands
    if not re.fullmatch(r"[a-z][a-z0-9-]{0,48}", source_name):
        raise UsageError(f"The source must be a database's name or ID, not {source_name!r}")
    target = options.restore_time(call.options.text("to")) if "to" in call.options.given else ""
    is_local = source_name != name and len(source_name) <= 40
    source = control.load(call, source_name) if is_local else None
    if source and call.options.text("backup").rstrip("/") not in ("", source.backup):
        source = None
    wanted = source.id if source else source_name, target
    if (database := control.load(call, name)) is not None:
        if (database.restore_source, database.restore_time) != wanted:
            raise CliError(
                f'Database "{name}" already exists, and a restore never overwrites one. Choose another name.'
            )
        if database.state == "ready":
            warn(f'Database "{name}" was restored earlier, and keeps its current data.')
        return _start(call, database)
    if not (call.options.text("backup") or (source and source.backup)):
        raise CliError(f'No backups of "{source_name}" are known here. Pass -backup LOCATION.')
    database = _new(call, name)
    database.restore_source, database.restore_time = wanted
    if source is not None:
        database = replace(database, **{field: getattr(source, field) for field in _INHERITED})
        _archive_latest(call, source)
    return _start(call, database)


def _archive_latest(call: Call, source: Database) -> None:
    try:
        if (leader := members.primary_of(members.read(call.client, source.name))) is None:
            raise CliError(f'Database "{source.name}" has no primary.')
        control.perform(call, leader, "flush")
    except CliError as error:
        warn(f"{error} Only the commits that it archived earlier can be restored.")


def _new(call: Call, name: str) -> Database:
    database = record.new(name, call.client.settings.namespace or "default")
    job.deployed(call.client, database)
    for service in (name, *(name + suffix for suffix in record.SERVICE_SUFFIXES)):
        if find(call.client, f"/v1/service/{service}"):
            raise CliError(f'The service "{service}" already exists. Choose another name.')
    database.node_pool = _pool_of(call.client, database.namespace)
    return database


def _start(call: Call, database: Database) -> int:
    client, name, stored = call.client, database.name, replace(database)
    if database.state == "deleting":
        raise CliError(f'Database "{name}" is partly deleted. Repeat that command to finish.')
    options.apply(call.options, database)
    is_deployed = job.deployed(client, database) is not None
    if (is_deployed or database.state == "ready") and database != stored:
        raise CliError(
            f'Database "{name}" already exists with other settings. Omit the flags, and then '
            "use `nomadpy postgres update` or `nomadpy postgres scale`."
        )
    if is_deployed:
        say(f'Database "{name}" already exists, and keeps its image.')
    else:
        if database.state == "creating":
            record.save(client, database)
            volumes.provide(client, database)
        else:
            say(f'Starting database "{name}" from the data that was kept.')
        options.provide_image(call, database)
    control.deploy(call, database, start=True)
    try:
        control.wait_until_ready(call, database, backups=True)
    except control.SeedError as error:
        warn(f'Cannot create database "{name}": {error}')
        _undo(call, database)
        return 1
    except control.BackupError as error:
        fix = control.hint(call, "update", "-backup", "LOCATION", name)
        raise CliError(f"{error}\nTo change the location or the key, run: {fix}") from error
    say(f'Database "{name}" is ready.\n')
    show(call, database)
    say(f"\nTo give a job its DATABASE_URL, run: {control.hint(call, 'attach', name, 'JOB')}")
    return 0


def _undo(call: Call, database: Database) -> None:
    """Remove a database that never had any data."""
    _remove_job(call, database)
    if _delete_volumes(call, database):
        warn(f'Its empty volumes, "{database.id}", remain until an operator deletes them.')
    record.put_variable(call.client, record.route(database.name), {}, database.index)
    warn(f'Database "{database.name}" was not created.')


@command(
    "postgres delete [options] <name>",
    "Stop a database and remove its job. Its data and passwords are kept, and `postgres create` starts it again. "
    "Backups are never deleted.",
    flags=(
        Flag("data", "Also delete its volumes, passwords and URLs. Requires host-volume-delete."),
        Flag("force", "With -data, also deregister the volumes of unreachable nodes."),
        Flag("yes", "Do not ask for confirmation."),
    ),
    operands=(1, 1),
    examples=("nomadpy postgres delete db",),
)
def delete(call: Call) -> int:
    """Delete a database."""
    client, database = call.client, control.require(call, deployed=False)
    name = database.name
    if call.options.on("data"):
        volumes.require_delete_permission(client)
        _confirm(call, f'Permanently delete the data of database "{name}"?', [])
    if database.state == "creating" and members.primary_of(members.read(client, name)):
        database.state = "ready"
    record.save(client, database)
    _remove_job(call, database)
    if not call.options.on("data"):
        start = control.hint(call, "create", name)
        say(f'Deleted the job "{name}", and kept its data. To start it again, run: {start}')
        return 0
    count, state, database.state = (
        len(volumes.named(client, database.id)),
        database.state,
        "deleting",
    )
    record.save(client, database)
    if errors := _delete_volumes(call, database):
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
        warn(f"Patroni's unused KV keys remain under {prefix}: {error}")
    for attached in database.allow_from.split():
        namespace, _, job_id = attached.partition("/")
        if namespace == database.namespace:
            try:
                remove_urls(client, database, job_id)
            except CliError as error:
                warn(f'Job "{job_id}" may still have the database\'s URL: {error}')
    record.put_variable(client, record.route(name), {}, database.index)
    say(f'Deleted database "{name}" and its data.')
    if database.backup:
        say(f"Its backups remain in {database.backup}, with the ID {database.id}.")
    return 0


def _remove_job(call: Call, database: Database) -> None:
    if job.deployed(call.client, database) is None:
        return
    path = f"/v1/job/{database.name}"
    call.client.delete(path, doing="stopping the job")
    for _ in control.poll(120):
        allocs = members.allocations(call.client, database.name)
        if all(alloc["ClientStatus"] == "unknown" for alloc in allocs):
            call.client.delete(path, {"purge": True}, doing="removing the job")
            return
    raise CliError(f'The members of "{database.name}" are still stopping. Run the command again.')


def _delete_volumes(call: Call, database: Database) -> list[ApiError]:
    errors: list[ApiError] = []
    query = {"force": call.options.on("force") or None}
    for _ in control.poll(60):
        errors.clear()
        for volume in volumes.named(call.client, database.id):
            try:
                path = f"/v1/volume/host/{volume['ID']}/delete"
                call.client.delete(path, query, doing="deleting volume")
            except ApiError as error:
                errors.append(error)
        # A node reports that an allocation has stopped before it releases the volume.
        if not any("in use" in str(error) for error in errors):
            break
    return errors
