"""The `postgres` commands that create, change, back up and delete a database."""

import msgspec

from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.postgres.status import show_status
from nomadpy.cli.commands.volume_recovery import confirm_loss
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, Options, many, number, text
from nomadpy.cli.core.output import say, warn
from nomadpy.postgres import (
    cluster_backups,
    control,
    job,
    lifecycle,
    operations,
    passphrases,
    volumes,
)
from nomadpy.postgres.changes import Changes, restore_time
from nomadpy.postgres.record import MAX_MEMBERS, Database
from nomadpy.postgres.sessions import member_runner

SETTINGS = (
    text(
        "backup",
        "Where backups and WAL go: cluster, which is the default after `backup enable`, "
        "s3://BUCKET/PREFIX, or volume:NAME for a host volume. S3 uses "
        "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL and AWS_CA_BUNDLE. "
        "It is encrypted with NOMADPY_BACKUP_PASSPHRASE, or with a passphrase that is saved next to your contexts.",
        "location",
    ),
    text("base-image", "Build on this Debian 13 image. Defaults to debian:trixie-slim.", "image"),
    number("cpu", "The CPU to reserve for each member. Defaults to 250.", "MHz"),
    text("image", "Use an image that was built earlier, instead of building one.", "image"),
    number("memory", "The memory of each member. Defaults to 1024.", "MiB"),
    many("package", "Add a Debian package to the image, such as an extension.", "name"),
    text("replication", "sync (the default), or async, which can lose commits.", "mode"),
    number("retention", "How far back you can restore. Defaults to 14.", "days"),
)
PLACEMENT = (
    number("members", "The number of members. Defaults to one per node, up to three."),
    text("node-pool", "The members' node pool. Defaults to the namespace's.", "pool"),
)


@command(
    "postgres create [options] <name>",
    "Start a PostgreSQL database that fails over between nodes, as a job with the same name. Its image is built "
    "with your local Docker. Run it again to finish an interrupted run, or to start a deleted database from its data.",
    flags=(*SETTINGS, *PLACEMENT),
    operands=(1, 1),
    examples=("nomadpy postgres create -backup s3://acme-backups/postgres db",),
)
def create(call: Call) -> int:
    """Create a database."""
    return _start(call, lifecycle.plan_create(call.client, call.operand(), _changes(call.options)))


@command(
    "postgres restore [options] <source> <name>",
    "Create a new database from the backups of another, which is not changed. The new one has the source's settings "
    "and new passwords. If the source is not in this namespace, pass its -backup location.",
    flags=(
        text("to", "Keep the commits up to this time. Defaults to all that are archived.", "time"),
        *SETTINGS,
        *PLACEMENT,
    ),
    operands=(2, 2),
    examples=("nomadpy postgres restore -to 2026-03-01T14:05:00Z db db2",),
)
def restore(call: Call) -> int:
    """Restore a backup."""
    source, name = call.operands
    target = restore_time(call.options.text("to")) if "to" in call.options.given else ""
    return _start(
        call, lifecycle.plan_restore(call.client, source, name, target, _changes(call.options))
    )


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
    client, database = call.client, control.require(call.client, call.operand(), deployed=False)
    if call.options.on("data"):
        volumes.require_delete_permission(client)
        confirm_loss(call, f'Permanently delete the data of database "{database.name}"?', [])
    lifecycle.delete(client, database, data=call.options.on("data"), force=call.options.on("force"))
    return 0


@command(
    "postgres switchover [options] <name>",
    "Make the synchronous replica the primary. Open connections are closed, and writes pause for a few seconds.",
    operands=(1, 1),
    examples=("nomadpy postgres switchover db",),
)
def switchover(call: Call) -> int:
    """Switch over."""
    operations.switch_over(
        call.client, control.require(call.client, call.operand()), member_runner(call.client)
    )
    return 0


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
    database = control.require(call.client, call.operand())
    operations.scale(call.client, database, int(call.operand(1)), member_runner(call.client))
    show_status(call, database)
    return 0


@command(
    "postgres update [options] <name>",
    "Change the settings that you name. If members must restart, the replicas go first, and the primary hands over once. "
    "Your edits to the job are kept. Without flags, it replaces an image from an earlier version of nomadpy.",
    flags=(
        Flag("rebuild", "Build the image with the latest packages, for a minor upgrade."),
        *SETTINGS,
    ),
    operands=(1, 1),
    examples=("nomadpy postgres update -rebuild db", "nomadpy postgres update -memory 4096 db"),
)
def update(call: Call) -> int:
    """Update a database."""
    database = control.require(call.client, call.operand())
    database = operations.update(call.client, database, _changes(call.options))
    show_status(call, database)
    _warn_of_risks(call, database)
    return 0


@command(
    "postgres backup [options] <name>",
    "Take a full backup now, in addition to the daily ones.",
    operands=(1, 1),
    examples=("nomadpy postgres backup db",),
)
def backup(call: Call) -> int:
    """Take a backup."""
    operations.back_up(
        call.client, control.require(call.client, call.operand()), member_runner(call.client)
    )
    return 0


@command(
    "postgres job [options] <name>",
    "Print a job file with a database's current settings, to edit and deploy with `job run`. It has no secrets, "
    "and does not include your earlier edits.",
    operands=(1, 1),
    examples=("nomadpy postgres job db",),
)
def job_(call: Call) -> int:
    """Print the job."""
    say(job.render(control.require(call.client, call.operand(), deployed=False)).rstrip())
    return 0


def _changes(options: Options) -> Changes:
    given = {name.replace("-", "_"): value for name, value in options.given.items()}
    return msgspec.convert(given, Changes)


def _start(call: Call, plan: lifecycle.StartPlan) -> int:
    lifecycle.start(call.client, plan, member_runner(call.client))
    say(f'Database "{plan.database.name}" is ready.\n')
    show_status(call, plan.database)
    hint = control.hint(call.client, "attach", plan.database.name, "JOB")
    say(f"\nTo give a job its DATABASE_URL, run: {hint}")
    _warn_of_risks(call, plan.database)
    return 0


def _warn_of_risks(call: Call, database: Database) -> None:
    """Name the settings with which a database can lose commits."""
    enable = format_command(call.client.settings, "backup enable", ["URL"], namespace="")
    if not database.backup:
        warn(
            f"Warning: The database has no backups, so a mistake or the loss of its hosts is final. Run: {enable}"
        )
    elif database.backup_volume:
        update = control.hint(call.client, "update", "-backup", "cluster", database.name)
        warn(
            f'Warning: The backups are in the volume "{database.backup_volume}". Unless that is network storage, they are '
            f"lost with the host. For off-site backups, run `{enable}`, and then: {update}"
        )
    elif passphrases.is_unencrypted(database):
        update = control.hint(call.client, "update", "-backup", "NEW_LOCATION", database.name)
        warn(
            f"Warning: The backups in {database.backup} are not encrypted. To encrypt new ones, run: {update}"
        )
    elif (
        "backup" in call.options.given and passphrases.is_given() and _has_own_passphrase(database)
    ):
        warn(
            "Keep a copy of NOMADPY_BACKUP_PASSPHRASE outside the cluster. The backups cannot be restored without it."
        )
    if database.replication == "async" and database.members > 1:
        warn("Warning: With asynchronous replication, a failover can lose acknowledged commits.")


def _has_own_passphrase(database: Database) -> bool:
    return bool(database.backup_passphrase) and not cluster_backups.is_relayed(database)
