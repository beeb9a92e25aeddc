"""`cluster token`: manage join tokens, and list their uses. A secret is shown only once, when its token is created."""

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.output import say, stamp_text, table, warn
from nomadpy.hcl.durations import duration_or_none


@command(
    "cluster token create [options]",
    "Create a join token, and print the command that adds a host to this cluster.",
    examples=(
        "nomadpy cluster token create",
        "nomadpy cluster token create -server -uses 2 -ttl 30m",
        "nomadpy cluster token create -pool workers",
    ),
    flags=(
        Flag("server", "Allow hosts to join as servers as well as clients."),
        text(
            "pool",
            "Only add clients to this node pool. Such a token can last long enough for a launch template.",
            "name",
        ),
        text(
            "ttl",
            "How long the token is valid. Defaults to 1h, and the maximum is 168h. With -pool, both are ten years.",
            "duration",
        ),
        number("uses", "How many hosts can use the token. Defaults to unlimited.", "num"),
        JSON,
    ),
)
def create(call: Call) -> int:
    """Create a join token."""
    pool = call.options.text("pool")
    if "pool" in call.options.given and not pool:
        raise UsageError("-pool requires the name of a node pool")
    ttl = duration_or_none(call.options.text("ttl") or "0s")
    if ttl is None:
        raise UsageError("-ttl must be a duration such as 30m or 24h")
    body = {
        "Role": "server" if call.options.on("server") else "client",
        "TTL": ttl,
        "Uses": call.options.number("uses") or 0,
        **({"NodePool": pool} if pool else {}),
    }
    created = call.client.put("/v1/cluster/join-token", body, doing="creating a join token")
    if warning := created.get("Warnings"):
        warn(f"Warning: {warning}")
    if not call.formatted(created):
        role_label = "a server" if created["Role"] == "server" else "a client"
        if pool:
            role_label += f' to node pool "{pool}"'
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
            "ID|Role|Expires|Max Uses|Joined|Node Pool",
            [
                [
                    token["ID"],
                    token["Role"],
                    stamp_text(token["ExpirationTime"]),
                    token["Uses"] or "unlimited",
                    token["Joined"],
                    token.get("NodePool") or "any",
                ]
                for token in tokens
            ],
        )
    )
    return 0


@command(
    "cluster token history [options] [<id>]",
    "List the hosts that have used join tokens, or one token, even if it was deleted. The last 10,000 uses are kept.",
    examples=("nomadpy cluster token history", "nomadpy cluster token history 3f9a1c07"),
    flags=(JSON,),
    operands=(0, 1),
)
def history(call: Call) -> int:
    """List the uses of join tokens."""
    uses = call.client.get("/v1/cluster/join-history", doing="listing the uses of join tokens")
    if call.operands:
        uses = [use for use in uses if use["TokenID"] == call.operand()]
    if call.formatted(uses):
        return 0
    fields = ("TokenID", "Role", "NodeName", "NodePool", "Address")
    rows = [[stamp_text(use["Time"]), *(use[field] for field in fields)] for use in uses]
    say(table("Time|Token|Role|Name|Node Pool|Address", rows) if rows else "No recorded joins")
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
