"""`node identity` and `node intro`: signed tokens of nodes, and of those that are to join."""

from __future__ import annotations

from nomadpy.cli.command import JSON, Call, command
from nomadpy.cli.flags import text
from nomadpy.cli.lookup import find_node
from nomadpy.cli.output import pairs, say, stamp


@command(
    "node identity get [options] <node>",
    "Show what the signed identity of a node says.",
    flags=(JSON,),
    operands=(1, 1),
)
def get(call: Call) -> int:
    """Print the claims."""
    node = find_node(call.client, call.operand())
    found = call.client.get(
        "/v1/client/identity", {"node_id": node["ID"]}, doing="reading the node's identity"
    )
    if call.formatted(found):
        return 0
    claims = found["Claims"]
    times = {"exp", "iat", "nbf"}
    say(pairs([(k, stamp(v * 10**9) if k in times else v) for k, v in sorted(claims.items())]))
    return 0


@command(
    "node identity renew <node>",
    "Have a node ask for another signed identity.",
    operands=(1, 1),
)
def renew(call: Call) -> int:
    """Ask the node."""
    node = find_node(call.client, call.operand())
    body = {"NodeID": node["ID"]}
    call.client.put("/v1/client/identity/renew", body, doing="renewing the node's identity")
    say(f"Node {node['ID'][: call.id_length]} renews its identity")
    return 0


@command(
    "node intro create [options]",
    "Make a token with which one new node may join the cluster.",
    flags=(
        text("node-name", "The name that the node must have; without it any.", "name"),
        text("node-pool", "The node pool that the node must be in; without it `default`.", "pool"),
        text("ttl", "How long the token is good, such as 15m.", "duration"),
        JSON,
    ),
    operands=(0, 0),
)
def introduce(call: Call) -> int:
    """Print the token."""
    options = call.options
    body = {
        "NodeName": options.text("node-name"),
        "NodePool": options.text("node-pool"),
        "TTL": options.text("ttl") or 0,
    }
    path = "/v1/acl/identity/client-introduction-token"
    answer = call.client.put(path, body, doing="making an introduction token")
    if not call.formatted(answer):
        say(f"Start the new node with: nomadpy agent -client-intro-token=TOKEN\n\n{answer['JWT']}")
    return 0
