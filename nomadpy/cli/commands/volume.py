"""The `volume` commands, for dynamic host volumes and sticky volume claims. CSI volumes are passed to csi_volume.py."""

import json
from collections.abc import Iterator
from typing import Any

from nomadpy.api_client.client import Client, Query
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring.volume_conflicts import conflicts_of
from nomadpy.api_client.monitoring.volume_operations import read_volume
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.api_client.volume_replicas import replication_status
from nomadpy.api_client.volumes import wait_until_offered
from nomadpy.cli.commands import csi_volume
from nomadpy.cli.commands.job.status import allocs_table
from nomadpy.cli.core.command import CONFIRMED, JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import (
    UUID_LENGTH,
    Row,
    _namespace_note,
    full_node_id,
    in_namespace,
    say_none,
)
from nomadpy.cli.core.output import age, pairs, say, section, short, stamp, table, warn
from nomadpy.cli.files import csi_spec
from nomadpy.cli.files.volume_spec import EXAMPLE_HCL, EXAMPLE_JSON, read_spec
from nomadpy.local.text_input import read_file, write_new
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeStub
from nomadpy.models.nodes.volume_replica import ReplicationStatus
from nomadpy.runtime.printable import each_line, size
from nomadpy.runtime.units import duration_in_words, interval_in_words

_TYPE = text("type", "The volume type: host or csi.", "type")
_COLUMNS = "ID|Name|Namespace|Plugin ID|Node ID|Node Pool|State"


@command(
    "volume init [options] [<filename>]",
    "Create an example volume specification, by default for a host volume. The file name defaults to volume.hcl or volume.json.",
    flags=(Flag("json", "Write the specification as JSON."), _TYPE),
    operands=(0, 1),
    general=False,
)
def init(call: Call) -> int:
    """Create an example volume specification."""
    _check_type(call)
    as_json = call.options.on("json")
    path = call.operand() or ("volume.json" if as_json else "volume.hcl")
    example, hcl = EXAMPLE_JSON, EXAMPLE_HCL
    if call.options.text("type") == "csi":
        example, hcl = csi_spec.EXAMPLE_JSON, csi_spec.EXAMPLE_HCL
    content = json.dumps(example, indent=2) + "\n" if as_json else hcl
    write_new(path, content)
    say(f"Example volume specification written to {path}")
    return 0


@command(
    "volume create [options] <file>",
    "Create a host volume with one of a node's plugins and wait until it is ready, or create a "
    "CSI volume with its controller plugin.\n\n"
    "The specification is an HCL or JSON file, or - for stdin. "
    "If you give the ID of an existing volume, its plugin updates or expands it.",
    flags=(
        Flag(
            "detach",
            "Exit once the volume is created instead of waiting for the node to report it.",
        ),
        text("id", "The ID or ID prefix of an existing volume to update.", "id"),
        VERBOSE,
    ),
    operands=(1, 1),
    examples=("nomadpy volume create data.volume.hcl",),
)
def create(call: Call) -> int:
    """Create a host volume or a CSI volume."""
    return _write(call, "create", "Created", "creating volume")


@command(
    "volume register [options] <file>",
    "Register an existing directory on a node as a host volume, or existing storage as a CSI volume.\n\n"
    "The specification is an HCL or JSON file, or - for stdin. It must set node_id and host_path, "
    "or external_id for a CSI volume.",
    flags=(
        Flag("detach", "Exit immediately instead of waiting for the node to report the volume."),
        text("id", "The ID or ID prefix of an existing volume to update.", "id"),
        VERBOSE,
    ),
    operands=(1, 1),
)
def register(call: Call) -> int:
    """Register existing storage as a volume."""
    return _write(call, "register", "Registered", "registering volume")


