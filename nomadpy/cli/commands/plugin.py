"""The `plugin status` command, which shows CSI plugins."""

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.csi_volume import segments_of
from nomadpy.cli.commands.job.status import allocs_table
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import Row
from nomadpy.cli.core.output import pairs, say, section, short, table


@command(
    "plugin status [options] [<plugin>]",
    "List CSI plugins, or show one plugin by ID or ID prefix.",
    flags=(
        text("type", "The plugin type. Only csi is supported.", "type"),
        Flag("short", "When showing one plugin, omit its instances and allocations."),
        JSON,
        VERBOSE,
    ),
    operands=(0, 1),
    examples=("nomadpy plugin status",),
)
def status(call: Call) -> int:
    """List CSI plugins or show a plugin's status."""
    if (kind := call.options.text("type")) not in ("", "csi"):
        raise UsageError(f'Unsupported -type "{kind}". Only csi is supported.')
    requested = call.operand()
    query = {"type": "csi", "prefix": requested or None}
    rows: list[Row] = call.client.get("/v1/plugins", query, doing="querying plugins")
    if not requested:
        if not call.formatted(rows):
            say(_table(rows) if rows else "No CSI plugins")
        return 0
    matches = [row for row in rows if row["ID"] == requested][:1] or rows
    if not matches:
        raise CliError(
            f'No plugin matches "{requested}". To list plugins, run: nomadpy plugin status'
        )
    if len(matches) > 1:
        raise CliError(f"{requested!r} matches multiple plugins.\n\n{_table(matches)}")
    path = f"/v1/plugin/csi/{escaped(matches[0]['ID'])}"
    plugin: Row = call.client.get(path, doing="querying plugin")
    if not call.formatted(plugin):
        _show(call, plugin)
    return 0


def _table(rows: list[Row]) -> str:
    return table(
        "ID|Provider|Controllers Healthy/Expected|Nodes Healthy/Expected",
        [
            [
                row["ID"],
                row["Provider"],
                f"{row['ControllersHealthy']}/{row['ControllersExpected']}",
                f"{row['NodesHealthy']}/{row['NodesExpected']}",
            ]
            for row in rows
        ],
    )


def _show(call: Call, plugin: Row) -> None:
    say(
        pairs(
            [
                ("ID", plugin["ID"]),
                ("Namespace", plugin.get("Namespace", "")),
                ("Provider", plugin["Provider"]),
                ("Version", plugin["Version"]),
                ("Controllers Healthy", plugin["ControllersHealthy"]),
                ("Controllers Expected", plugin["ControllersExpected"]),
                ("Nodes Healthy", plugin["NodesHealthy"]),
                ("Nodes Expected", plugin["NodesExpected"]),
            ]
        )
    )
    if call.options.on("short"):
        return
    instances = [
        [
            short(node_id, call.id_length),
            kind,
            segments_of((info.get("NodeInfo") or {}).get("AccessibleTopology")),
            info["HealthDescription"] or "starting",
        ]
        for kind, field in (("controller", "Controllers"), ("node", "Nodes"))
        for node_id, info in (plugin[field] or {}).items()
    ]
    if instances:
        section("Instances", table("Node ID|Type|Topology|Last Report", instances))
    allocs = plugin["Allocations"]
    section(
        "Allocations", allocs_table(allocs, call.id_length) if allocs else "No allocations placed"
    )
