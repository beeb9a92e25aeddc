"""The `kv` commands. Flags and the export format follow the `consul kv` commands."""

import base64
import json
import os
import sys
from collections.abc import Iterator
from typing import Any

from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.kv import RolledBackError, transact
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import note_hidden, say_none
from nomadpy.cli.core.output import say, warn
from nomadpy.local.text_input import read_bytes, read_file
from nomadpy.runtime.printable import one_line, printable

Entry = dict[str, Any]

BATCH_KEYS = 64
BATCH_BYTES = 512 * 1024

_CHECK_INDEX = number(
    "check-index",
    "Proceed only if the key's modify index matches this value. "
    "Use 0 to require that the key does not exist.",
    "index",
)


@command(
    "kv get [options] <key>",
    "Print a key's value exactly as it is stored. Use -json to see its flags, indexes, and lock.",
    flags=(JSON,),
    operands=(1, 1),
    examples=("nomadpy kv get config/web/replicas",),
)
def get(call: Call) -> int:
    """Print a key's value."""
    key = _key(call.operand())
    try:
        entry = call.client.get("/v1/kv/entry", {"key": key}, doing="reading key")
    except ApiError as error:
        if error.code == 404 and error.body.strip() and error.has_code("not-found"):
            hint = format_command(call.client.settings, "kv list")
            raise CliError(f'Key "{key}" not found. To list keys, run: {hint}') from error
        raise
    if call.formatted(entry):
        return 0
    value = base64.b64decode(entry["Value"] or "")
    if sys.stdout.isatty():
        say(printable(value.decode(errors="backslashreplace")).removesuffix("\n"))
    else:
        sys.stdout.buffer.write(value)
        sys.stdout.flush()
    return 0


@command(
    "kv put [options] <key> [<value>|@file|-]",
    "Create or update a key.\n\n"
    "To read the value from a file, use @file, and to read it from stdin, use -. "
    "Escape a leading @ or - in a value as \\@ or \\-.",
    flags=(
        _CHECK_INDEX,
        text(
            "flags", "An unsigned 64-bit integer to store with the value. Defaults to 0.", "number"
        ),
    ),
    operands=(1, 2),
    examples=(
        "nomadpy kv put config/web/replicas 3",
        "nomadpy kv put config/web/nginx @nginx.conf",
    ),
)
def put(call: Call) -> int:
    """Write a key."""
    key, flags = _key(call.operand()), call.options.text("flags") or "0"
    if not (flags.isascii() and flags.isdecimal() and len(flags) <= 20):
        raise UsageError(f'invalid value "{flags}" for flag -flags: use an unsigned 64-bit integer')
    value = _value(call.operands[1] if len(call.operands) > 1 else "")
    operation = {"Key": key, "Value": base64.b64encode(value).decode(), "Flags": int(flags)}
    (entry,) = _write(call, operation, ("set", "cas"), doing="writing key")
    say(f'Wrote key "{key}" with modify index {entry["ModifyIndex"]}')
    return 0


@command(
    "kv delete [options] <key>",
    "Delete a key. With -recurse, delete every key that starts with the prefix.",
    flags=(_CHECK_INDEX, Flag("recurse", 'Treat the key as a prefix. Use "" to delete all keys.')),
    operands=(1, 1),
    examples=("nomadpy kv delete config/web/replicas", "nomadpy kv delete -recurse config/web/"),
)
def delete(call: Call) -> int:
    """Delete a key or a tree."""
    if not call.options.on("recurse"):
        key = _key(call.operand())
        _write(call, {"Key": key}, ("delete", "delete-cas"), doing="deleting key")
        say(f'Deleted key "{key}"')
        return 0
    if "check-index" in call.options.given:
        raise UsageError("-recurse and -check-index are mutually exclusive")
    prefix = _key(call.operand()) if call.operand() else ""
    transact(call.client, [{"Verb": "delete-tree", "Key": prefix}], doing="deleting keys")
    say(f'Deleted all keys with prefix "{prefix}"')
    return 0


@command(
    "kv list [options] [<prefix>]",
    "List keys, including those of namespaces that are shared with this one.",
    flags=(
        text("separator", 'List one level: cut each key after this string, such as "/".', "text"),
        JSON,
    ),
    operands=(0, 1),
    examples=("nomadpy kv list config/", "nomadpy kv list -separator /"),
)
def list_(call: Call) -> int:
    """List keys."""
    query = {"prefix": call.operand().lstrip("/"), "separator": call.options.text("separator")}
    keys = call.client.get("/v1/kv/keys", query, doing="listing keys")
    if call.formatted(keys):
        return 0
    if keys:
        say("\n".join(map(one_line, keys)))
    else:
        say_none(call.client, "No keys found")
        note_hidden(call.client, "keys outside its kv rules")
    return 0


