"""The `volume snapshot` commands, which manage snapshots through a CSI plugin."""

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import UsageError
from nomadpy.cli.commands.csi_volume import (
    SECRET,
    find_volume,
    key_values,
    request_with_secrets,
    true_or_false,
)
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import many, number, text
from nomadpy.cli.core.id_lookup import Row, in_namespace
from nomadpy.cli.core.output import say, stamp, table
from nomadpy.runtime.printable import size

_SNAPSHOTS = "/v1/volumes/snapshot"


@command(
    "volume snapshot create [options] <volume> [<name>]",
    "Create a snapshot of a CSI volume with its storage provider.",
    flags=(
        many("parameter", "A parameter for the plugin. Can be repeated.", "key=value"),
        SECRET,
        VERBOSE,
    ),
    operands=(1, 2),
)
def snapshot_create(call: Call) -> int:
    """Snapshot a CSI volume."""
    volume = find_volume(call.client, call.operand())
    requested = {
        "SourceVolumeID": volume["ID"],
        "PluginID": volume["PluginID"],
        "Name": call.operand(1),
        "Parameters": key_values(call, "parameter"),
        "Secrets": key_values(call, "secret"),
    }
    response = call.client.put(
        _SNAPSHOTS, {"Snapshots": [requested]}, in_namespace(volume), doing="snapshotting volume"
    )
    say(_snapshots_table(response["Snapshots"]))
    return 0


@command(
    "volume snapshot list [options]",
    "List the snapshots that a CSI plugin's storage provider has.",
    flags=(
        text("plugin", "The plugin to query. Required if there is more than one.", "id"),
        SECRET,
        number("per-page", "The number of results per page."),
        text("page-token", "The pagination token to start from.", "token"),
        JSON,
        VERBOSE,
    ),
)
def snapshot_list(call: Call) -> int:
    """List snapshots of CSI volumes."""
    query = {
        "plugin_id": call.options.text("plugin") or _only_plugin(call.client),
        "per_page": call.options.number("per-page"),
        "next_token": call.options.text("page-token") or None,
    }
    response = request_with_secrets(call, "GET", _SNAPSHOTS, query, "querying snapshots")
    if call.formatted(response["Snapshots"]):
        return 0
    say(_snapshots_table(response["Snapshots"]) if response["Snapshots"] else "No snapshots")
    if response["NextToken"]:
        say(f"\nFor more results, add: -page-token={response['NextToken']}")
    return 0


@command(
    "volume snapshot delete [options] <plugin> <snapshot>",
    "Delete a snapshot from a CSI plugin's storage provider.",
    flags=(SECRET,),
    operands=(2, 2),
)
def snapshot_delete(call: Call) -> int:
    """Delete a snapshot of a CSI volume."""
    query = {"plugin_id": call.operand(), "snapshot_id": call.operand(1)}
    request_with_secrets(call, "DELETE", _SNAPSHOTS, query, "deleting snapshot")
    say(f'Successfully deleted snapshot "{call.operand(1)}"!')
    return 0


def _snapshots_table(snapshots: list[Row]) -> str:
    return table(
        "Snapshot ID|Volume ID|Size|Create Time|Ready?",
        [
            [
                snapshot["ID"],
                snapshot["SourceVolumeID"] or snapshot["ExternalSourceVolumeID"],
                size(snapshot["SizeBytes"]),
                stamp(snapshot["CreateTime"] * 10**9),
                true_or_false(snapshot["IsReady"]),
            ]
            for snapshot in snapshots
        ],
    )


def _only_plugin(client: Client) -> str:
    plugins = client.get("/v1/plugins", {"type": "csi"}, doing="querying plugins")
    if len(plugins) != 1:
        raise UsageError(
            "Specify the plugin with -plugin. To list plugins, run: nomadpy plugin status"
        )
    return str(plugins[0]["ID"])
