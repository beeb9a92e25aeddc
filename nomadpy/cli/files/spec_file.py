"""Read a specification file (of a namespace, quota or node pool): HCL by a schema, or JSON as the API takes it.

What an HCL file holds is named by position when it is wrong. JSON begins with a brace. The API ignores its unknown keys, so
each gets a warning: a misspelled limit would otherwise silently be no limit.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from nomadpy.cli.errors import CliError
from nomadpy.cli.files.text_input import read_file, read_json, with_numbers
from nomadpy.cli.files.volume_spec import size_in_bytes
from nomadpy.cli.output import warn
from nomadpy.printable import one_line

if TYPE_CHECKING:
    from nomadpy.hcl.lenient import Document, Entry
    from nomadpy.hcl.lenient import Part as Braces

Spec = dict[str, Any]
_API_ONLY = frozenset(
    {"createindex", "modifyindex", "hash", "requiredextraclaims", "optionalextraclaims"}
)
"""Keys of the API's answers that no HCL file has, in lower case."""


class Field(NamedTuple):
    """An attribute. wire: its name in the API. read: makes its value; raises ValueError that says what it must be."""

    wire: str
    read: Callable[[Any], Any]


class Part(NamedTuple):
    """A block. label: the wire name of its label, "" for none. many: whether there may be several."""

    wire: str
    fields: Schema
    label: str = ""
    many: bool = False


Schema = Mapping[str, "Field | Part"]


def read_spec(path: str, schema: Schema) -> Spec:
    """What a file (`-`: standard input) describes, in wire case. Raises CliError that says where it is wrong."""
    text, name = read_file(path), "standard input" if path == "-" else path
    if text.lstrip().startswith("{"):
        return _json_spec(with_numbers(read_json(text, name)), schema, name)
    from nomadpy.hcl.faults import HclFaultsError
    from nomadpy.hcl.lenient import read

    try:
        document = read(text, name=name)
        return _body(document.body, schema, document)
    except HclFaultsError as error:
        raise CliError(error.message) from error


def text(value: Any) -> str:
    """Text."""
    if isinstance(value, str):
        return value
    raise ValueError('text in quotes, such as "name"')


def number(value: Any) -> int:
    """A whole number; in quotes too, as Nomad reads it."""
    if isinstance(value, str) and value.removeprefix("-").isdecimal():
        return int(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    raise ValueError("a whole number")


def truth(value: Any) -> bool:
    """true or false."""
    if isinstance(value, bool):
        return value
    raise ValueError("true or false")


def texts(value: Any) -> list[str]:
    """A list of texts."""
    if isinstance(value, list) and all(isinstance(one, str) for one in value):
        return value
    raise ValueError('a list of texts, such as ["one", "two"]')


def pairs(value: Any) -> dict[str, str]:
    """A map of texts; numbers and truth values are taken as they are written."""
    if isinstance(value, dict) and all(
        isinstance(one, str | int | float) for one in value.values()
    ):
        return {key: _written(one) for key, one in value.items()}
    raise ValueError("a block of texts")


def mebibytes(value: Any) -> int:
    """MiB, or text with a unit such as "100 GiB"; what is begun counts whole."""
    if isinstance(value, str) and not value.removeprefix("-").isdecimal():
        size = size_in_bytes(value)
        if size is None:
            raise ValueError('a number of MiB, or a size such as "10 GiB"')
        return -(-size // (1 << 20))
    return number(value)


def _json_spec(raw: Spec, schema: Schema, name: str) -> Spec:
    first, *others = schema.values()
    # Where the HCL file is a single block, as for a node pool, JSON has its content.
    if not others and isinstance(first, Part) and first.wire not in raw:
        return _json_object(raw, first, name)
    return _json_object(raw, Part("", schema), name)


def _json_object(raw: Spec, part: Part, name: str) -> Spec:
    """The object with known keys in the API's letter case. Warns of unknown keys that have a value."""
    fields = [*part.fields.values(), *([Field(part.label, text)] if part.label else [])]
    by_key = {field.wire.lower(): field for field in fields}
    found: Spec = {}
    for key, value in raw.items():
        known = by_key.get(key.lower())
        if known is None and value and key.lower() not in _API_ONLY:
            names = ", ".join(field.wire for field in fields)
            warn(one_line(f'{name}: the key "{key}" has no effect. Known here: {names}.'))
        found[known.wire if known else key] = _json_value(value, known, name)
    return found


def _json_value(value: Any, known: Field | Part | None, name: str) -> Any:
    if isinstance(known, Part) and isinstance(value, dict):
        return _json_object(value, known, name)
    if isinstance(known, Part) and isinstance(value, list):
        return [_json_object(one, known, name) if isinstance(one, dict) else one for one in value]
    return value


def _written(value: str | float) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _body(braces: Braces, schema: Schema, document: Document) -> Spec:
    from nomadpy.hcl.lenient import Part as Braces
    from nomadpy.hcl.suggest import did_you_mean

    found: Spec = {}
    for entry in braces.entries:
        known = schema.get(entry.name)
        if known is None:
            hint = did_you_mean(entry.name, schema) or f"Known here: {', '.join(schema)}."
            raise document.error(entry, f'there is no "{entry.name}" here', hint)
        many = isinstance(known, Part) and known.many
        if known.wire in found and not many:
            raise document.error(entry, f"{entry.name} is given twice; keep one of them")
        if isinstance(known, Field):
            try:
                found[known.wire] = known.read(_value(entry.value))
            except ValueError as fault:
                raise document.error(entry.value, f"{entry.name} must be {fault}") from None
            continue
        if not (isinstance(entry.value, Braces) and entry.value.is_block):
            raise document.error(entry, f"{entry.name} is a block: write {entry.name} {{ ... }}")
        made = _labelled(entry, known, _body(entry.value, known.fields, document), document)
        if many:
            found.setdefault(known.wire, []).append(made)
        else:
            found[known.wire] = made
    return found


def _labelled(entry: Entry, known: Part, made: Spec, document: Document) -> Spec:
    if len(entry.labels) != bool(known.label):
        wanted = f'{entry.name} "name" {{ ... }}' if known.label else f"{entry.name} {{ ... }}"
        raise document.error(entry, f"a {entry.name} block is written {wanted}")
    return {known.label: entry.labels[0], **made} if known.label else made


def _value(node: Any) -> Any:
    """A plain value; anything else of the language means nothing in a specification."""
    from nomadpy.hcl.expressions import Items, Literal
    from nomadpy.hcl.lenient import Part as Braces

    if isinstance(node, Literal):
        return node.value
    if isinstance(node, Items):
        return [_value(one) for one in node.items]
    if isinstance(node, Braces):
        return {entry.name: _value(entry.value) for entry in node.entries}
    raise ValueError("a plain value")
