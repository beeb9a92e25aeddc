"""The `acl bootstrap`, `acl token` and `job token` commands. Secrets are printed only when a specific token is requested."""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, UsageError
from nomadpy.api_client.routes.run_tokens import create_run_token
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, Options, many, text
from nomadpy.cli.core.id_lookup import exact_id, find_by_prefix, rows_named
from nomadpy.cli.core.output import pairs, say, stamp, stamp_text, table, warn
from nomadpy.hcl.durations import duration_or_none
from nomadpy.local.text_input import read_file

_FULL_ID_LENGTH = 36
_NAME = text("name", "A human-readable name for the token.", "name")
_TYPE = text("type", "The token type: client (the default) or management (full access).", "type")
_TTL = text(
    "ttl",
    "The token's lifetime, such as 8h. By default, the token never expires.",
    "duration",
)
_POLICY = many("policy", "A policy to attach to the token. Can be repeated.", "name")
_ROLE_ID = many("role-id", "The ID of a role to attach to the token.", "id")
_ROLE_NAME = many("role-name", "The name of a role to attach to the token.", "name")


@command(
    "acl bootstrap [options] [<path>]",
    "Create the initial management token for a cluster with ACLs enabled. You can do this only once.\n\n"
    "To set the token's secret, pass a file that contains a UUID, or - to read it from stdin.",
    flags=(JSON,),
    operands=(0, 1),
    examples=("nomadpy acl bootstrap",),
)
def bootstrap(call: Call) -> int:
    """Create the initial management token."""
    body = {"BootstrapSecret": read_file(call.operand()).strip()} if call.operand() else None
    token = call.client.put("/v1/acl/bootstrap", body, doing="bootstrapping ACLs")
    if not call.formatted(token):
        show(token, secret=True)
        say(
            "\nThis token has full access. Store it where only operators can read it. To use it:\n\n"
            f"    export NOMAD_TOKEN={token['SecretID']}"
        )
    return 0


@command(
    "acl token create [options] [<path>]",
    "Create a token and print its secret.\n\n"
    "To recreate a lost client token, pass its accessor ID with -accessor and a file that contains its "
    "secret. Use - to read the secret from stdin.",
    flags=(
        _NAME,
        _TYPE,
        _POLICY,
        _ROLE_ID,
        _ROLE_NAME,
        Flag("global", "Make the token valid in all regions."),
        _TTL,
        text("accessor", "The accessor ID of the token to recreate.", "id"),
        JSON,
    ),
    operands=(0, 1),
    examples=("nomadpy acl token create -name ci -policy deploy -ttl 8h",),
)
def create(call: Call) -> int:
    """Create a token."""
    options, path, accessor = call.options, call.operand(), call.options.text("accessor")
    if bool(path) != bool(accessor):
        raise UsageError("-accessor and a secret file must be specified together")
    token: dict[str, Any] = {
        "Name": options.text("name"),
        "Type": options.text("type") or "client",
        "Global": options.on("global"),
        "Policies": options.many("policy") or None,
        "Roles": _roles(options) or None,
        "ExpirationTTL": _ttl(options.text("ttl")),
    }
    if accessor:
        token |= {"AccessorID": accessor, "SecretID": read_file(path).strip()}
    created = call.client.put("/v1/acl/token", token, doing="creating token")
    _warn_of_missing(call.client, options.many("policy"))
    if not call.formatted(created):
        show(created, secret=True)
    return 0


@command(
    "job token [options] <job>",
    "Create a token that can only start, read, retry, cancel and delete one job's runs, and print its secret. "
    "This requires a management token.",
    flags=(_NAME, _TTL, JSON),
    operands=(1, 1),
    examples=("nomadpy job token transcode",),
)
def for_job(call: Call) -> int:
    """Create a token for one job's runs."""
    ttl_ns = _ttl(call.options.text("ttl"))
    token = create_run_token(
        call.client, call.operand(), name=call.options.text("name"), ttl_ns=ttl_ns
    )
    if not call.formatted(token):
        say(token["SecretID"])
        warn(f"To revoke this token, run: nomadpy acl token delete {token['AccessorID']}")
    return 0


@command(
    "acl token update [options] <accessor>",
    "Update a token. Any policies or roles you specify replace the current ones.",
    flags=(_NAME, _TYPE, _POLICY, _ROLE_ID, _ROLE_NAME, JSON),
    operands=(1, 1),
)
def update(call: Call) -> int:
    """Update a token."""
    options = call.options
    token = _read(call)
    token["Name"] = options.text("name") or token["Name"]
    if options.text("type") not in ("", token["Type"]):
        token |= {"Type": options.text("type"), "Policies": None, "Roles": None}
    token["Policies"] = options.many("policy") or token["Policies"]
    token["Roles"] = _roles(options) or token["Roles"]
    changed = call.client.put(_path(token["AccessorID"]), token, doing="updating token")
    _warn_of_missing(call.client, options.many("policy"))
    if not call.formatted(changed):
        show(changed, secret=False)
    return 0


