"""The CSI side of the `volume` commands, including `volume deregister` and `volume detach`."""

import json
from typing import Any

from nomadpy.api_client.client import Client, Query, escaped
from nomadpy.api_client.errors import CliError, UsageError, ignoring_status
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.job.status import allocs_table
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, many
from nomadpy.cli.core.id_lookup import Row, _namespace_note, full_node_id, in_namespace, say_none
from nomadpy.cli.core.output import pairs, say, section, short, table, warn
from nomadpy.runtime.printable import size

SECRET = many("secret", "A secret for the plugin. Can be repeated.", "key=value")

_COLUMNS = "ID|Name|Namespace|Plugin ID|Schedulable|Access Mode"


@command(
    "volume deregister [options] <volume>",
    "Remove a CSI volume from the cluster. Its storage and data are kept.",
    flags=(
        Flag(
            "force",
            "Also drop the claims of allocations that have finished or are lost, without detaching "
            "the volume. Make sure that their nodes can no longer write to it.",
        ),
    ),
    operands=(1, 1),
)
def deregister(call: Call) -> int:
    """Deregister a CSI volume."""
    volume = find_volume(call.client, call.operand())
    query = {**in_namespace(volume), "force": "true" if call.options.on("force") else None}
    call.client.delete(_path(volume["ID"]), query, doing="deregistering volume")
    say(f'Successfully deregistered volume "{volume["ID"]}"!')
    return 0


@command(
    "volume detach [options] <volume> <node>",
    "Detach a CSI volume from a node where no allocation uses it.\n\n"
    "Volumes are detached automatically, unless that could let two nodes write to one. "
    "`volume status` shows when you need this command.",
    flags=(
        Flag(
            "force",
            "Confirm that the node is powered off or cannot reach the storage. If it is still "
            "writing, the data will be corrupted.",
        ),
    ),
    operands=(2, 2),
    examples=("nomadpy volume detach -force database 4f2a9c1e",),
)
def detach(call: Call) -> int:
    """Detach a CSI volume from a node."""
    volume, node = (
        _read_volume(call.client, find_volume(call.client, call.operand())),
        call.operand(1),
    )
    # The node may have been garbage collected, so look among the attachments first.
    held = [
        attachment["NodeID"]
        for attachment in volume.get("Attachments") or []
        if node and (attachment["NodeID"].startswith(node) or attachment["NodeName"] == node)
    ]
    query = {
        **in_namespace(volume),
        "node": held[0] if len(held) == 1 else full_node_id(call.client, node),
        "force": "true" if call.options.on("force") else None,
    }
    call.client.delete(f"{_path(volume['ID'])}/detach", query, doing="detaching volume")
    say(f'Volume "{volume["ID"]}" is detached from node {node}')
    return 0


# -- for volume.py ----------------------------------------------------------------------------------------


def write(call: Call, volume: dict[str, Any], *, create: bool) -> int:
    """Create or register the volume of a specification."""
    volume["ID"] = call.options.text("id") or volume.get("ID")
    if not volume["ID"]:
        raise CliError('The specification needs an id, such as: id = "database"')
    query = {} if call.client.settings.namespace else {"namespace": volume.get("Namespace")}
    if (
        create
        and volume.get("ExternalID")
        and not find(call.client, _path(volume["ID"]), query.get("namespace"))
    ):
        raise CliError(
            "external_id names existing storage, but this command would create an empty volume. "
            "Use `nomadpy volume register`, or remove external_id."
        )
    path = _path(volume["ID"]) + ("/create" if create else "")
    action = "creating volume" if create else "registering volume"
    created = call.client.put(path, {"Volumes": [volume]}, query, doing=action)["Volumes"][0]
    if created["CreateIndex"] != created["ModifyIndex"]:
        say(f'Volume "{created["ID"]}" updated (capacity {size(created["Capacity"])})')
    elif create:
        say(f"Created external volume {created['ExternalID']} with ID {created['ID']}")
    else:
        say(f'Volume "{created["ID"]}" registered')
    return 0


def delete(call: Call, volume: Row) -> int:
    """Delete a volume and its storage."""
    if call.options.on("force"):
        raise UsageError("-force applies only to host volumes. See: nomadpy volume detach -help")
    path = f"{_path(volume['ID'])}/delete"
    request_with_secrets(call, "DELETE", path, in_namespace(volume), "deleting volume")
    say(f'Successfully deleted volume "{volume["ID"]}"!')
    warn("Its data was deleted from the storage provider.")
    return 0


def list_volumes(client: Client, query: Query | None = None) -> list[Row]:
    """Return the volumes of the namespace: CSI volumes, unless the query has another type."""
    rows: list[Row] = client.get(
        "/v1/volumes", {"type": "csi", **(query or {})}, doing="querying volumes"
    )
    return rows


def visible_volumes(client: Client, query: Query | None = None) -> list[Row]:
    """Like `list_volumes`, but empty if the token cannot list that type."""
    with ignoring_status(403):
        return list_volumes(client, query)
    return []


