"""The `postgres` commands."""

from __future__ import annotations

import functools
import json

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.cli.commands.alloc.exec import _TERMINAL_FLAGS, _connect
from nomadpy.cli.commands.volume_recovery import confirm_loss
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, Options, UsageError, number, text
from nomadpy.cli.core.id_lookup import say_none
from nomadpy.cli.core.output import age, pairs, say, section, short, table
from nomadpy.postgres import control, job, lifecycle, operations, volumes
from nomadpy.postgres.changes import Changes, restore_time
from nomadpy.postgres.members import Member
from nomadpy.postgres.record import MAX_MEMBERS, Database
from nomadpy.postgres.status import Summary, list_databases, read_status
from nomadpy.runtime.printable import each_line, size

SETTINGS = (
    text(
        "backup",
        "Where backups and WAL go: cluster, which is the default after `backup enable`, "
        "s3://BUCKET/PREFIX, or volume:NAME for a host volume. S3 uses "
        "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL and AWS_CA_BUNDLE. "
        "Set NOMADPY_BACKUP_PASSPHRASE to encrypt them.",
        "location",
    ),
    text("base-image", "Build on this Debian 13 image. Defaults to debian:trixie-slim.", "image"),
    number("cpu", "The CPU to reserve for each member. Defaults to 250.", "MHz"),
    text("image", "Use an image that was built earlier, instead of building one.", "image"),
    number("memory", "The memory of each member. Defaults to 1024.", "MiB"),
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
    _show(call, database)
    return 0


@command(
    "postgres update [options] <name>",
    "Change the settings that you name. If members must restart, they do so one at a time, and the primary hands "
    "over to a replica. Your edits to the job are kept.",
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
    _show(call, operations.update(call.client, database, _changes(call.options)))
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
    "postgres psql [options] <name> [<args>...]",
    "Run psql on the primary, as the user app in the database app. Everything after the name is passed to psql, "
    "such as `-U postgres` for the superuser. Redirect stdin to run a local file.",
    flags=_TERMINAL_FLAGS,
    operands=(1, None),
    flags_end_after=1,
    examples=("nomadpy postgres psql db", "nomadpy postgres psql db -c 'TABLE orders'"),
)
def psql(call: Call) -> int:
    """Run psql."""
    return _run_client(call, "psql")


@command(
    "postgres dump [options] <name> [<args>...]",
    "Run pg_dump on the primary, and write the database app to stdout. Everything after the name is passed to pg_dump.",
    operands=(1, None),
    flags_end_after=1,
    examples=("nomadpy postgres dump db --schema-only",),
)
def dump(call: Call) -> int:
    """Run pg_dump."""
    call.options.given |= {"i": False, "t": False}
    return _run_client(call, "pg_dump", "--username=postgres")


@command(
    "postgres attach [options] <name> <job>...",
    "Let jobs connect to a database, and store its URL as DATABASE_URL in each job's variable, nomad/jobs/JOB. "
    "The jobs do not have to exist yet. A Compose service's job is STACK-SERVICE.",
    flags=(
        text("item", "The item's name, instead of DATABASE_URL or DATABASE_REPLICA_URL.", "name"),
        Flag("replace", "Replace an item that has another value."),
        Flag("replica", "Store the replicas' URL, as DATABASE_REPLICA_URL."),
    ),
    operands=(2, None),
    examples=("nomadpy postgres attach db shop-web shop-worker",),
)
def attach(call: Call) -> int:
    """Attach jobs."""
    (name, *jobs), options = call.operands, call.options
    is_replica, overwrite = options.on("replica"), options.on("replace")
    operations.attach(call.client, name, jobs, options.text("item"), is_replica, overwrite)
    return 0


@command(
    "postgres detach [options] <name> <job>...",
    "Block jobs from a database, including their open connections, and remove its URLs from their variables.",
    operands=(2, None),
    examples=("nomadpy postgres detach db shop-worker",),
)
def detach(call: Call) -> int:
    """Detach jobs."""
    operations.detach(call.client, call.operand(), call.operands[1:])
    return 0


@command(
    "postgres status [options] [<name>]",
    "Show a database's members, replication lag and last backup. Without a name, list the databases.",
    flags=(JSON,),
    operands=(0, 1),
    examples=("nomadpy postgres status db",),
)
def status(call: Call) -> int:
    """Show or list databases."""
    if call.operands:
        _show(call, control.require(call.client, call.operand(), deployed=False))
        return 0
    rows = msgspec.to_builtins(list_databases(call.client))
    if call.formatted(rows):
        return 0
    columns = ("Name", "Namespace", "Health", "Replication", "Backups")
    if rows:
        cells = [[row.get(column, "(not allowed)") for column in columns] for row in rows]
        say(table("|".join(columns), cells))
    else:
        say_none(call.client, "No databases found")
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
    return msgspec.convert(given | {"attach_builds": True}, Changes)


def _start(call: Call, plan: lifecycle.StartPlan) -> int:
    lifecycle.start(call.client, plan, member_runner(call.client))
    say(f'Database "{plan.database.name}" is ready.\n')
    _show(call, plan.database)
    hint = control.hint(call.client, "attach", plan.database.name, "JOB")
    say(f"\nTo give a job its DATABASE_URL, run: {hint}")
    return 0


def _execute(call: Call, member: Member, words: list[str]) -> int:
    query = {"task": job.TASK, "command": json.dumps(words)}
    return _connect(call, f"/v1/client/allocation/{member.alloc_id}/exec", query)


def member_runner(client: Client) -> control.Runner:
    """Return a function that runs commands in a database's members and prints their output."""
    without_terminal = Call(Options({"i": False, "t": False}), [])
    without_terminal.client = client
    return functools.partial(_execute, without_terminal)


def _run_client(call: Call, *program: str) -> int:
    arguments = call.operands[2:] if call.operand(1) == "--" else call.operands[1:]
    leader = control.primary(call.client, control.require(call.client, call.operand()).name)
    return _execute(call, leader, ["env", "PGUSER=app", "PGDATABASE=app", *program, *arguments])


def _show(call: Call, database: Database) -> None:
    status = read_status(call.client, database)
    if call.formatted(document := msgspec.to_builtins(status)):
        return
    summary = {key: document[key] for key in Summary.__struct_encode_fields__}
    if database.backup:
        backup_ns = status.last_backup_time
        summary["Last backup"] = age(backup_ns) if backup_ns else "unknown"
    if database.members > 1:
        names = {node.id: node.name for node in volumes.list_nodes(call.client)}
        spare = sorted(names.get(node, short(node)) for node in status.spare_nodes)
        summary["Spare node"] = ", ".join(spare) or "none"
    say(pairs((key, value) for key, value in summary.items() if value))
    rows = [
        (m.node, short(m.alloc), m.role, m.state, "-" if m.lag is None else size(m.lag), m.version)
        for m in status.members
    ]
    if rows:
        section("Members", table("Node|Alloc|Role|State|Lag|Version", rows))
    if status.problems:
        section("Problems", each_line(status.problems))
