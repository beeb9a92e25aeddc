"""Schemas that define what each job file block can contain and how it maps to the API's JSON."""

from functools import cache
from typing import Any, NamedTuple

from nomadpy.jobspec.hcl import schema_jobs, schema_services, schema_tasks

BLOCKS = schema_jobs.BLOCKS | schema_tasks.BLOCKS | schema_services.BLOCKS
_ZEROS: dict[str, Any] = {"string": "", "bool": False}


class Field(NamedTuple):
    """One line of a schema.

    name: the name in the job file. wire: the name in the JSON. type: `string`, `int`, `duration`, and so on, or the
    name of a block schema. shape: "", "list", "map", or "by_label" (a map of blocks keyed by label).
    """

    name: str
    wire: str
    type: str
    shape: str
    required: bool

    @property
    def is_block(self) -> bool:
        """Whether the field is written as a block."""
        return self.type[0].isupper()


class Schema(NamedTuple):
    """A block's schema.

    attributes, blocks: keyed by name. label: the field that the label sets, if any. empty: the JSON for an empty
    block.
    """

    attributes: dict[str, Field]
    blocks: dict[str, Field]
    label: Field | None
    empty: dict[str, Any]


@cache
def schema(name: str) -> Schema:
    lines = BLOCKS[name].strip().splitlines()
    attributes: dict[str, Field] = {}
    blocks: dict[str, Field] = {}
    label = None
    empty: dict[str, Any] = {}
    for line in lines:
        file_name, wire, *words = line.split()
        if words == ["label"]:
            label = Field(file_name, wire, "string", "", True)
            empty[wire] = ""
            continue
        field = _field(file_name, wire, words)
        if "omitted" not in words and not wire.startswith("+"):
            empty[wire] = _zero(words)
        if file_name == "-":
            continue
        if field.is_block or (field.shape == "map" and (name, file_name) not in _ATTRIBUTE_MAPS):
            blocks[file_name] = field
        else:
            attributes[file_name] = field
    return Schema(attributes, blocks, label, empty)


_ATTRIBUTE_MAPS = {
    ("CNIConfig", "args"),
    ("IngressMiddleware", "request_headers"),
    ("IngressMiddleware", "response_headers"),
}
"""Maps that are written as an attribute."""


def _field(name: str, wire: str, words: list[str]) -> Field:
    shape = words[0] if words[0] in ("list", "map", "by_label") else ""
    kind = " ".join(word for word in words if word not in (shape, "omitted", "required"))
    return Field(name, wire, kind.rstrip("?"), shape, "required" in words)


def _zero(words: list[str]) -> Any:
    kind = words[0]
    if kind.endswith("?") or kind[0].isupper() or kind in ("list", "map", "by_label", "bytes"):
        return None
    return _ZEROS.get(kind, 0)
