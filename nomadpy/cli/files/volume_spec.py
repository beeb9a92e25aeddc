"""Parses volume specifications from HCL or JSON, and holds the host volume examples for `volume init`."""

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.errors import CliError
from nomadpy.cli.files.csi_spec import csi_volume
from nomadpy.cli.files.spec_values import Spec, as_blocks, as_bytes, as_map, as_text, named
from nomadpy.local.text_input import Number, read_json, with_numbers

if TYPE_CHECKING:
    from nomadpy.hcl.config_parser import Document, Entry
    from nomadpy.hcl.expressions import Node


_TEXT_FIELDS = {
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
_REPLICATION = {"enabled": "Enabled", "interval": "Interval", "failover_max_age": "FailoverMaxAge"}
_CONSTRAINT = {"attribute": "LTarget", "value": "RTarget", "operator": "Operand"}
FIELDS = {
    **_TEXT_FIELDS,
    **_SIZES,
    "capability": "RequestedCapabilities",
    "constraint": "Constraints",
    "parameters": "Parameters",
    "backup": "Backup",
    "replication": "Replication",
}
"""The wire name of each field of a host volume file, except `type`."""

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

    A CSI volume has "Type": "csi". Raises CliError with `name` and the error's location.
    """
    raw = read_json(text, name) if text.lstrip().startswith("{") else _hcl(text, name)
    if "Volume" in raw and isinstance(raw["Volume"], dict):
        # An API request body.
        return dict(with_numbers(raw["Volume"]))
    kind = raw.pop("type", "host")
    if kind == "csi":
        return {"Type": "csi", **csi_volume(raw, name)}
    if kind != "host":
        raise CliError(f'{name}: unsupported type "{kind}". Use "host" or "csi".')
    volume: Spec = {}
    for key, value in raw.items():
        if key in _TEXT_FIELDS:
            volume[_TEXT_FIELDS[key]] = as_text(value, name, key)
        elif key in _SIZES:
            volume[_SIZES[key]] = as_bytes(value, name, key)
        elif key == "parameters":
            volume[FIELDS[key]] = {
                k: as_text(v, name, f"parameters.{k}") for k, v in as_map(value, name, key).items()
            }
        elif key == "capability":
            volume[FIELDS[key]] = [
                named(block, _CAPABILITY, name, key) for block in as_blocks(value, name, key)
            ]
        elif key == "backup":
            volume[FIELDS[key]] = _backup(value, name)
        elif key == "replication":
            volume[FIELDS[key]] = _replication(value, name)
        elif key == "constraint":
            volume[FIELDS[key]] = [
                _constraint(block, name) for block in as_blocks(value, name, key)
            ]
        else:
            from nomadpy.hcl.suggest import did_you_mean

            known = (*FIELDS, "type")
            hint = did_you_mean(key, known) or f"Valid fields: {', '.join(known)}."
            raise CliError(f"{name}: unknown host volume field {key!r}. {hint.strip()}")
    return volume


def _backup(value: Any, name: str) -> Spec:
    blocks = as_blocks(value, name, "backup")
    if len(blocks) != 1:
        raise CliError(f"{name}: a volume can have only one backup block")
    backup = named(blocks[0], _BACKUP, name, "backup")
    if "Keep" in backup and not re.fullmatch(r"[0-9]{1,9}", backup["Keep"]):
        raise CliError(f"{name}: backup.keep must be a number of backups")
    return backup | {"Keep": int(backup["Keep"])} if "Keep" in backup else backup


def _replication(value: Any, name: str) -> Spec:
    from nomadpy.hcl.durations import parse_duration

    blocks = as_blocks(value, name, "replication")
    if len(blocks) != 1:
        raise CliError(f"{name}: a volume can have only one replication block")
    given = named(blocks[0], _REPLICATION, name, "replication")
    if (enabled := given.pop("Enabled", "true")) not in ("true", "false"):
        raise CliError(f"{name}: replication.enabled must be true or false")
    try:
        return {"Enabled": enabled == "true"} | {
            key: parse_duration(text) for key, text in given.items()
        }
    except ValueError as error:
        raise CliError(f'{name}: replication: {error}; use a duration such as "5m"') from error


def _constraint(block: Any, name: str) -> Spec:
    constraint = named(block, _CONSTRAINT, name, "constraint")
    return {"Operand": "=", **constraint}


def _hcl(text: str, name: str) -> Spec:
    from nomadpy.hcl.config_parser import read
    from nomadpy.hcl.diagnostics import HclError

    try:
        document = read(text, name=name)
    except HclError as error:
        raise CliError(error.message) from error
    return _fields(document, document.body.entries, name, maps=("parameters",))


def _fields(
    document: Document, entries: Iterable[Entry], name: str, maps: tuple[str, ...] = ()
) -> Spec:
    """Blocks are collected in lists, except for `maps`."""
    from nomadpy.hcl.config_parser import Part

    fields: Spec = {}
    blocks: dict[str, list[Any]] = {}
    for entry in entries:
        key, value = entry.name, _value(document, entry.value, name)
        is_listed = isinstance(entry.value, Part) and entry.value.is_block and key not in maps
        if key in fields and is_listed != (key in blocks):
            raise CliError(f"{name}: {key!r} is both an attribute and a block; remove one")
        if is_listed:
            fields[key] = blocks.setdefault(key, [])
            fields[key].append(value)
        else:
            fields[key] = value
    return fields


def _value(document: Document, node: Node, name: str) -> Any:
    from nomadpy.hcl.config_parser import Part
    from nomadpy.hcl.expressions import Items, Literal

    if isinstance(node, Part):
        return _fields(document, node.entries, name)
    if isinstance(node, Items):
        return [_value(document, item, name) for item in node.items]
    if not isinstance(node, Literal):
        return None
    is_number = isinstance(node.value, int | float) and not isinstance(node.value, bool)
    return Number(document.typed(node)) if is_number else node.value
