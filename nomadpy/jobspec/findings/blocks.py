"""Walk the blocks of a job as it was submitted, before defaults and implied constraints are added."""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from nomadpy.hcl.durations import go_quote

Fields = Mapping[str, Any]
Lines = list[tuple[int, str]]
"""Strings, each with its line in a template or 0."""

MAX_QUOTED = 200
"""The maximum length of a name or value quoted in a finding."""

CHILDREN: dict[str, dict[str, tuple[str, str]]] = {
    "job": {"TaskGroups": ("group", "Name")},
    "group": {
        "Volumes": ("volume", "Name"),
        "Services": ("service", "Name"),
        "Tasks": ("task", "Name"),
    },
    "task": {
        "Services": ("service", "Name"),
        "Templates": ("template", "DestPath"),
        "Artifacts": ("artifact", "RelativeDest"),
        "Secrets": ("secret", "Name"),
    },
}
"""For each kind of block: the fields that hold other blocks, with their kind and the field that labels them."""


class Block(NamedTuple):
    """A block in a job.

    kind: its HCL name. fields: in wire case. place: the prefix for its findings. group, task: the enclosing group
    and task.
    """

    kind: str
    fields: Fields
    place: str = ""
    group: str = ""
    task: str = ""

    def finding(self, message: str, line: int = 0) -> str:
        """Format a finding. line: the line within a template, or 0."""
        return f"{self.place}line {line}: {message}" if line else f"{self.place}{message}"

    def text(self, name: str) -> str:
        """A field's value, "" if it is not set."""
        return str(self.fields.get(name) or "")

    def lines(self) -> Lines:
        """Return this block's strings, excluding its children's, each with its template line or 0.

        Comment lines in templates are skipped.
        """
        children = CHILDREN.get(self.kind, {})
        rows: Lines = []
        for name, value in self.fields.items():
            if not value or name in children:
                continue
            if name == "EmbeddedTmpl":
                numbered = enumerate(self.text(name).split("\n"), 1)
                rows += [line for line in numbered if not line[1].lstrip().startswith(("#", "//"))]
            elif isinstance(value, str):
                rows.append((0, value))
            elif name in ("Constraints", "Affinities"):
                # These operators are meant for nodes without the attribute.
                rules = [
                    r for r in maps(value) if r.get("Operand") not in ("is_not_set", "!=", "not")
                ]
                rows += _strings(rules)
            elif isinstance(value, dict | list):
                rows += _strings([list(value), value] if name == "Env" else value)
        return rows


def quoted(text: str) -> str:
    """Quote user input on one line, truncated to MAX_QUOTED."""
    return go_quote(text[:MAX_QUOTED])


def maps(value: Any) -> list[Fields]:
    """The blocks in a list field, which may be null or hold nulls."""
    return [item for item in value or () if isinstance(item, dict)]


def blocks_of(job: Fields) -> list[Block]:
    """The job and all blocks in it, parents first."""
    return list(_walk(Block("job", job)))


def _walk(block: Block) -> Iterator[Block]:
    yield block
    for name, (kind, label_field) in CHILDREN.get(block.kind, {}).items():
        value = block.fields.get(name)
        if not value:
            continue
        if isinstance(value, dict):
            value = [{**(item or {}), label_field: key} for key, item in value.items()]
        for fields in maps(value):
            label = str(fields.get(label_field) or "")
            yield from _walk(
                Block(
                    kind,
                    fields,
                    f"{block.place}{kind} {quoted(label)}: " if label else f"{block.place}{kind}: ",
                    label if kind == "group" else block.group,
                    label if kind == "task" else block.task,
                )
            )


def _strings(value: Any) -> Lines:
    """Return the nonempty strings in nested lists and maps, each with line number 0."""
    strings: Lines = []
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, str):
            if item:
                strings.append((0, item))
        elif isinstance(item, dict):
            pending += reversed(item.values())
        elif isinstance(item, list):
            pending += reversed(item)
    return strings
