"""Show databases and their jobs."""

from __future__ import annotations

from nomadpy._postgres import job, members, volumes
from nomadpy._postgres.listing import list_databases
from nomadpy._postgres.members import Member, Replica
from nomadpy._postgres.record import Database, Row, find
from nomadpy.api_client.client import Client
from nomadpy.cli.commands._postgres import control
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.id_lookup import say_none
from nomadpy.cli.core.output import age, each_line, pairs, say, section, short, size, table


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
        show(call, control.require(call, deployed=False))
        return 0
    rows = list_databases(call.client, _summary)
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
    say(job.render(control.require(call, deployed=False)).rstrip())
    return 0


def show(call: Call, database: Database) -> None:
    """Print a database's status."""
    summary, current = _summary(call.client, database), members.read(call.client, database.name)
    leader = members.primary_of(current)
    rows = [
        _row(member, leader.replicas.get(member.name) if leader else None) for member in current
    ]
    problems = [f"{m.node}: {problem}" for m in current for problem in m.problems.values()]
    problems += _failover_advice(call, current)
    backup_ns = leader.last_backup_s * 10**9 if leader else 0
    spare = volumes.active_nodes(call.client, database) - volumes.unusable_nodes(call.client)
    spare = spare - {member.node_id for member in current} if current else set()
    details = {"LastBackupTime": backup_ns, "SpareNodes": sorted(spare), "Problems": problems}
    if call.formatted(summary | details | {"Members": rows}):
        return
    if database.backup:
        summary["Last backup"] = age(backup_ns) if backup_ns else "unknown"
    if database.members > 1:
        nodes = find(call.client, "/v1/nodes", optional=True) if spare else None
        names = {node["ID"]: node["Name"] for node in nodes or ()}
        summary["Spare node"] = (
            ", ".join(sorted(names.get(node, short(node)) for node in spare)) or "none"
        )
    say(pairs((key, value) for key, value in summary.items() if value))
    for row in rows:
        row["Alloc"] = short(row["Alloc"])
        row["Lag"] = "-" if row["Lag"] is None else size(row["Lag"])
    if rows:
        section("Members", table("|".join(rows[0]), [list(row.values()) for row in rows]))
    if problems:
        section("Problems", each_line(problems))


def _failover_advice(call: Call, current: list[Member]) -> list[str]:
    if {member.state for member in current} != {"not streaming", "disconnected"}:
        return []
    replica = next(member for member in current if member.state == "not streaming")
    patronictl = proposed(
        call.client.settings, "alloc exec", [short(replica.alloc_id), "patronictl"]
    )
    return [
        "There is no primary. A replica that may lack commits does not take over on its own.",
        f"If the other hosts are permanently off, promote the one with the least lag: {patronictl} failover",
    ]


def _summary(client: Client, database: Database) -> Row:
    without_job = "deleted (data kept)" if database.state == "ready" else database.state
    health = find(client, f"/v1/job/{database.name}/health") or {"State": without_job}
    replication = "synchronous, strict" if database.members > 2 else "synchronous"
    if database.replication == "async":
        replication = "asynchronous"
    return {
        "Name": database.name,
        "Namespace": database.namespace,
        "ID": database.id,
        "Health": health["State"],
        "Reason": health.get("Reason", ""),
        "Primary": database.address(),
        "Replicas": database.address(replica=True),
        "Attached": database.allow_from,
        "Replication": replication if database.members > 1 else "none",
        "Backups": database.backup or "none",
    }


def _row(member: Member, replica: Replica | None) -> Row:
    return {
        "Node": member.node,
        "Alloc": member.alloc_id,
        "Role": "sync replica" if replica and replica.sync else member.role or "-",
        "State": member.state,
        "Lag": max(replica.lag_bytes, 0) if replica else None,
        "Version": "{}.{}".format(*divmod(member.version, 10000)) if member.version else "-",
    }