@command(
    "volume status [options] [<volume>]",
    "List volumes, or show one volume by ID, ID prefix, or name.\n\n"
    "For a CSI volume, this shows where it is attached, what it is waiting for, and how to resolve that.",
    flags=(
        _TYPE,
        text("node", "List only volumes on this node.", "node"),
        text("node-pool", "List only host volumes in this node pool.", "pool"),
        Flag("short", "When showing one volume, omit its allocations."),
        number("per-page", "The number of results per page."),
        text("page-token", "The pagination token to start from.", "token"),
        JSON,
        VERBOSE,
    ),
    operands=(0, 1),
    examples=("nomadpy volume status",),
)
def status(call: Call) -> int:
    """List volumes or show a volume's status."""
    _check_type(call)
    if call.operand():
        if csi_row := _as_csi(call):
            return csi_volume.show(call, csi_row)
        volume = read_volume(call.client, find_volume(call.client, call.operand()))
        if not call.formatted(volume):
            replica = replication_status(call.client, view(HostVolumeStub, volume))
            _show(volume, call.id_length, allocations=not call.options.on("short"), replica=replica)
            for outdated in conflicts_of(call.client, view(HostVolumeStub, volume)):
                warn(
                    f'Warning: volume "{outdated.name}" {outdated.conflict.describe()}. Run `nomadpy volume resolve`.'
                )
        return 0
    kind, query = call.options.text("type"), _list_query(call)
    if kind == "csi":
        return csi_volume.show_list(call, csi_volume.list_volumes(call.client, query))
    all_types = not kind and not query["node_pool"]
    csi_rows = csi_volume.visible_volumes(call.client, query) if all_types else []
    list_hosts = csi_volume.visible_volumes if csi_rows else csi_volume.list_volumes
    rows = list_hosts(call.client, {"type": "host", **query})
    if call.formatted(rows + csi_rows):
        return 0
    if rows:
        say(table(_COLUMNS, [_row(row, call.id_length) for row in rows]))
    elif not csi_rows:
        say_none(call.client, "No dynamic host volumes")
    if csi_rows and rows:
        section("CSI Volumes", csi_volume.volumes_table(csi_rows))
    elif csi_rows:
        say(csi_volume.volumes_table(csi_rows))
    return 0


