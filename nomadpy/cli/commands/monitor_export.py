"""The `monitor export` command, which prints an agent's log file."""

import sys

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.alloc.files import frames
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import find_node


@command(
    "monitor export -on-disk [options]",
    "Print an agent's log file, as configured by log_file. "
    "Use -node-id or -server-id to select an agent other than the one at -address.",
    flags=(
        Flag("on-disk", "Export the log file on disk. This is the only supported source."),
        text("node-id", "The ID or ID prefix of the node to export from.", "node-id"),
        text("server-id", 'The name of the server to export from, or "leader".', "server-id"),
        text(
            "service-name", "Not supported. In Nomad, this selects a systemd journal unit.", "name"
        ),
        text("logs-since", "Not supported. In Nomad, this is used with -service-name.", "duration"),
        Flag("follow", "Not supported. To follow the log, run `nomadpy monitor`."),
    ),
)
def export(call: Call) -> int:
    """Print an agent's log file."""
    options = call.options
    node, server = options.text("node-id"), options.text("server-id")
    if node and server:
        raise CliError("-node-id and -server-id are mutually exclusive")
    query = {
        "on_disk": options.on("on-disk") or None,
        "follow": options.on("follow") or None,
        "service_name": options.text("service-name") or None,
        "logs_since": options.text("logs-since") or None,
        "node_id": find_node(call.client, node)["ID"] if node else None,
        "server_id": server or None,
    }
    out = sys.stdout.buffer
    with call.client.stream("/v1/agent/monitor/export", query, doing="exporting the log") as chunks:
        for data in frames(chunks):
            out.write(data)
    out.flush()
    return 0
