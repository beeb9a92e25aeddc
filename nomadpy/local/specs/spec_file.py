"""Reads namespace, quota, and node pool specifications, as schema-checked HCL or as API JSON.

HCL errors include their position. A file that starts with a brace is JSON. The API ignores unknown JSON keys, so each
one produces a warning. Otherwise, a misspelled limit would silently mean no limit.
"""

import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.config.byte_sizes import parse_size
from nomadpy.hcl.durations import format_duration
from nomadpy.local.text_input import read_file, read_json, with_numbers
from nomadpy.runtime.printable import one_line

if TYPE_CHECKING:
    from nomadpy.hcl.config_parser import Document, Entry
    from nomadpy.hcl.config_parser import Part as Braces

Spec = dict[str, Any]
_API_ONLY = frozenset({"createindex", "modifyindex", "hash", "historystart"})
"""Lowercase keys that appear in API responses but never in HCL files."""


class Field(NamedTuple):
    """An attribute. `wire` is its API name. `read` converts its value or raises ValueError with the expected type."""

    wire: str
    read: Callable[[Any], Any]
    show: Callable[[Any], Any] | None = None
    """Converts the API's value to what a file would have, if those differ."""
    keeps_empty: bool = False
    """Whether 0, false or an empty list has another meaning than no value."""


class Part(NamedTuple):
    """A block. `label` is the API name of its label ("" for none), and `many` is whether it can repeat."""

    wire: str
    fields: Schema
    label: str = ""
    many: bool = False


Schema = Mapping[str, "Field | Part"]


def read_spec(path: str, schema: Schema) -> Spec:
    """Read a specification from a file (`-` for stdin) in wire case. Raises CliError with the error's location."""
    text, name = read_file(path), "standard input" if path == "-" else path
    if text.lstrip().startswith("{"):
        return _json_spec(with_numbers(read_json(text, name)), schema, name)
    from nomadpy.hcl.config_parser import read
    from nomadpy.hcl.diagnostics import HclError

    try:
        document = read(text, name=name)
        return read_body(document.body, schema, document)
    except HclError as error:
        raise CliError(error.message) from error


def text(value: Any) -> str:
    """Read a string."""
    if isinstance(value, str):
        return value
    raise ValueError('a quoted string, such as "name"')


