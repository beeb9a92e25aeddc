"""Read a specification file (of a namespace, quota or node pool): HCL by a schema, or JSON as the API takes it.

What an HCL file holds is named by position when it is wrong. JSON begins with a brace and is sent as it is.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from nomadpy.cli.errors import CliError
from nomadpy.cli.files.text_input import read_file, read_json, with_numbers
from nomadpy.cli.files.volume_spec import size_in_bytes

if TYPE_CHECKING:
    from nomadpy.hcl.lenient import Document, Entry
    from nomadpy.hcl.lenient import Part as Braces

Spec = dict[str, Any]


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
        return dict(with_numbers(read_json(text, name)))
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
