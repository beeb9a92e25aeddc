"""The `node config` and `node meta` commands, which change a running client's settings."""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import UsageError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.id_lookup import find_node
from nomadpy.cli.core.output import pairs, say, section
from nomadpy.runtime.printable import each_line

_META = "/v1/client/metadata"
_NODE = text(
    "node-id",
    "The node's ID or ID prefix. Defaults to the node of the agent at -address.",
    "node-id",
)


@command(
    "node config [options] [<server>...]",
    "Show (-servers) or replace (-update-servers) the list of servers that a client connects to.",
    flags=(
        Flag("servers", "List the client's servers."),
        JSON,
        Flag(
            "update-servers",
            "Replace the server list with the given RPC addresses, as host or host:port.",
        ),
    ),
    operands=(0, None),
)
def config(call: Call) -> int:
    """Show or update a client's server list."""
    options = call.options
    if options.on("servers") == options.on("update-servers"):
        raise UsageError("Specify either -servers or -update-servers")
    if options.on("servers"):
        servers = call.client.get("/v1/agent/servers", doing="querying the server list")
        if not call.formatted(servers):
            say(each_line(servers))
        return 0
    if not call.operands:
        raise UsageError("Specify at least one server address")
    query = "&".join(f"address={escaped(server)}" for server in call.operands)
    call.client.put(f"/v1/agent/servers?{query}", doing="updating the server list")
    say("Updated the server list")
    return 0


@command("node meta read [options]", "Show a node's metadata.", flags=(_NODE, JSON))
def read(call: Call) -> int:
    """Show a node's metadata."""
    metadata = call.client.get(_META, _query(call.client, call), doing="querying metadata")
    if call.formatted(metadata):
        return 0
    section("All Meta", _pairs(metadata["Meta"]))
    section("Dynamic Meta", _pairs(metadata["Dynamic"]))
    section("Static Meta", _pairs(metadata["Static"]))
    return 0


@command(
    "node meta apply [options] [<key>=<value>...]",
    "Update a running node's metadata. Changes affect scheduling immediately and persist across restarts.",
    flags=(_NODE, many("unset", "A comma-separated list of keys to remove.", "keys")),
    operands=(0, None),
    examples=("nomadpy node meta apply -node-id 9d1f6a20 rack=r12",),
)
def apply(call: Call) -> int:
    """Update a node's metadata."""
    changes: dict[str, str | None] = {}
    for word in call.operands:
        key, equals, value = word.partition("=")
        if not (key and equals):
            raise UsageError(f'Expected key=value, got "{word}"')
        changes[key] = value
    for names in call.options.many("unset"):
        changes.update(dict.fromkeys(filter(None, names.split(","))))
    if not changes:
        raise UsageError("Specify at least one key=value pair or -unset key")
    query = _query(call.client, call)
    body = {"NodeID": query.get("node_id", ""), "Meta": changes}
    call.client.request("POST", _META, body=body, query=query, doing="applying metadata")
    return 0


def _query(client: Client, call: Call) -> dict[str, Any]:
    node = call.options.text("node-id")
    return {"node_id": find_node(client, node)["ID"]} if node else {}


def _pairs(metadata: dict[str, str | None] | None) -> str:
    rows = [
        (key, "<unset>" if value is None else value)
        for key, value in sorted((metadata or {}).items())
    ]
    return pairs(rows) if rows else "<none>"
