"""Parses variable specifications from JSON or HCL, and formats variables as JSON, HCL, or a table."""

import json
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.output import pairs, stamp
from nomadpy.local.text_input import read_json, with_numbers
from nomadpy.runtime.printable import one_line

if TYPE_CHECKING:
    from nomadpy.hcl.config_parser import Document, Entry, Part

_FIELDS = {
    "namespace": "Namespace",
    "path": "Path",
    "create_index": "CreateIndex",
    "modify_index": "ModifyIndex",
    "create_time": "CreateTime",
    "modify_time": "ModifyTime",
}
_IDENTIFIER = re.compile(r"[A-Za-z_][A-Za-z0-9_-]*")

EXAMPLE = {
    "Path": "path/to/variable",
    "Items": {"key1": "value 1", "key2": "value 2"},
}


def read_spec(text: str, form: str, *, name: str) -> dict[str, Any]:
    """Parse a specification into a variable in wire case. `form` is hcl or json, and `name` is used in errors."""
    variable = _from_json(text, name) if form == "json" else _from_hcl(text, name)
    items = variable.get("Items")
    if items is not None and not (
        isinstance(items, dict) and all(isinstance(v, str) for v in items.values())
    ):
        raise CliError(f"{name}: Items must be a map of strings")
    return variable


def form_of(path: str, default: str) -> str:
    """Return hcl or json, based on the file name."""
    suffix = Path(path).suffix.lower()
    return {".json": "json", ".hcl": "hcl"}.get(suffix, default)


def _from_json(text: str, name: str) -> dict[str, Any]:
    raw = read_json(text, name)
    canonical_names = {wire.lower(): wire for wire in (*_FIELDS.values(), "Items", "Lock")}
    for key in raw:
        if key.lower() not in canonical_names and not key.startswith(("_", "$", "//")):
            from nomadpy.hcl.suggest import did_you_mean

            hint = (
                did_you_mean(key, canonical_names)
                or f"Valid fields: {', '.join(canonical_names.values())}."
            )
            raise CliError(f'{name}: unknown variable field "{key}". {hint}')
    variable = {
        canonical_names[k.lower()]: v for k, v in raw.items() if k.lower() in canonical_names
    }
    items = variable.pop("Items", None)
    variable = {key: with_numbers(value) for key, value in variable.items()}
    if isinstance(items, dict):
        # Values are strings, so keep numbers exactly as written.
        items = {
            key: str(value).lower() if isinstance(value, bool) else value
            for key, value in items.items()
        }
    return variable if items is None else {**variable, "Items": items}


def _from_hcl(text: str, name: str) -> dict[str, Any]:
    from nomadpy.hcl.config_parser import Part, read
    from nomadpy.hcl.diagnostics import HclError

    variable: dict[str, Any] = {}
    try:
        document = read(text, name=name)
        for entry in document.body.entries:
            if entry.name == "items" and not entry.labels:
                if not isinstance(entry.value, Part):
                    raise CliError(f"{name}: items must be a map")
                variable["Items"] = _items(document, entry.value)
            elif entry.name in _FIELDS and not isinstance(entry.value, Part):
                variable[_FIELDS[entry.name]] = _scalar(document, entry)
            elif entry.name != "lock":
                raise CliError(
                    f"{name}: unknown variable field {entry.name!r}. Valid fields: {', '.join(_FIELDS)}, items"
                )
    except HclError as error:
        raise CliError(error.message) from error
    return variable


def _items(document: Document, part: Part) -> dict[str, str]:
    """Return a variable's items, keeping numbers as written."""
    items: dict[str, str] = {}
    for entry in part.entries:
        if entry.name in items:
            raise CliError(
                f'{document.text.name}: "{entry.name}" is set more than once; remove the duplicate'
            )
        value = _scalar(document, entry)
        items[entry.name] = value if isinstance(value, str) else document.typed(entry.value)
    return items


def _scalar(document: Document, entry: Entry) -> Any:
    from nomadpy.hcl.expressions import Literal

    if isinstance(entry.value, Literal) and entry.value.value is not None:
        return entry.value.value
    raise CliError(f"{document.text.name}: {entry.name} must be a string")


def as_table(variable: dict[str, Any]) -> str:
    """Format a variable for display in a terminal."""
    rows: list[tuple[str, object]] = [
        ("Namespace", variable["Namespace"]),
        ("Path", variable["Path"]),
        ("Create Time", stamp(variable["CreateTime"])),
    ]
    if variable["CreateTime"] != variable["ModifyTime"]:
        rows.append(("Modify Time", stamp(variable["ModifyTime"])))
    rows.append(("Check Index", variable["ModifyIndex"]))
    lock = variable.get("Lock")
    if lock:
        rows += [("Lock TTL", lock.get("TTL", "")), ("Lock Delay", lock.get("LockDelay", ""))]
    text = pairs(rows)
    items = variable.get("Items") or {}
    if not items:
        return text
    width = max(map(len, items))
    # Keep multiline values, such as certificates, intact.
    item_lines = [
        f"{one_line(key).ljust(width)} = {items[key] or '<none>'}" for key in sorted(items)
    ]
    return "\n".join([text, "", "Items", *item_lines])


def as_json(variable: dict[str, Any]) -> str:
    """Format a variable as indented API JSON."""
    return json.dumps(variable, indent=2, ensure_ascii=False, sort_keys=True)


def as_hcl(variable: dict[str, Any]) -> str:
    """Format a variable as an HCL specification that `var put` accepts."""
    known = {name: variable[wire] for name, wire in _FIELDS.items() if variable.get(wire)}
    width = max((len(name) for name in known), default=0)
    lines = [f"{name.ljust(width)} = {_quoted(value)}" for name, value in known.items()]
    items = variable.get("Items") or {}
    bare_keys = all(_IDENTIFIER.fullmatch(key) for key in items)
    keys = {key: key if bare_keys else _quoted(key) for key in sorted(items)}
    width = max(map(len, keys.values()), default=0)
    lines += ["", "items {" if bare_keys else "items = {"]
    lines += [f"  {keys[key].ljust(width)} = {_quoted(items[key])}" for key in keys]
    return "\n".join([*lines, "}"])


def _quoted(value: Any) -> str:
    if not isinstance(value, str):
        return str(value)
    text = json.dumps(value, ensure_ascii=False)
    # Escape HCL interpolation markers by doubling them.
    return text.replace("${", "$${").replace("%{", "%%{")
