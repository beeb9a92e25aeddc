"""The `node identity` and `node intro` commands, which manage node identities and introduction tokens."""

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.id_lookup import find_node
from nomadpy.cli.core.output import pairs, say, stamp


@command(
    "node identity get [options] <node>",
    "Show the claims in a node's signed identity.",
    flags=(JSON,),
    operands=(1, 1),
)
def get(call: Call) -> int:
    """Show a node's identity claims."""
    node = find_node(call.client, call.operand())
    response = call.client.get(
        "/v1/client/identity", {"node_id": node["ID"]}, doing="reading the node's identity"
    )
    if call.formatted(response):
        return 0
    claims = response["Claims"]
    times = {"exp", "iat", "nbf"}
    say(pairs([(k, stamp(v * 10**9) if k in times else v) for k, v in sorted(claims.items())]))
    return 0


@command(
    "node identity renew <node>",
    "Tell a node to renew its signed identity.",
    operands=(1, 1),
)
def renew(call: Call) -> int:
    """Renew a node's identity."""
    node = find_node(call.client, call.operand())
    body = {"NodeID": node["ID"]}
    call.client.put("/v1/client/identity/renew", body, doing="renewing the node's identity")
    say(f"Node {node['ID'][: call.id_length]} is renewing its identity")
    return 0


@command(
    "node intro create [options]",
    "Create an introduction token that allows one new node to join the cluster.",
    flags=(
        text("node-name", "The name the node must have. By default, any name is allowed.", "name"),
        text("node-pool", "The node pool the node must join. Defaults to `default`.", "pool"),
        text("ttl", "The token's lifetime, such as 15m.", "duration"),
        JSON,
    ),
    operands=(0, 0),
)
def introduce(call: Call) -> int:
    """Create an introduction token for a new node."""
    options = call.options
    body = {
        "NodeName": options.text("node-name"),
        "NodePool": options.text("node-pool"),
        "TTL": options.text("ttl") or 0,
    }
    path = "/v1/acl/identity/client-introduction-token"
    response = call.client.put(path, body, doing="creating an introduction token")
    if not call.formatted(response):
        say(
            f"Set client.intro_token to this token in the new node's configuration:\n\n{response['JWT']}"
        )
    return 0
