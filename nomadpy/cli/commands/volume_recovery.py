"""The commands that recover the volumes of lost nodes, and manage the copies on nodes that return."""

import sys
from collections.abc import Iterator

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring.volume_operations import follow_operation, read_volume
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.volume import find_volume
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import Row, full_node_id, in_namespace, note_hidden
from nomadpy.cli.core.output import age, agreed, pairs, say, short, stamp, table, warn

YES = Flag("yes", "Skip the confirmation prompt.")


@command(
    "volume recover [options] [<volume>]",
    "Recover a lost node's host volume on another node, from its newest replica or backup, and start its jobs "
    "there. Writes made after that copy are lost, so the command first shows its age.\n\n"
    "The servers carry out the recovery. If you interrupt the command, run it again to follow the progress.",
    flags=(
        Flag("all", "Recover every lost volume, in all namespaces unless one is selected."),
        text("backup", "Use this backup instead of the newest copy.", "id"),
        text("replica", "Use this generation from `volume replica list` instead.", "id"),
        text("node", "The target. Defaults to a node that can run the volume's jobs.", "node"),
        Flag(
            "force",
            "Confirm that the old host is powered off. Not needed if the volume's writers are fenced.",
        ),
        YES,
    ),
    operands=(0, 1),
    examples=("nomadpy volume recover database", "nomadpy volume recover -all -force"),
)
def recover(call: Call) -> int:
    """Recover host volumes from their replicas or backups."""
    client = call.client
    planned: list[tuple[Row, Row]] = []
    running: list[tuple[Row, Row]] = []
    failures: list[str] = []
    for volume in _selected(call):
        operation = volume.get("Operation") or {}
        is_recovery = operation.get("Kind") == "recover"
        if is_recovery and operation["Step"]:
            running.append((volume, operation))
        elif is_recovery and not operation["Error"] and volume["State"] == "ready":
            say(
                f"{_title(volume)} was recovered {age(operation['EndTime'])}, and is ready on "
                f"node {short(volume['NodeID'])}. Nothing was changed."
            )
        elif not any(volume["ID"] in plan.get("VolumeIDs", ()) for _, plan in planned):
            try:
                planned.append((volume, _plan(call, volume)))
            except CliError as error:
                failures.append(f"{_title(volume)}: {error}")
    if planned:
        confirm_loss(call, "Recover, and lose the writes made after that copy?", failures)
    for volume, plan in planned:
        try:
            running.append((volume, _start(call, volume, plan)))
        except CliError as error:
            failures.append(f"{_title(volume)}: {error}")
    for volume, operation in running:
        try:
            _report(client, follow_operation(client, volume, operation))
        except CliError as error:
            failures.append(f"{_title(volume)}: {error}")
    if failures:
        raise CliError("\n".join(failures))
    return 0


@command(
    "volume copy list [options]",
    "List the copies that nodes have set aside, because their volume was recovered on another node "
    "(replaced), the servers have no record of it (unregistered), or within the last day, `down -v` deleted it (deleted) or a restore replaced its files (overwritten). An ephemeral disk that no replacement took over is also kept for a day (abandoned). Jobs cannot use them.",
    flags=(JSON, VERBOSE),
    operands=(0, 0),
    examples=("nomadpy volume copy list",),
)
def list_copies(call: Call) -> int:
    """List set-aside copies of host volumes."""
    copies = _copies(call.client)
    if not call.formatted(copies):
        rows = [
            [
                short(copy["ID"], call.id_length),
                *(copy[key] for key in ("Name", "Namespace", "NodeName", "Reason")),
                stamp(copy["Time"]),
                copy["HostPath"],
            ]
            for copy in copies
        ]
        header = "ID|Volume|Namespace|Node|Reason|Set Aside|Host Path"
        say(table(header, rows) if rows else "No volume copies")
        note_hidden(call.client, "the copies of namespaces that it cannot read")
    return 0


@command(
    "volume copy delete [options] <copy>",
    "Delete a set-aside copy of a host volume, by ID or ID prefix. A registered volume's directory is kept.",
    flags=(YES,),
    operands=(1, 1),
    examples=("nomadpy volume copy delete 5d0c7a12",),
)
def delete_copy(call: Call) -> int:
    """Delete a set-aside copy."""
    prefix = call.operand()
    matches = [copy for copy in _copies(call.client) if prefix and copy["ID"].startswith(prefix)]
    if len(matches) != 1:
        raise CliError(
            f'{"Multiple" if matches else "No"} volume copies match the prefix or ID "{prefix}". '
            f"To list them, run: {format_command(call.client.settings, 'volume copy list')}"
        )
    (copy,) = matches
    location = f"{copy['HostPath']} on node {copy['NodeName']}"
    if copy["PluginID"]:
        confirm_loss(call, f"Delete {location}, including any writes that no other copy has?", [])
    call.client.delete(f"/v1/volumes/copy/{copy['ID']}", doing="deleting the copy")
    say(f"Deleted {location}" if copy["PluginID"] else f"Removed the record, and kept {location}")
    return 0


