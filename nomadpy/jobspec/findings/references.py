"""Find runtime variables in fields that cannot resolve them."""

import re
from collections.abc import Iterator
from typing import Any

from nomadpy.jobspec.findings.blocks import CHILDREN, Block, maps, quoted
from nomadpy.jobspec.hcl.schema import Field, schema

_VARIABLE = re.compile(r"(?<!\$)\$\{\s*((?:NOMAD_|(?:attr|meta|node|secret)\.)[\w./-]+)\s*\}")
_SHELL_FLAG = re.compile(r"-[a-z]{0,8}c")
_SCHEMAS = {
    "job": "Job",
    "group": "TaskGroup",
    "volume": "VolumeRequest",
    "service": "Service",
    "task": "Task",
    "template": "Template",
    "artifact": "TaskArtifact",
    "secret": "Secret",
}
_NOT_CHECKED = {
    "job": "meta multiregion.region.meta ui.description",
    "group": "meta",
    "service": "name tags canary_tags port address meta canary_meta tagged_addresses check connect",
    "task": "config env meta user action.command action.args identity.filepath volume_mount.destination",
    "template": "source destination data",
    "artifact": "source destination options headers",
    "secret": "path",
}
"""Fields that clients resolve, and free text. Admission checks `connect`."""
_BY_SCHEDULER = re.compile(r"(constraint|affinity|spread)\.(attribute|value)|network.*host_network")
_BEFORE_TASKS = ("network.hostname", "network.dns.", "network.cni.")


def in_block(block: Block) -> Iterator[str]:
    """Yield a message for each variable that the block's own fields leave as written."""
    children = CHILDREN.get(block.kind, {})
    own_fields = {wire: value for wire, value in block.fields.items() if wire not in children}
    skipped = _NOT_CHECKED.get(block.kind, "").split()
    task_meta = {
        f"NOMAD_META_{key}".upper()
        for task in maps(block.fields.get("Tasks"))
        for key in task.get("Meta") or ()
    }
    for path, value in _values(own_fields, _SCHEMAS[block.kind], "", skipped):
        for name in _VARIABLE.findall(str(value)):
            if reason := _reason(path, name, value, task_meta):
                yield f"{quoted(f'${{{name}}}')} in {path} is not resolved{reason}"


def _reason(path: str, name: str, value: Any, task_meta: set[str]) -> str:
    if _BY_SCHEDULER.fullmatch(path):
        if name.startswith(("attr.", "meta.", "node.")):
            return ""
        return ", because the scheduler knows only the node's attributes and metadata; use an HCL variable"
    if path.startswith(_BEFORE_TASKS):
        if name.upper() in task_meta or name.startswith(("NOMAD_TASK_", "secret.")):
            return " for each task, because tasks share the network; define the value in the group's meta only"
        return ""
    is_for_shell = path == "change_script.args" and any(
        _SHELL_FLAG.fullmatch(str(word)) for word in value
    )
    if is_for_shell and name.startswith("NOMAD_"):
        return ""
    return "; use a literal value or an HCL variable"


def _values(fields: Any, kind: str, prefix: str, skipped: list[str]) -> Iterator[tuple[str, Any]]:
    """Yield the values that are set, each with its dotted name in a job file."""
    block = schema(kind)
    entries: list[Field | None] = [block.label, *block.attributes.values(), *block.blocks.values()]
    for field in filter(None, entries):
        # A job file writes static ports as `port` too.
        path = prefix + ("port" if field.name == "reserved_ports" else field.name)
        if path in skipped or not (value := fields.get(field.wire)):
            continue
        if not field.is_block:
            yield path, value
            continue
        for inner in maps(value if field.shape == "list" else [value]):
            yield from _values(inner, field.type, f"{path}.", skipped)