@command(
    "volume delete [options] <volume>",
    "Delete a volume and its data. "
    "For a registered host volume, only the registration is removed, and the directory is kept.\n\n"
    "Specify the volume by ID, ID prefix, or name. It must not be in use by any allocation.",
    flags=(
        _TYPE,
        Flag(
            "force",
            "Remove a host volume from the cluster even if its node is unreachable. The data stays on the node.",
        ),
        CONFIRMED,
        csi_volume.SECRET,
    ),
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete a volume."""
    _check_type(call)
    if csi_row := _as_csi(call):
        call.confirm_on_terminal(f'Permanently delete the data of volume "{csi_row["ID"]}"?')
        return csi_volume.delete(call, csi_row)
    if call.options.many("secret"):
        raise UsageError("-secret applies only to CSI volumes.")
    volume = find_volume(call.client, call.operand())
    if volume["PluginID"]:
        call.confirm_on_terminal(f'Permanently delete the data of volume "{volume["Name"]}"?')
    query = {**in_namespace(volume), "force": "true" if call.options.on("force") else None}
    call.client.delete(f"/v1/volume/host/{volume['ID']}/delete", query, doing="deleting volume")
    say(f'Successfully deleted volume "{volume["ID"]}"!')
    if volume["PluginID"]:
        exception = ", unless its node was unreachable" if query["force"] else ""
        warn(f"Its data was permanently deleted{exception}. Any backups were kept.")
    else:
        warn("Only its registration was removed. Its directory was kept.")
    return 0


@command(
    "volume claim list [options] [<claim>]",
    "List task groups' claims on sticky host volumes, optionally limited to a claim ID prefix.",
    flags=(
        text("job", "Show only claims for this job.", "id"),
        text("group", "Show only claims for this task group.", "name"),
        text("volume-name", "Show only claims on volumes with this name.", "name"),
        JSON,
        VERBOSE,
    ),
    operands=(0, 1),
)
def claim_list(call: Call) -> int:
    """List task group volume claims."""
    options = call.options
    query = {
        "prefix": call.operand() or None,
        "job_id": options.text("job") or None,
        "task_group": options.text("group") or None,
        "volume_name": options.text("volume-name") or None,
    }
    rows: list[Row] = call.client.get("/v1/volumes/claims", query, doing="querying volume claims")
    if call.formatted(rows):
        return 0
    if not rows:
        say("No volume claims")
    else:
        length = call.id_length
        say(
            table(
                "ID|Namespace|Job ID|Task Group|Volume Name|Volume ID|Alloc ID",
                [
                    [
                        short(row["ID"], length),
                        row["Namespace"],
                        row["JobID"],
                        row["TaskGroupName"],
                        row["VolumeName"],
                        short(row["VolumeID"], length),
                        short(row["AllocID"], length),
                    ]
                    for row in rows
                ],
            )
        )
    return 0


@command(
    "volume claim delete [options] <claim>",
    "Delete a volume claim. The group's next allocation can then use any volume with the same name, "
    "which may not have its existing data.",
    flags=(Flag("y", "Ignored. This command does not prompt."),),
    operands=(1, 1),
)
def claim_delete(call: Call) -> int:
    """Delete a task group's volume claim."""
    prefix = call.operand()
    rows: list[Row] = call.client.get(
        "/v1/volumes/claims", {"prefix": prefix}, doing="querying volume claims"
    )
    if len(rows) != 1:
        raise CliError(
            f'{"Multiple volume claims" if rows else "No volume claims"} match the prefix or ID "{prefix}". '
            f"To list claims, run: {format_command(call.client.settings, 'volume claim list')}"
        )
    claim = rows[0]
    call.client.delete(
        f"/v1/volumes/claim/{claim['ID']}", in_namespace(claim), doing="deleting volume claim"
    )
    say(f'Volume claim "{claim["ID"]}" successfully deleted')
    warn("The group's next allocation can use another volume, which does not have this one's data.")
    return 0


# -- helpers ----------------------------------------------------------------------------------------------


class NoVolumeError(CliError):
    """No volume has the requested ID or name."""


def find_volume(client: Client, wanted: str, query: Query | None = None) -> Row:
    """Return the volume with this ID, name, or unique ID prefix. Raises CliError."""
    quoted = json.dumps(wanted, ensure_ascii=False)
    candidates = {"type": "host", "filter": f"Name == {quoted} or ID contains {quoted}"}
    rows: list[Row] = client.get(
        "/v1/volumes", candidates | (query or {}), doing="querying volumes"
    )
    for matches in (
        [row for row in rows if row["ID"] == wanted],
        [row for row in rows if row["Name"] == wanted],
        [row for row in rows if row["ID"].startswith(wanted)],
    ):
        if len(matches) == 1:
            return matches[0]
        if matches:
            lines = table(_COLUMNS, [_row(row, 36) for row in matches])
            raise CliError(
                f"{wanted!r} matches multiple volumes. Specify the volume ID.\n\n{lines}"
            )
    raise NoVolumeError(
        f'No volume matches the ID, prefix, or name "{wanted}"{_namespace_note(client, query)}. To list volumes, run: '
        f"{format_command(client.settings, 'volume status')}"
    )


def _write(call: Call, verb: str, done: str, doing: str) -> int:
    volume = _read(call.operand())
    if volume.pop("Type", "") == "csi":
        return csi_volume.write(call, volume, create=verb == "create")
    query = {} if call.client.settings.namespace else {"namespace": volume.get("Namespace")}
    if requested := call.options.text("id") or volume.get("ID"):
        is_full_id = len(requested) == UUID_LENGTH
        volume["ID"] = requested if is_full_id else find_volume(call.client, requested, query)["ID"]
    if volume.get("NodeID"):
        volume["NodeID"] = full_node_id(call.client, volume["NodeID"])
    response = call.client.put(f"/v1/volume/host/{verb}", {"Volume": volume}, query, doing=doing)
    created: Row = response["Volume"]
    for warning in (response.get("Warnings") or "").splitlines():
        say(f"Warning: {warning}")
    say(f"==> {done} host volume {created['Name']} with ID {created['ID']}")
    if call.options.on("detach"):
        return 0
    if not wait_until_offered(call.client, created):
        hint = format_command(
            call.client.settings, "volume status", [created["ID"]], namespace=created["Namespace"]
        )
        raise CliError(
            f"Volume {created['ID']} was created, but node {created['NodeID']} has not reported it. "
            f"Check that the client is running. To see the volume, run: {hint}"
        )
    # The wait also ends for a token that cannot read nodes, and for a node that went down after it reported the volume.
    current, title = read_volume(call.client, created), f'Host volume "{short(created["ID"])}"'
    state = current["State"]
    say(f"  ✓ {title} ready\n" if state == "ready" else f"  {title} is {state}\n")
    _show(current, call.id_length, allocations=False, indent="    ")
    # Only this command needs the stack code, which is slow to import.
    from nomadpy.stacks.reporting.protection import volume_summary

    warn(each_line(volume_summary(call.client, view(HostVolume, current))))
    return 0


def _read(path: str) -> dict[str, Any]:
    return read_spec(read_file(path), name="standard input" if path == "-" else path)


def _as_csi(call: Call) -> Row | None:
    """Return the CSI volume that the operand names. Without -type, only an exact ID selects one."""
    kind, requested = call.options.text("type"), call.operand()
    if kind:
        return csi_volume.find_volume(call.client, requested) if kind == "csi" else None
    listed = csi_volume.visible_volumes(call.client, {"prefix": requested})
    if all(row["ID"] != requested for row in listed):
        return None
    hosts = csi_volume.visible_volumes(call.client, {"type": "host"})
    if any(requested in (row["ID"], row["Name"]) for row in hosts):
        raise UsageError(
            f'"{requested}" is both a host volume and a CSI volume. Add -type=host or -type=csi.'
        )
    return csi_volume.find_volume(call.client, requested)


def _list_query(call: Call) -> Query:
    options = call.options
    return {
        "node_id": full_node_id(call.client, options.text("node")) or None,
        "node_pool": options.text("node-pool") or None,
        "per_page": options.number("per-page"),
        "next_token": options.text("page-token") or None,
    }


def _row(row: Row, length: int) -> list[object]:
    return [
        short(row["ID"], length),
        row["Name"],
        row["Namespace"],
        row["PluginID"],
        short(row["NodeID"], length),
        row["NodePool"],
        row["State"],
    ]


def _size_rows(volume: Row) -> list[tuple[str, str]]:
    limit = max(volume["CapacityBytes"], volume.get("RequestedCapacityMaxBytes", 0))
    enforcement = volume.get("SizeEnforcement")
    if enforcement == "project-quota":
        enforced = "yes, by a project quota"
    elif enforcement == "pressure":
        enforced = "only under disk pressure, by stopping its writers"
    elif volume["PluginID"] and volume["CapacityBytes"]:
        enforced = "only if its plugin does so"
    else:
        enforced = "no"
    rows = [("Max Size", size(limit) if limit else "none"), ("Enforced", enforced)]
    if used := volume.get("UsedBytes"):
        rows.append(("Used", size(used) + (" (over the limit)" if 0 < limit < used else "")))
    return rows


def _show(
    volume: Row,
    length: int,
    *,
    allocations: bool,
    indent: str = "",
    replica: ReplicationStatus | None = None,
) -> None:
    rows = [
        ("ID", volume["ID"] if not indent else short(volume["ID"], length)),
        ("Name", volume["Name"]),
        ("Namespace", volume["Namespace"]),
        ("Plugin ID", volume["PluginID"]),
        ("Node ID", volume["NodeID"]),
        ("Node Pool", volume["NodePool"]),
        ("Capacity", size(volume["CapacityBytes"])),
        ("State", volume["State"]),
        ("Host Path", volume["HostPath"]),
    ]
    if indent:
        lines = [stamp(), *pairs(rows).splitlines()]
        say("\n".join(f"{indent}{line}" for line in lines))
        return
    rows[8:8] = [("Created", stamp(volume["CreateTime"]))]
    rows[7:7] = _size_rows(volume)
    say(pairs(rows))
    section(
        "Capabilities",
        table(
            "Access Mode|Attachment Mode",
            [
                [capability["AccessMode"], capability["AttachmentMode"]]
                for capability in volume.get("RequestedCapabilities") or []
            ],
        ),
    )
    if replica is not None and volume["PluginID"]:
        section("Replica", pairs(_replica_rows(replica)))
    if volume.get("Backup") or volume.get("ClusterBackupInterval") or volume.get("Operation"):
        section("Backups", pairs(_backup_rows(volume)))
    if volume.get("Constraints"):
        section(
            "Constraints",
            table(
                "Attribute|Operator|Value",
                [
                    [rule["LTarget"], rule["Operand"], rule["RTarget"]]
                    for rule in volume["Constraints"]
                ],
            ),
        )
    if volume.get("Parameters"):
        section("Parameters", pairs(sorted(volume["Parameters"].items())))
    if allocations:
        users = volume.get("Allocations") or []
        section(
            "Allocations",
            allocs_table(users, length) if users else "No allocations placed",
        )


def _replica_rows(status: ReplicationStatus) -> Iterator[tuple[str, str]]:
    if status.state == "off":
        yield "State", "off; `nomadpy volume replica enable` keeps a copy on another node"
        if status.time:
            yield "Leftover Copy", f"{age(status.time)}, on {status.node_name}"
        return
    yield "State", status.state
    yield (
        "Last Copy",
        f"{age(status.time)}, on {status.node_name} ({size(status.size_bytes)})"
        if status.time
        else "none",
    )
    yield "Interval", duration_in_words(status.interval)
    if status.time:
        yield "Last Pause", f"{status.pause / 1e6:.0f} ms" if status.pause else "none"
    if status.volume_names[1:]:
        yield "Along With", ", ".join(status.volume_names[1:])
    failover = f"to a replica up to {duration_in_words(status.failover_max_age)} old"
    if status.failover_blocker:
        failover += f", but not possible now: {status.failover_blocker}"
    yield "Failover", failover if status.failover_max_age else "off"
    if status.problem:
        yield "Problem", status.problem
        yield "Remedy", status.remedy


def _backup_rows(volume: Row) -> Iterator[tuple[str, str]]:
    if policy := volume.get("Backup"):
        yield "Schedule", f"{policy['Schedule']} ({policy['TimeZone']}), keep {policy['Keep']}"
    elif interval_ns := volume.get("ClusterBackupInterval"):
        yield "Schedule", f"{interval_in_words(interval_ns)}, by the cluster's policy"
    yield "Last Backup", stamp(last) if (last := volume.get("LastBackupTime")) else "never"
    if operation := volume.get("Operation"):
        result = "failed" if operation["Error"] else "complete"
        progress = f"at step {operation['Step']}" if operation["Step"] else result
        yield (
            "Operation",
            f"{operation['Kind']} {progress} (started {stamp(operation['StartTime'])})",
        )
        yield from ((name, operation[name]) for name in ("Waiting", "Error") if operation[name])
    if cause := volume.get("BackupWarning"):
        yield "Warning", f"The last backup is not a point-in-time copy: {cause}"
    if volume.get("RestoreIncomplete"):
        yield "Warning", "A restore did not finish. The volume is unavailable until one succeeds."


def _check_type(call: Call) -> None:
    kind = call.options.text("type")
    if kind not in ("", None, "host", "csi"):
        raise UsageError(f'Unsupported -type "{kind}". Use host or csi.')
