"""The `acl auth-method` commands, which configure trusted identity providers."""

import re
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import UsageError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import pairs, say, section, table, warn
from nomadpy.hcl.durations import duration_or_none
from nomadpy.local.text_input import read_file, read_json, with_numbers

TYPES = ("OIDC", "JWT")

TOKENS_REMAIN = "Tokens from earlier logins stay valid until they expire. To find and revoke them, see `nomadpy acl token list`."
_LOOPBACK_URL = re.compile(r"http://(localhost|127\.[\d.]+|\[::1\])([:/]|$)")
_FIELDS = (
    text(
        "type",
        "The method type: OIDC for browser logins, or JWT for programs that have a signed token.",
        "type",
    ),
    text("max-token-ttl", "The lifetime of tokens issued by this method, such as 8h.", "duration"),
    text(
        "token-locality",
        "Whether tokens are valid in one region (local) or in all regions (global).",
        "kind",
    ),
    text(
        "token-name-format",
        "The template for token names. Use ${value.NAME} for a mapped claim. "
        "Defaults to ${auth_method_type}-${auth_method_name}.",
        "format",
    ),
    Flag("default", "Use this method when `nomadpy login` is run without -method."),
    text(
        "config",
        "The configuration as JSON. Use @FILE to read it from a file, or - for stdin.",
        "json",
    ),
)


@command(
    "acl auth-method create [options]",
    "Create an auth method. To grant permissions to users who log in with it, run `nomadpy acl "
    "binding-rule create`.",
    flags=(
        text("name", "The auth method name. Can contain letters, digits, and dashes.", "name"),
        *_FIELDS,
        JSON,
    ),
)
def create(call: Call) -> int:
    """Create an auth method."""
    needed = ("name", "type", "max-token-ttl", "token-locality", "config")
    missing = [f"-{name}" for name in needed if not call.options.text(name)]
    if missing:
        raise UsageError(f"Missing required flags: {', '.join(missing)}")
    method = {"Name": call.options.text("name"), **_fields_from_flags(call)}
    created = call.client.put("/v1/acl/auth-method", method, doing="creating ACL auth method")
    _warn_of_plain_http(created)
    return _show(call, created)


@command(
    "acl auth-method update [options] <name>",
    "Update an auth method. Settings you omit are unchanged. "
    "The -config flag replaces the entire configuration.",
    flags=(*_FIELDS, JSON),
    operands=(1, 1),
)
def update(call: Call) -> int:
    """Update an auth method."""
    changes = _fields_from_flags(call)
    if not changes:
        raise UsageError("Please provide at least one flag to update the ACL auth method")
    before = call.client.get(_path(call), doing="reading ACL auth method")
    updated = call.client.put(_path(call), {**before, **changes}, doing="updating ACL auth method")
    _warn_of_plain_http(updated)
    return _show(call, updated)


@command(
    "acl auth-method info [options] <name>",
    "Show an auth method. Secrets are redacted.",
    flags=(JSON,),
    operands=(1, 1),
)
def info(call: Call) -> int:
    """Show an auth method."""
    return _show(call, call.client.get(_path(call), doing="reading ACL auth method"))


@command("acl auth-method list [options]", "List auth methods.", flags=(JSON,))
def list_(call: Call) -> int:
    """List auth methods."""
    methods = call.client.get("/v1/acl/auth-methods", doing="listing ACL auth methods")
    if call.formatted(methods):
        return 0
    if not methods:
        say("No ACL auth methods found")
    else:
        say(table("Name|Type|Default", [[m["Name"], m["Type"], m["Default"]] for m in methods]))
    return 0


@command(
    "acl auth-method delete [options] <name>",
    "Delete an auth method. Tokens it issued remain valid until they expire.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete an auth method."""
    call.client.delete(_path(call), doing="deleting ACL auth method")
    say(f"ACL auth method {call.operand()} successfully deleted")
    warn(TOKENS_REMAIN)
    return 0


def _warn_of_plain_http(method: dict[str, Any]) -> None:
    for name in ("OIDCDiscoveryURL", "JWKSURL"):
        url = str((method.get("Config") or {}).get(name) or "").lower()
        if url.startswith("http://") and not _LOOPBACK_URL.match(url):
            warn(
                f"Warning: {name} does not use HTTPS, so anyone who can tamper with its responses can log in as anyone."
            )


def _path(call: Call) -> str:
    return f"/v1/acl/auth-method/{escaped(call.operand())}"


def _fields_from_flags(call: Call) -> dict[str, Any]:
    """Return the fields set on the command line."""
    options = call.options
    fields: dict[str, Any] = {}
    kind, locality = options.text("type").upper(), options.text("token-locality")
    if kind:
        if kind not in TYPES:
            raise UsageError("ACL auth method type must be set to 'OIDC' or 'JWT'")
        fields["Type"] = kind
    if locality:
        if locality not in ("local", "global"):
            raise UsageError("Token locality must be set to either 'local' or 'global'")
        fields["TokenLocality"] = locality
    if options.text("max-token-ttl"):
        if not duration_or_none(options.text("max-token-ttl")):
            raise UsageError("-max-token-ttl must be a duration such as 8h or 90m")
        fields["MaxTokenTTL"] = options.text("max-token-ttl")
    if "token-name-format" in options.given:
        fields["TokenNameFormat"] = options.text("token-name-format")
    if "default" in options.given:
        fields["Default"] = options.on("default")
    if options.text("config"):
        fields["Config"] = _config(options.text("config"))
    return fields


def _config(argument: str) -> dict[str, Any]:
    if argument == "-":
        return dict(with_numbers(read_json(read_file("-"), "standard input")))
    if argument.startswith("@"):
        return dict(with_numbers(read_json(read_file(argument[1:]), argument[1:])))
    return dict(with_numbers(read_json(argument, "-config")))


def _show(call: Call, method: dict[str, Any]) -> int:
    if call.formatted(method):
        return 0
    rows = [
        ("Name", method["Name"]),
        ("Type", method["Type"]),
        ("Locality", method["TokenLocality"]),
        ("Max Token TTL", method["MaxTokenTTL"]),
        ("Token Name Format", method["TokenNameFormat"]),
        ("Default", method["Default"]),
        ("Create Index", method["CreateIndex"]),
        ("Modify Index", method["ModifyIndex"]),
    ]
    say(pairs(rows))
    config = method.get("Config") or {}
    section("Auth Method Config", pairs([(n, _line(v)) for n, v in config.items() if v]))
    return 0


def _line(value: Any) -> str:
    if isinstance(value, list):
        return ", ".join(map(str, value))
    if isinstance(value, dict):
        return "; ".join(f"{name}: {_line(item)}" for name, item in value.items() if item)
    return "true" if value is True else str(value)
