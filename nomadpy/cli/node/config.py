"""`node config` and `node meta`: what one client agent goes by, changed while it runs."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.client import Client, escaped
from nomadpy.cli.command import JSON, Call, command
from nomadpy.cli.errors import UsageError
from nomadpy.cli.flags import Flag, many, text
from nomadpy.cli.lookup import find_node
from nomadpy.cli.output import each_line, pairs, say, section

_META = "/v1/client/metadata"
_NODE = text(
    "node-id",
    "The node: its id, or a prefix of it; the agent that is asked without it.",
    "node-id",
)


@command(
    "node config [options] [<server>...]",
    "Show the servers that the agent talks to (-servers), or replace them (-update-servers).",
    flags=(
        Flag("servers", "List them."),
        JSON,
        Flag("update-servers", "Talk to these instead: host or host:port of their rpc."),
    ),
    operands=(0, None),
)
def config(call: Call) -> int:
    """Show or replace."""
    options = call.options
    if options.on("servers") == options.on("update-servers"):
        raise UsageError("Give either -servers or -update-servers")
    if options.on("servers"):
        servers = call.client.get("/v1/agent/servers", doing="querying the server list")
        if not call.formatted(servers):
            say(each_line(servers))
        return 0
    if not call.operands:
        raise UsageError("Name the servers")
    query = "&".join(f"address={escaped(server)}" for server in call.operands)
    call.client.put(f"/v1/agent/servers?{query}", doing="updating the server list")
    say("Updated the server list")
    return 0


@command("node meta read [options]", "Show the metadata of a node.", flags=(_NODE, JSON))
def read(call: Call) -> int:
    """Read."""
    found = call.client.get(_META, _query(call.client, call), doing="querying metadata")
    if call.formatted(found):
        return 0
    section("All Meta", _pairs(found["Meta"]))
    section("Dynamic Meta", _pairs(found["Dynamic"]))
    section("Static Meta", _pairs(found["Static"]))
    return 0


@command(
    "node meta apply [options] [<key>=<value>...]",
    "Change the metadata of a node while it runs. Changes outlive its restarts; jobs are placed by them at once.",
    flags=(_NODE, many("unset", "Keys to remove, with commas between them.", "keys")),
    operands=(0, None),
    examples=("nomadpy node meta apply -node-id 9d1f6a20 rack=r12",),
)
def apply(call: Call) -> int:
    """Apply."""
    changes: dict[str, str | None] = {}
    for word in call.operands:
        key, equals, value = word.partition("=")
        if not (key and equals):
            raise UsageError(f'"{word}" is not key=value')
        changes[key] = value
    for names in call.options.many("unset"):
        changes.update(dict.fromkeys(filter(None, names.split(","))))
    if not changes:
        raise UsageError("Name what is to change: key=value, or -unset key")
    query = _query(call.client, call)
    body = {"NodeID": query.get("node_id", ""), "Meta": changes}
    call.client.ask("POST", _META, body=body, query=query, doing="applying metadata")
    return 0


def _query(client: Client, call: Call) -> dict[str, Any]:
    node = call.options.text("node-id")
    return {"node_id": find_node(client, node)["ID"]} if node else {}


def _pairs(found: dict[str, str | None] | None) -> str:
    rows = [
        (key, "<unset>" if value is None else value) for key, value in sorted((found or {}).items())
    ]
    return pairs(rows) if rows else "<none>"