def _copies(client: Client) -> list[Row]:
    copies: list[Row] = client.get("/v1/volumes/copies", doing="listing volume copies")
    return copies


def _selected(call: Call) -> list[Row]:
    client, name = call.client, call.operand()
    if call.options.on("all") == bool(name):
        raise UsageError("Specify either a volume or -all")
    for flag in ("backup", "replica"):
        if not name and call.options.text(flag):
            raise UsageError(f"-{flag} applies to a single volume")
    query = {"type": "host"} | ({} if name or client.settings.namespace else {"namespace": "*"})
    rows: list[Row] = client.get("/v1/volumes", query, doing="querying volumes")
    lost = [row for row in rows if row["State"] == "unavailable" and name in ("", row["Name"])]
    if name and len(lost) != 1:
        lost = [find_volume(client, name)]
    if not lost:
        say("No volumes are unavailable. If a host has just failed, run `nomadpy node lost` first.")
    return [read_volume(client, row) for row in lost]


def _plan(call: Call, volume: Row) -> Row:
    """Print what a recovery would do. Raises CliError if it would be rejected."""
    query = {
        **in_namespace(volume),
        "backup": call.options.text("backup"),
        "replica": call.options.text("replica") or None,
        "node_id": full_node_id(call.client, call.options.text("node")),
    }
    plan: Row = call.client.get(_route(volume), query, doing="planning the recovery")
    rows = [
        ("Volume", f"{volume['Name']} ({short(volume['ID'])}) in namespace {volume['Namespace']}"),
        *source_rows(plan),
        ("Old Writer", plan["WriterRisk"] or "stopped"),
        ("Jobs", ", ".join(plan["Jobs"]) or "none"),
    ]
    if not call.options.on("all"):
        rows.append(("New Node", plan["NodeName"]))
    say(pairs(rows) + "\n")
    for warning in plan["Warnings"]:
        warn(f"Warning: {warning}")
    if plan["WriterRisk"] and not call.options.on("force"):
        raise CliError(
            f"not recovered, because {plan['WriterRisk']}. It could acknowledge writes that the "
            "recovered volume will not have. Power off the host, then rerun with -force."
        )
    return plan


def source_rows(plan: Row) -> Iterator[tuple[str, str]]:
    """Describe the copy that a plan uses, and what that discards."""
    if others := plan.get("VolumeNames", [])[1:]:
        yield "Along With", ", ".join(others)
    if replica := plan.get("Replica"):
        yield (
            "Replica",
            f"{short(replica['ID'])} on {plan['NodeName']}, copied {age(replica['Time'])}",
        )
    else:
        backup = plan["Backup"]
        yield "Backup", f"{backup['ID']}, started {age(backup['Time'])} ({stamp(backup['Time'])})"
    if plan.get("Loss"):
        yield "Data Loss", plan["Loss"]


def _start(call: Call, volume: Row, plan: Row) -> Row:
    # With -all, each target depends on where the previous volumes went.
    source = "Replica" if plan.get("Replica") else "Backup"
    is_pinned = call.options.text("node") or not call.options.on("all")
    query = {
        **in_namespace(volume),
        source.lower(): plan[source]["ID"],
        "node_id": plan["NodeID"] if is_pinned else None,
        "force": "true" if call.options.on("force") else None,
    }
    operation: Row = call.client.put(_route(volume), None, query, doing="starting the recovery")
    return operation


def _report(client: Client, volume: Row) -> None:
    backup_id = volume["Operation"]["BackupID"]
    source = f"backup {backup_id}" if backup_id else "its replica"
    status = format_command(
        client.settings, "volume status", [short(volume["ID"])], namespace=volume["Namespace"]
    )
    say(
        f'Recovered volume "{volume["Name"]}" on node {short(volume["NodeID"])} from {source}. '
        f"To see its allocations start, run: {status}\n"
        "If the old host returns, it sets its files aside, and `nomadpy volume copy list` shows them."
    )


def confirm_loss(call: Call, question: str, warnings: list[str]) -> None:
    """Raise CliError unless the user agrees, or has passed -yes."""
    if call.options.on("yes"):
        return
    for warning in warnings:
        warn(warning)
    if not sys.stdin.isatty():
        raise CliError(f"{question} To confirm, rerun with -yes. Nothing was changed.")
    if not agreed(question):
        raise CliError("Canceled. Nothing was changed.")


def _route(volume: Row) -> str:
    return f"/v1/volume/host/{volume['ID']}/recover"


def _title(volume: Row) -> str:
    return f'Volume "{volume["Name"]}" ({short(volume["ID"])})'