def number(value: Any) -> int:
    """Read an integer. Like Nomad, accept quoted integers too."""
    if isinstance(value, str) and value.removeprefix("-").isdecimal():
        return int(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    raise ValueError("an integer")


def truth(value: Any) -> bool:
    """Read a boolean."""
    if isinstance(value, bool):
        return value
    raise ValueError("true or false")


def texts(value: Any) -> list[str]:
    """Read a list of strings."""
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        return value
    raise ValueError('a list of strings, such as ["one", "two"]')


def pairs(value: Any) -> dict[str, str]:
    """Read a map of strings. Numbers and booleans are kept as written."""
    if isinstance(value, dict) and all(
        isinstance(item, str | int | float) for item in value.values()
    ):
        return {key: _written(item) for key, item in value.items()}
    raise ValueError("a block of string values")


def mebibytes(value: Any) -> int:
    """Read a number of MiB or a size such as "100 GiB", rounding up."""
    if isinstance(value, str) and not value.removeprefix("-").isdecimal():
        try:
            return -(-parse_size(value) // (1 << 20))
        except ValueError:
            raise ValueError('a number of MiB, or a size such as "10 GiB"') from None
    return number(value)


def shown_duration(value: int | str) -> str:
    """Format the API's nanoseconds as a file would, as in 1h30m."""
    text_ = value if isinstance(value, str) else format_duration(value)
    return re.sub(r"(?<=h)0m$", "", re.sub(r"(?<=m)0s$", "", text_))


def as_written(spec: Spec, schema: Schema) -> Spec:
    """Return an object from the API with a file's names and values, and without what is empty or not in the schema.

    A block's label is under the key "".
    """
    written: Spec = {}
    for name, known in schema.items():
        value = spec.get(known.wire)
        if isinstance(known, Field):
            if value or (known.keeps_empty and value is not None):
                written[name] = known.show(value) if known.show else value
        elif known.many and value:
            written[name] = [_written_block(block, known) for block in value]
        elif value and (block := _written_block(value, known)):
            written[name] = block
    return written


def _written_block(block: Spec, part: Part) -> Spec:
    label = {"": block[part.label]} if part.label else {}
    return label | as_written(block, part.fields)


def _json_spec(raw: Spec, schema: Schema, name: str) -> Spec:
    first, *others = schema.values()
    # When the HCL form is a single block, as for a node pool, the JSON form is that block's content.
    if not others and isinstance(first, Part) and first.wire not in raw:
        return _json_object(raw, first, name)
    return _json_object(raw, Part("", schema), name)


def _json_object(raw: Spec, part: Part, name: str) -> Spec:
    """Normalize known keys to the API's capitalization, and reject unknown keys that have a value."""
    fields = [*part.fields.values(), *([Field(part.label, text)] if part.label else [])]
    by_key = {field.wire.lower(): field for field in fields}
    spec: Spec = {}
    for key, value in raw.items():
        known = by_key.get(key.lower())
        if known is None and value and key.lower() not in _API_ONLY:
            names = ", ".join(field.wire for field in fields)
            raise CliError(one_line(f'{name}: unknown key "{key}". Valid keys: {names}.'))
        spec[known.wire if known else key] = _json_value(value, known, name)
    return spec


def _json_value(value: Any, known: Field | Part | None, name: str) -> Any:
    if isinstance(known, Part) and isinstance(value, dict):
        return _json_object(value, known, name)
    if isinstance(known, Part) and isinstance(value, list):
        return [
            _json_object(item, known, name) if isinstance(item, dict) else item for item in value
        ]
    return value


def _written(value: str | float) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def read_body(braces: Braces, schema: Schema, document: Document) -> Spec:
    """Read the contents of a file or a block. Raises HclError."""
    from nomadpy.hcl.config_parser import Part as Braces
    from nomadpy.hcl.suggest import did_you_mean

    spec: Spec = {}
    for entry in braces.entries:
        known = schema.get(entry.name)
        if known is None:
            hint = did_you_mean(entry.name, schema) or f"Valid keys: {', '.join(schema)}."
            raise document.error(entry, f'unknown key "{entry.name}"', hint)
        repeats = isinstance(known, Part) and known.many
        if known.wire in spec and not repeats:
            raise document.error(entry, f"{entry.name} is set more than once; remove the duplicate")
        if isinstance(known, Field):
            try:
                spec[known.wire] = known.read(_value(entry.value))
            except ValueError as problem:
                raise document.error(entry.value, f"{entry.name} must be {problem}") from None
            continue
        if not (isinstance(entry.value, Braces) and entry.value.is_block):
            raise document.error(entry, f"{entry.name} must be a block: {entry.name} {{ ... }}")
        block = _with_label(entry, known, read_body(entry.value, known.fields, document), document)
        if repeats:
            spec.setdefault(known.wire, []).append(block)
        else:
            spec[known.wire] = block
    return spec


def _with_label(entry: Entry, known: Part, block: Spec, document: Document) -> Spec:
    if len(entry.labels) != bool(known.label):
        expected = f'{entry.name} "name" {{ ... }}' if known.label else f"{entry.name} {{ ... }}"
        raise document.error(entry, f"a {entry.name} block must have the form {expected}")
    return {known.label: entry.labels[0], **block} if known.label else block


def _value(node: Any) -> Any:
    """Return a literal value. Specifications do not support other expressions."""
    from nomadpy.hcl.config_parser import Part as Braces
    from nomadpy.hcl.expressions import Items, Literal

    if isinstance(node, Literal):
        return node.value
    if isinstance(node, Items):
        return [_value(item) for item in node.items]
    if isinstance(node, Braces):
        return {entry.name: _value(entry.value) for entry in node.entries}
    raise ValueError("a literal value")
