"""The `postgres` commands that show a database and its backups."""

import msgspec

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.id_lookup import say_none
from nomadpy.cli.core.output import age, pairs, say, section, short, table
from nomadpy.postgres import (
    catalog,
    control,
    volumes,
)
from nomadpy.postgres.record import Database
from nomadpy.postgres.status import Query, Summary, list_databases, read_status, visible_database
from nomadpy.runtime.printable import each_line, one_line, size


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
        show_status(call, visible_database(call.client, call.operand()))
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
    "postgres backups [options] <name>",
    "List a database's backups, and the periods that `postgres restore -to` can reach. This checks the WAL archive for gaps.",
    flags=(JSON,),
    operands=(1, 1),
    examples=("nomadpy postgres backups db",),
)
def backups(call: Call) -> int:
    """List backups."""
    listed = catalog.read(call.client, control.require(call.client, call.operand()))
    if call.formatted(msgspec.to_builtins(listed)):
        return 0
    rows = [(row.label, row.type, row.time, size(row.size), row.status) for row in listed.backups]
    say(table("Backup|Type|Finished|Database Size|Status", rows) if rows else "No backups found")
    if periods := [
        (row.start, row.end + (" (ongoing)" if row.open else "")) for row in listed.periods
    ]:
        section("Restorable Periods", table("From|To", periods))
    if listed.problems:
        section("Problems", each_line(listed.problems))
    return 0


def show_status(call: Call, database: Database) -> None:
    """Print a database's status."""
    status = read_status(call.client, database)
    if call.formatted(document := msgspec.to_builtins(status)):
        return
    summary = {key: document[key] for key in Summary.__struct_encode_fields__}
    if database.backup:
        backup_ns = status.last_backup_time
        summary["Last backup"] = age(backup_ns) if backup_ns else "unknown"
        summary["Restorable"] = ", ".join(
            f"{row.start} to {'now' if row.open else row.end}" for row in status.restorable
        )
    summary["SQL databases"] = ", ".join(status.databases)
    summary["Size"] = status.size and size(status.size)
    if status.connections is not None:
        summary["Connections"] = f"{status.connections} of {status.connection_limit}"
    summary["Last failover"] = status.last_failover_time and age(status.last_failover_time)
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
    if status.queries:
        header = "PID|Database|Application|State|For|Blocked By|Query"
        section("Slow and Waiting Queries", table(header, map(_query_row, status.queries)))
    if status.problems:
        section("Problems", each_line(status.problems))


def _query_row(query: Query) -> list[str]:
    blockers = ", ".join(map(str, query.blocked_by)) or "-"
    cells = (query.pid, query.database, query.application or "-", query.state, f"{query.seconds}s")
    return [one_line(str(cell)) for cell in (*cells, blockers, query.text)]