@command(
    "acl token info [options] <accessor>",
    "Show a token, including its secret. You can use a prefix of the accessor ID.",
    flags=(JSON,),
    operands=(1, 1),
)
def info(call: Call) -> int:
    """Show a token."""
    token = _read(call)
    if not call.formatted(token):
        show(token, secret=True)
    return 0


@command("acl token self [options]", "Show the token in NOMAD_TOKEN or -token.", flags=(JSON,))
def self_(call: Call) -> int:
    """Show your token."""
    token = call.client.get("/v1/acl/token/self", doing="reading token")
    if not call.formatted(token):
        show(token, secret=True)
    return 0


@command("acl token list [options]", "List tokens. Secrets are not shown.", flags=(JSON,))
def list_(call: Call) -> int:
    """List tokens."""
    tokens = call.client.get("/v1/acl/tokens", doing="listing tokens")
    if call.formatted(tokens):
        return 0
    if not tokens:
        say("No tokens found")
        return 0
    rows = [
        [t["Name"], t["Type"], t["Global"], t["AccessorID"], _expiry(t.get("ExpirationTime"))]
        for t in tokens
    ]
    say(table("Name|Type|Global|Accessor ID|Expires", rows))
    return 0


@command(
    "acl token delete [options] <accessor>",
    "Delete a token, revoking its access immediately. Requires the full accessor ID.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete a token."""
    call.client.delete(
        _path(exact_id(call.client, "/v1/acl/tokens", call.operand(), "AccessorID")),
        doing="deleting token",
    )
    say(f"Token {call.operand()} successfully deleted")
    return 0


def show(token: dict[str, Any], *, secret: bool) -> None:
    """Print a token."""
    rows: list[tuple[str, object]] = [("Accessor ID", token["AccessorID"])]
    if secret:
        rows.append(("Secret ID", token["SecretID"]))
    roles = [f"{role['Name']} ({role['ID']})" for role in token["Roles"] or []]
    is_management = token["Type"] == "management"
    rows += [
        ("Name", token["Name"]),
        ("Type", token["Type"]),
        ("Global", token["Global"]),
        ("Create Time", stamp_text(token["CreateTime"])),
        ("Expiry Time", _expiry(token.get("ExpirationTime"))),
        ("Create Index", token["CreateIndex"]),
        ("Modify Index", token["ModifyIndex"]),
        ("Policies", "n/a" if is_management else ", ".join(token["Policies"] or [])),
        ("Roles", "n/a" if is_management else ", ".join(roles)),
    ]
    say(pairs(rows))


def _expiry(text_: str | None) -> str:
    if not text_:
        return "never"
    formatted = stamp_text(text_)
    return f"{formatted} (expired)" if formatted <= stamp() else formatted


def _path(accessor: str) -> str:
    return f"/v1/acl/token/{escaped(accessor)}"


def _read(call: Call) -> dict[str, Any]:
    """Return the token that has the operand as its name, accessor ID, or accessor ID prefix."""
    accessor = call.operand()
    if len(accessor) < _FULL_ID_LENGTH:
        accessor = find_by_prefix(
            call.client,
            "/v1/acl/tokens",
            accessor,
            "Token",
            "Accessor ID|Name|Type",
            ("AccessorID", "Name", "Type"),
            lambda: rows_named(call.client, "/v1/acl/tokens", call.operand()),
        )["AccessorID"]
    token: dict[str, Any] = call.client.get(_path(accessor), doing="reading token")
    return token


def _roles(options: Options) -> list[dict[str, str]]:
    by_id = [{"ID": role} for role in options.many("role-id")]
    return by_id + [{"Name": role} for role in options.many("role-name")]


def _ttl(text_: str) -> int:
    if not text_:
        return 0
    ttl = duration_or_none(text_)
    if ttl is None:
        raise UsageError(f'-ttl must be a duration such as 8h or 90m, not "{text_}"')
    return ttl


def _warn_of_missing(client: Client, policies: list[str]) -> None:
    """Warn about policies that do not exist. They may be created later, or the name may be a typo."""
    for name in dict.fromkeys(policies):
        try:
            client.get(f"/v1/acl/policy/{escaped(name)}")
        except ApiError as error:
            if error.code == 404:
                warn(
                    f"Policy {name} does not exist yet. To create it, run: nomadpy acl policy apply {name} FILE"
                )
