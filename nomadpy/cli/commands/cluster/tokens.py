"""`cluster token`: create, list and delete join tokens. A secret is shown only once, when its token is created."""

from __future__ import annotations

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, UsageError, number, text
from nomadpy.cli.core.output import parse_duration, say, stamp_text, table


@command(
    "cluster token create [options]",
    "Create a join token, and print the command that adds a host to this cluster.",
    examples=(
        "nomadpy cluster token create",
        "nomadpy cluster token create -server -uses 2 -ttl 30m",
    ),
    flags=(
        Flag("server", "Allow hosts to join as servers as well as clients."),
        text(
            "ttl", "How long the token is valid. Defaults to 1h; the maximum is 168h.", "duration"
        ),
        number("uses", "How many hosts can use the token. Defaults to unlimited.", "num"),
        JSON,
    ),
)
def create(call: Call) -> int:
    """Create a join token."""
    ttl = parse_duration(call.options.text("ttl") or "1h")
    if ttl is None:
        raise UsageError("-ttl must be a duration such as 30m or 24h")
    body = {
        "Role": "server" if call.options.on("server") else "client",
        "TTL": ttl,
        "Uses": call.options.number("uses") or 0,
    }
    created = call.client.put("/v1/cluster/join-token", body, doing="creating a join token")
    if not call.formatted(created):
        role_label = "a server" if created["Role"] == "server" else "a client"
        say(
            f"To add {role_label}, run this on it before {stamp_text(created['ExpirationTime'])}:\n\n"
            f"    nomadpy cluster join {created['Token']}"
        )
    return 0


@command(
    "cluster token list [options]",
    "List join tokens. Secrets are not shown.",
    examples=("nomadpy cluster token list",),
    flags=(JSON,),
)
def list_(call: Call) -> int:
    """List join tokens."""
    tokens = call.client.get("/v1/cluster/join-tokens", doing="listing join tokens")
    if call.formatted(tokens):
        return 0
    if not tokens:
        say("No join tokens")
        return 0
    say(
        table(
            "ID|Role|Expires|Max Uses|Joined",
            [
                [
                    token["ID"],
                    token["Role"],
                    stamp_text(token["ExpirationTime"]),
                    token["Uses"] or "unlimited",
                    token["Joined"],
                ]
                for token in tokens
            ],
        )
    )
    return 0


@command(
    "cluster token delete <id>",
    "Delete a join token. Hosts that have already joined are not affected.",
    examples=("nomadpy cluster token delete 3f9a1c07",),
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete a join token."""
    name = call.operand()
    if not name.strip():
        raise CliError("A join token ID is required. To find it, run: nomadpy cluster token list")
    call.client.delete(f"/v1/cluster/join-token/{escaped(name)}", doing="deleting the join token")
    say(f"Deleted join token {name}")
    return 0