def find_volume(client: Client, wanted: str) -> Row:
    """Return the volume with this ID or unique ID prefix. Raises CliError."""
    rows = list_volumes(client, {"prefix": wanted})
    matches = [row for row in rows if row["ID"] == wanted] or rows
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise CliError(f"{wanted!r} matches multiple volumes.\n\n{volumes_table(matches)}")
    raise CliError(
        f'No CSI volume matches the ID or prefix "{wanted}"{_namespace_note(client)}. To list volumes, run: '
        f"{format_command(client.settings, 'volume status')}"
    )


def volumes_table(rows: list[Row]) -> str:
    """Format rows of the volume list."""
    fields = ("ID", "Name", "Namespace", "PluginID")
    return table(
        _COLUMNS,
        [
            [*(row[name] for name in fields), true_or_false(row["Schedulable"]), row["AccessMode"]]
            for row in rows
        ],
    )


def show_list(call: Call, rows: list[Row]) -> int:
    """Print a list of volumes."""
    if not call.formatted(rows):
        if rows:
            say(volumes_table(rows))
        else:
            say_none(call.client, "No CSI volumes")
    return 0


def show(call: Call, row: Row) -> int:
    """Print a volume, its attachments, and what each is waiting for."""
    volume = _read_volume(call.client, row)
    if call.formatted(volume):
        return 0
    problem = volume.get("StatusDescription")
    say(
        pairs(
            [
                ("ID", volume["ID"]),
                ("Name", volume["Name"]),
                ("Namespace", volume["Namespace"]),
                ("External ID", volume["ExternalID"]),
                ("Capacity", size(volume["Capacity"])),
                ("Plugin ID", volume["PluginID"]),
                ("Provider", volume["Provider"]),
                ("Version", volume["ProviderVersion"]),
                (
                    "Schedulable",
                    true_or_false(volume["Schedulable"]) + (f" ({problem})" if problem else ""),
                ),
                ("Controllers Healthy", volume["ControllersHealthy"]),
                ("Controllers Expected", volume["ControllersExpected"]),
                ("Nodes Healthy", volume["NodesHealthy"]),
                ("Nodes Expected", volume["NodesExpected"]),
                ("Access Mode", volume["AccessMode"]),
                ("Attachment Mode", volume["AttachmentMode"]),
            ]
        )
    )
    if call.options.on("short"):
        return 0
    if volume["Topologies"]:
        section("Topologies", "\n".join(segments_of(topology) for topology in volume["Topologies"]))
    _show_attachments(volume.get("Attachments") or [], call.id_length)
    users = volume["Allocations"]
    section(
        "Allocations", allocs_table(users, call.id_length) if users else "No allocations placed"
    )
    return 0


def segments_of(topology: Row | None) -> str:
    """Format a topology's segments."""
    segments = (topology or {}).get("Segments") or {}
    return ", ".join(f"{key}={value}" for key, value in sorted(segments.items()))


def _show_attachments(attachments: list[Row], length: int) -> None:
    if not attachments:
        return
    rows = [
        [
            short(attachment["NodeID"], length),
            attachment["NodeName"],
            attachment["State"],
            ", ".join(short(alloc_id, length) for alloc_id in attachment["AllocIDs"]),
        ]
        for attachment in attachments
    ]
    section("Attachments", table("Node ID|Node Name|State|Allocations", rows))
    lines = []
    for attachment in attachments:
        if attachment["WaitingFor"]:
            lines.append(f"{attachment['NodeName']}: waiting for {attachment['WaitingFor']}")
            lines += [f"  {attachment['Resolution']}"] if attachment["Resolution"] else []
    if lines:
        section("Waiting", "\n".join(lines))


def key_values(call: Call, flag: str) -> dict[str, str]:
    """Parse a repeated `-flag key=value`. Raises UsageError."""
    parsed = [argument.partition("=") for argument in call.options.many(flag)]
    if not all(key and equals for key, equals, _ in parsed):
        raise UsageError(f"-{flag} must be in the form key=value.")
    return {key: value for key, _, value in parsed}


def request_with_secrets(call: Call, method: str, path: str, query: Query, doing: str) -> Any:
    """Send a request with the `-secret` flags in a header, and return the decoded response."""
    secrets = [f"{key}={value}" for key, value in key_values(call, "secret").items()]
    if any("," in secret or not (secret.isascii() and secret.isprintable()) for secret in secrets):
        raise UsageError(
            "-secret is sent in a header, so it must be printable ASCII without commas."
        )
    headers = {"X-Nomad-CSI-Secrets": ",".join(secrets)} if secrets else None
    response = call.client.raw(method, path, query=query, headers=headers)
    if not 200 <= response.status < 300:
        raise call.client.failed(response, doing)
    return json.loads(response.body) if response.body.strip() else None


def _read_volume(client: Client, row: Row) -> Row:
    volume: Row = client.get(_path(row["ID"]), in_namespace(row), doing="querying volume")
    return volume


def _path(volume_id: str) -> str:
    return f"/v1/volume/csi/{escaped(volume_id)}"


def true_or_false(value: bool) -> str:
    """Format a boolean as Nomad does."""
    return "true" if value else "false"
