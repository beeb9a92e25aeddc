"""`monitor export`: print the log file of an agent."""

from __future__ import annotations

import sys

from nomadpy.cli.alloc.files import frames
from nomadpy.cli.command import Call, command
from nomadpy.cli.errors import CliError
from nomadpy.cli.flags import Flag, text
from nomadpy.cli.lookup import find_node


@command(
    "monitor export -on-disk [options]",
    "Print the log file of an agent (its setting log_file): of the one that is asked, or of another node or server.",
    flags=(
        Flag("on-disk", "The file is wanted; nothing else is possible here."),
        text("node-id", "The node whose file is wanted: its id, or a prefix of it.", "node-id"),
        text("server-id", 'The server whose file is wanted: its name, or "leader".', "server-id"),
        text("service-name", "The journal's unit; the agent refuses it.", "name"),
        text("logs-since", "Accepted with -service-name.", "duration"),
        Flag("follow", "Refused: `nomadpy monitor` follows the log."),
    ),
)
def export(call: Call) -> int:
    """Export."""
    options = call.options
    node, server = options.text("node-id"), options.text("server-id")
    if node and server:
        raise CliError("Name a node or a server, not both.")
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
