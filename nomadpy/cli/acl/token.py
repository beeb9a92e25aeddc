"""`acl bootstrap` and `acl token ...`. A secret is printed only for who asked for a token."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.client import Client, escaped
from nomadpy.cli.command import JSON, Call, command
from nomadpy.cli.errors import ApiError, UsageError
from nomadpy.cli.files.text_input import read_file
from nomadpy.cli.flags import Flag, Options, many, text
from nomadpy.cli.lookup import find_by_prefix
from nomadpy.cli.output import pairs, parse_duration, say, stamp, stamp_text, table, warn

_WHOLE_ID = 36
_NAME = text("name", "A name for people.", "name")
_TYPE = text("type", "client (the default), or management, which may do everything.", "type")
_POLICY = many("policy", "A policy that the token has; may be given several times.", "name")
_ROLE_ID = many("role-id", "A role that the token has, by its ID.", "id")
_ROLE_NAME = many("role-name", "A role that the token has, by its name.", "name")


@command(
    "acl bootstrap [options] [<path>]",
    """Make the first management token of a cluster with access control. It works once.

The secret of the token may come from a file, or from standard input (-): a UUID.""",
    flags=(JSON,),
    operands=(0, 1),
    examples=("nomadpy acl bootstrap",),
)
def bootstrap(call: Call) -> int:
    """Make the first token."""
    body = {"BootstrapSecret": read_file(call.operand()).strip()} if call.operand() else None
    token = call.client.put("/v1/acl/bootstrap", body, doing="bootstrapping access control")
    if not call.formatted(token):
        show(token, secret=True)
        say(
            "\nThis token may do everything. Keep it where only operators can read it. To use it:\n\n"
            f"    export NOMAD_TOKEN={token['SecretID']}"
        )
    return 0


@command(
    "acl token create [options] [<path>]",
    """Make a token, and show its secret.

With -accessor a client token that was lost is made again as it was; its secret comes from a file, or from standard input (-).""",
    flags=(
        _NAME,
        _TYPE,
        _POLICY,
        _ROLE_ID,
        _ROLE_NAME,
        Flag("global", "Mark the token as good for every region."),
        text("ttl", "How long the token is good, such as 8h; for ever without it.", "duration"),
        text("accessor", "The accessor ID of a token that is made again.", "id"),
        JSON,
    ),
    operands=(0, 1),
    examples=("nomadpy acl token create -name ci -policy deploy -ttl 8h",),
)
def create(call: Call) -> int:
    """Make."""
    options, path, accessor = call.options, call.operand(), call.options.text("accessor")
    if bool(path) != bool(accessor):
        raise UsageError("-accessor and a file with the secret are given together, or neither")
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
    made = call.client.put("/v1/acl/token", token, doing="creating token")
    _warn_of_missing(call.client, options.many("policy"))
    if not call.formatted(made):
        show(made, secret=True)
    return 0


@command(
    "acl token update [options] <accessor>",
    "Change a token. Policies that are given replace those that it has, and so do roles.",
    flags=(_NAME, _TYPE, _POLICY, _ROLE_ID, _ROLE_NAME, JSON),
    operands=(1, 1),
)
def update(call: Call) -> int:
    """Change."""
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
    "Show a token with its secret. The beginning of its accessor ID suffices.",
    flags=(JSON,),
    operands=(1, 1),
)
def info(call: Call) -> int:
    """Show."""
    token = _read(call)
    if not call.formatted(token):
        show(token, secret=True)
    return 0


@command(
    "acl token self [options]", "Show the token that NOMAD_TOKEN or -token names.", flags=(JSON,)
)
def self_(call: Call) -> int:
    """Show the own one."""
    token = call.client.get("/v1/acl/token/self", doing="reading token")
    if not call.formatted(token):
        show(token, secret=True)
    return 0


@command("acl token list [options]", "List tokens, without their secrets.", flags=(JSON,))
def list_(call: Call) -> int:
    """List."""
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
    "Delete a token by its whole accessor ID: it opens nothing from then on.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete."""
    call.client.delete(_path(call.operand()), doing="deleting token")
    say(f"Token {call.operand()} successfully deleted")
    return 0


def show(token: dict[str, Any], *, secret: bool) -> None:
    """Print a token."""
    rows: list[tuple[str, object]] = [("Accessor ID", token["AccessorID"])]
    if secret:
        rows.append(("Secret ID", token["SecretID"]))
    roles = [f"{role['Name']} ({role['ID']})" for role in token["Roles"] or []]
    everything = token["Type"] == "management"
    rows += [
        ("Name", token["Name"]),
        ("Type", token["Type"]),
        ("Global", token["Global"]),
        ("Create Time", stamp_text(token["CreateTime"])),
        ("Expiry Time", _expiry(token.get("ExpirationTime"))),
        ("Create Index", token["CreateIndex"]),
        ("Modify Index", token["ModifyIndex"]),
        ("Policies", "n/a" if everything else ", ".join(token["Policies"] or [])),
        ("Roles", "n/a" if everything else ", ".join(roles)),
    ]
    say(pairs(rows))


def _expiry(text_: str | None) -> str:
    if not text_:
        return "never"
    shown = stamp_text(text_)
    return f"{shown} (expired)" if shown <= stamp() else shown


def _path(accessor: str) -> str:
    return f"/v1/acl/token/{escaped(accessor)}"


def _read(call: Call) -> dict[str, Any]:
    """The token whose accessor ID is the operand, or begins so."""
    accessor = call.operand()
    if len(accessor) < _WHOLE_ID:
        accessor = find_by_prefix(
            call.client,
            "/v1/acl/tokens",
            accessor,
            "Token",
            "Accessor ID|Name|Type",
            ("AccessorID", "Name", "Type"),
        )["AccessorID"]
    token: dict[str, Any] = call.client.get(_path(accessor), doing="reading token")
    return token


def _roles(options: Options) -> list[dict[str, str]]:
    by_id = [{"ID": role} for role in options.many("role-id")]
    return by_id + [{"Name": role} for role in options.many("role-name")]


def _ttl(text_: str) -> int:
    if not text_:
        return 0
    ttl = parse_duration(text_)
    if ttl is None:
        raise UsageError(f'-ttl is a duration such as 8h or 90m, not "{text_}"')
    return ttl


def _warn_of_missing(client: Client, policies: list[str]) -> None:
    """A token may have policies that are made later, or never because of a mistyped name."""
    for name in dict.fromkeys(policies):
        try:
            client.get(f"/v1/acl/policy/{escaped(name)}")
        except ApiError as error:
            if error.code == 404:
                warn(f"There is no policy {name} yet. Make it with: nomadpy acl policy apply")
