"""Parses host volume specifications from HCL or JSON, and holds the examples for `volume init`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.errors import CliError
from nomadpy.cli.files.text_input import Number, read_json, with_numbers

if TYPE_CHECKING:
    from nomadpy.hcl.config_parser import Document
    from nomadpy.hcl.expressions import Node

Spec = dict[str, Any]

_WORDS = {
    "id": "ID",
    "name": "Name",
    "namespace": "Namespace",
    "plugin_id": "PluginID",
    "node_id": "NodeID",
    "node_pool": "NodePool",
    "host_path": "HostPath",
}
_SIZES = {
    "capacity": "CapacityBytes",
    "capacity_min": "RequestedCapacityMinBytes",
    "capacity_max": "RequestedCapacityMaxBytes",
}
_CAPABILITY = {"access_mode": "AccessMode", "attachment_mode": "AttachmentMode"}
_BACKUP = {"schedule": "Schedule", "time_zone": "TimeZone", "keep": "Keep"}
_CONSTRAINT = {"attribute": "LTarget", "value": "RTarget", "operator": "Operand"}
_SIZE = re.compile(r"(\d+(?:\.\d+)?)\s*([kmgtp]?)(i?)b?", re.IGNORECASE)
_POWER = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5}

EXAMPLE_HCL = """# A directory on a node, created by the built-in mkdir plugin.
name      = "example"
namespace = "default"
type      = "host"
plugin_id = "mkdir"

# Choose a node by ID, or by node pool and constraints. Defaults to any node that has the plugin.
# node_id   = "00000000-0000-0000-0000-000000000000"
# node_pool = "default"

# The capacity to request from the plugin. mkdir does not enforce it.
# capacity_min = "1GiB"
# capacity_max = "2GiB"

# How jobs can access the volume. At least one block is required.
# access_mode: single-node-reader-only, single-node-writer, single-node-single-writer, single-node-multi-writer
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}

constraint {
  attribute = "${attr.kernel.name}"
  value     = "linux"
}

# Passed to the plugin unchanged.
parameters {
  mode = "0700"
}
"""

EXAMPLE_JSON: Spec = {
    "name": "example",
    "namespace": "default",
    "type": "host",
    "plugin_id": "mkdir",
    "capability": [{"access_mode": "single-node-writer", "attachment_mode": "file-system"}],
    "constraint": [{"attribute": "${attr.kernel.name}", "value": "linux"}],
    "parameters": {"mode": "0700"},
}


def read_spec(text: str, *, name: str) -> Spec:
    """Parse a specification into a volume in wire case. Text that starts with a brace is JSON.

    Raises CliError with `name` and the error's location.
    """
    raw = read_json(text, name) if text.lstrip().startswith("{") else _hcl(text, name)
    if "Volume" in raw and isinstance(raw["Volume"], dict):
        # An API request body.
        return dict(with_numbers(raw["Volume"]))
    kind = raw.pop("type", "host")
    if kind != "host":
        raise CliError(f'{name}: unsupported type "{kind}". Only host volumes are supported.')
    found: Spec = {}
    for key, value in raw.items():
        if key in _WORDS:
            found[_WORDS[key]] = _text(value, name, key)
        elif key in _SIZES:
            found[_SIZES[key]] = _bytes(value, name, key)
        elif key == "parameters":
            found["Parameters"] = {
                k: _text(v, name, f"parameters.{k}") for k, v in _map(value, name, key).items()
            }
        elif key == "capability":
            found["RequestedCapabilities"] = [
                _named(one, _CAPABILITY, name, key) for one in _blocks(value, name, key)
            ]
        elif key == "backup":
            found["Backup"] = _backup(value, name)
        elif key == "constraint":
            found["Constraints"] = [_constraint(one, name) for one in _blocks(value, name, key)]
        else:
            from nomadpy.hcl.suggest import did_you_mean

            known = (*_WORDS, *_SIZES, "type", "capability", "constraint", "parameters", "backup")
            hint = did_you_mean(key, known) or f"Valid fields: {', '.join(known)}."
            raise CliError(f"{name}: unknown host volume field {key!r}. {hint.strip()}")
    return found


def _backup(value: Any, name: str) -> Spec:
    blocks = _blocks(value, name, "backup")
    if len(blocks) != 1:
        raise CliError(f"{name}: a volume can have only one backup block")
    made = _named(blocks[0], _BACKUP, name, "backup")
    if "Keep" in made and not re.fullmatch(r"[0-9]{1,9}", made["Keep"]):
        raise CliError(f"{name}: backup.keep must be a number of backups")
    return made | {"Keep": int(made["Keep"])} if "Keep" in made else made


def _constraint(block: Any, name: str) -> Spec:
    made = _named(block, _CONSTRAINT, name, "constraint")
    return {"Operand": "=", **made}


def _named(block: Any, fields: dict[str, str], name: str, what: str) -> Spec:
    found = {}
    for key, value in _map(block, name, what).items():
        if key not in fields:
            raise CliError(
                f"{name}: unknown field {key!r} in {what}. Valid fields: {', '.join(fields)}"
            )
        found[fields[key]] = _text(value, name, f"{what}.{key}")
    return found


def _blocks(value: Any, name: str, what: str) -> list[Any]:
    if isinstance(value, list):
        return value
    return [_map(value, name, what)]


def _map(value: Any, name: str, what: str) -> Spec:
    if not isinstance(value, dict):
        raise CliError(f"{name}: {what} must be a block")
    return value


def _text(value: Any, name: str, key: str) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str | int | float):
        return str(value)
    raise CliError(f"{name}: {key} must be a string")


def _bytes(value: Any, name: str, key: str) -> int:
    """Read a byte count or a size with a unit. 1GiB is 2**30 bytes, and 1GB and 1G are 10**9."""
    value = value.number if isinstance(value, Number) else value
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    size = size_in_bytes(value) if isinstance(value, str) else None
    if size is None:
        raise CliError(f'{name}: {key} must be a size such as "10GiB", not {value!r}')
    return size


def size_in_bytes(text: str) -> int | None:
    """Convert a size with a unit to bytes, or return None if it is invalid. 1GiB is 2**30, and 1GB and 1G are 10**9."""
    match = _SIZE.fullmatch(text.strip())
    if match is None:
        return None
    number, unit, binary = match.groups()
    return int(float(number) * (1024 if binary else 1000) ** _POWER[unit.lower()])


def _hcl(text: str, name: str) -> Spec:
    from nomadpy.hcl.config_parser import Part, read
    from nomadpy.hcl.diagnostics import HclError

    try:
        document = read(text, name=name)
    except HclError as error:
        raise CliError(error.message) from error
    found: Spec = {}
    for entry in document.body.entries:
        value = _value(document, entry.value)
        if isinstance(entry.value, Part) and entry.value.is_block and entry.name != "parameters":
            found.setdefault(entry.name, []).append(value)
        else:
            found[entry.name] = value
    return found


def _value(document: Document, node: Node) -> Any:
    from nomadpy.hcl.config_parser import Part
    from nomadpy.hcl.expressions import Items, Literal

    if isinstance(node, Part):
        return {entry.name: _value(document, entry.value) for entry in node.entries}
    if isinstance(node, Items):
        return [_value(document, item) for item in node.items]
    if not isinstance(node, Literal):
        return None
    is_number = isinstance(node.value, int | float) and not isinstance(node.value, bool)
    return Number(document.typed(node)) if is_number else node.value