@command(
    "kv export [options] [<prefix>]",
    "Print a namespace's own keys as JSON that `kv import` and `consul kv import` accept. "
    "The output is not encrypted.",
    operands=(0, 1),
    examples=("nomadpy kv export config/",),
)
def export(call: Call) -> int:
    """Export keys."""
    query = {"prefix": call.operand().lstrip("/"), "local": True}
    entries = call.client.get("/v1/kv/entries", query, doing="reading keys")
    rows = [{"key": e["Key"], "flags": e["Flags"], "value": e["Value"] or ""} for e in entries]
    say(json.dumps(rows, indent=2))
    if rows and sys.stderr.isatty() and not sys.stdout.isatty():
        warn("The export is not encrypted: its values are only base64-encoded.")
    return 0


@command(
    "kv import [options] <file|->",
    "Write the keys in a file from `kv export` or `consul kv export`, replacing existing values.",
    flags=(text("prefix", "Import the keys below this folder.", "folder"),),
    operands=(1, 1),
    examples=("nomadpy kv import keys.json",),
)
def import_(call: Call) -> int:
    """Import keys in batches, after checking the whole file."""
    directory = call.options.text("prefix").strip("/")
    operations = _parse_export(
        call.operand().removeprefix("@"), f"{directory}/" if directory else ""
    )
    done = 0
    for batch in _batches(operations):
        try:
            transact(call.client, batch, doing="importing keys")
        except CliError as error:
            raise CliError(
                f"{error}\nImported {done} of {len(operations)} keys. It is safe to run the import again."
            ) from error
        done += len(batch)
    say(f"Imported {done} {'key' if done == 1 else 'keys'}")
    return 0


def _key(word: str) -> str:
    """Like Consul's CLI, ignore a leading slash."""
    key = word.lstrip("/")
    if not key:
        raise UsageError("The key must not be empty")
    return key


def _value(word: str) -> bytes:
    if word != "-" and not word.startswith("@"):
        return os.fsencode(word[1:] if word.startswith(("\\@", "\\-")) else word)
    path = word.removeprefix("@")
    try:
        return read_bytes(path)
    except OSError as cause:
        raise CliError(f"Cannot read {path}: {cause.strerror}.") from cause


def _write(call: Call, operation: Entry, verbs: tuple[str, str], *, doing: str) -> list[Entry]:
    """Run one operation. `verbs` are those to use without and with -check-index."""
    index = call.options.number("check-index")
    operation = {**operation, "Verb": verbs[index is not None], "Index": index or 0}
    try:
        return transact(call.client, [operation], doing=doing)
    except RolledBackError as error:
        if not str(error).endswith("index is stale"):
            raise
        hint = format_command(call.client.settings, "kv get", ["-json", operation["Key"]])
        problem = f"does not have modify index {index}" if index else "already exists"
        raise CliError(
            f'Key "{operation["Key"]}" {problem}. To see its current index, run: {hint}'
        ) from error


def _parse_export(path: str, prefix: str) -> list[Entry]:
    name = "standard input" if path == "-" else path
    try:
        rows = json.loads(read_file(path))
    except (ValueError, RecursionError) as cause:
        raise CliError(f"{name} is not valid JSON: {cause}") from cause
    if not isinstance(rows, list):
        raise CliError(f"{name} must contain a JSON array, as written by `kv export`")
    operations = []
    for position, row in enumerate(rows, 1):
        try:
            operations.append(_set_operation(row, prefix))
        except ValueError as cause:
            raise CliError(f"Entry {position} of {name} is invalid: {cause}") from cause
    return operations


def _set_operation(row: Any, prefix: str) -> Entry:
    """Convert an exported entry. As in Consul, field names are case-insensitive. Raises ValueError."""
    fields = {name.lower(): value for name, value in row.items()} if isinstance(row, dict) else {}
    key, flags, value = fields.get("key"), fields.get("flags") or 0, fields.get("value") or ""
    if not isinstance(key, str) or not key.lstrip("/"):
        raise ValueError('"key" must be a nonempty string')
    if type(flags) is not int or not 0 <= flags < 2**64:
        raise ValueError('"flags" must be an unsigned 64-bit integer')
    try:
        base64.b64decode(value, validate=True)
    except TypeError, ValueError:
        raise ValueError('"value" must be a base64 string') from None
    return {"Verb": "set", "Key": prefix + key.lstrip("/"), "Flags": flags, "Value": value}


def _batches(operations: list[Entry]) -> Iterator[list[Entry]]:
    batch: list[Entry] = []
    size = 0
    for operation in operations:
        if batch and (len(batch) == BATCH_KEYS or size + len(operation["Value"]) > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(operation)
        size += len(operation["Value"])
    if batch:
        yield batch
