"""Write a directory's blocks as HCL that reads back to the same values. Pure."""

import contextlib
import re
from collections.abc import Iterator
from typing import Any

from nomadpy.directory.secrets import Reference
from nomadpy.hcl.config_parser import read
from nomadpy.hcl.diagnostics import HclError
from nomadpy.hcl.expressions import Literal
from nomadpy.local.specs.spec_file import Part, Schema, Spec

_BARE_KEY = re.compile(r"[A-Za-z_][\w-]*", re.ASCII)
_ESCAPES = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\t": "\\t"}


def block(kind: str, label: str, values: Spec, schema: Schema, depth: int = 0) -> str:
    """Format a block. values: in the form that `as_written` returns."""
    indent = "  " * depth
    head = f"{indent}{kind} {_quoted(label)}" if label else indent + kind
    nested = {name: part for name, part in schema.items() if isinstance(part, Part)}
    attributes = {name: value for name, value in values.items() if name and name not in nested}
    sections = ["\n".join(_assignments(attributes, depth + 1))] if attributes else []
    for name, part in nested.items():
        if name in values:
            children = values[name] if part.many else [values[name]]
            sections += [
                block(name, row.get("", ""), row, part.fields, depth + 1) for row in children
            ]
    if not sections:
        return f"{head} {{}}"
    return f"{head} {{\n{'\n\n'.join(sections)}\n{indent}}}"


def _assignments(values: Spec, depth: int) -> Iterator[str]:
    keys = {name: name if _BARE_KEY.fullmatch(name) else _quoted(name) for name in values}
    width = max(map(len, keys.values()))
    for name, value in values.items():
        yield f"{'  ' * depth}{keys[name]:{width}} = {_value(value, depth)}"


def _value(value: Any, depth: int) -> str:
    if isinstance(value, Reference):
        return f'"{value}"'
    if isinstance(value, dict):
        return f"{{\n{'\n'.join(_assignments(value, depth + 1))}\n{'  ' * depth}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_quoted, value))}]"
    if not isinstance(value, str):
        return str(value).lower()
    heredoc = f"<<EOT\n{value}EOT"
    is_printable = value.replace("\n", "").replace("\t", "").isprintable()
    return (
        heredoc
        if value.endswith("\n") and is_printable and _reads_as(heredoc, value)
        else _quoted(value)
    )


def _quoted(text: str) -> str:
    """The parser keeps `${...}` as it is, except where that is unbalanced or has escapes."""
    body = "".join(
        _ESCAPES.get(char) or (char if char.isprintable() else f"\\U{ord(char):08x}")
        for char in text
    )
    if "{" not in text or _reads_as(f'"{body}"', text):
        return f'"{body}"'
    return '"' + body.replace("$", "\\u0024").replace("%", "\\u0025") + '"'


def _reads_as(source: str, text: str) -> bool:
    with contextlib.suppress(HclError):
        entries = read(f"value = {source}\n").body.entries
        value = entries[0].value
        return len(entries) == 1 and isinstance(value, Literal) and value.value == text
    return False
