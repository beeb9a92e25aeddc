"""Adds file names and line numbers to job warnings and errors, based on the location each message starts with."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.body_parser import parse_body
from nomadpy.hcl.diagnostics import DiagnosticError, NamedText
from nomadpy.jobspec.findings.blocks import CHILDREN
from nomadpy.jobspec.parsing import document
from nomadpy.runtime.errors import NomadError

_STRING = r'"(?:[^"\\]|\\.)*"'
_STEP = re.compile(
    rf"(group|task|service|volume|template|artifact|secret|config)(?: ({_STRING}))?: "
    # Validation errors shared with Nomad.
    rf"|(Task group|Task|Service|service|Group) ({_STRING}|\S+) (?:validation failed|has warnings): "
)
_TEMPLATE_LINE = re.compile(r"line (\d+): ")
_QUOTED = re.compile(r"""(?<!\w)["']([^"'\s][^"']*)["']""")
_BULLET = re.compile(r"^([ \t]*\* )(.*)$", re.MULTILINE)
_LABEL_ATTRIBUTES = {"service": "name", "template": "destination", "artifact": "destination"}


@dataclass
class _Section:
    """A block in the file. `text_line` is where a template's text starts, and `is_inline` is whether it continues there."""

    kind: str
    label: str
    first: int
    last: int
    children: list[_Section] = field(default_factory=list)
    text_line: int = 0
    is_inline: bool = False

    def below(self, kind: str) -> Iterator[_Section]:
        """Return direct children of a kind, followed by deeper descendants of that kind."""
        yield from (child for child in self.children if child.kind == kind)
        for child in self.children:
            yield from child.below(kind)


class JobLines:
    """Locates messages in one job file. `source_format` is hcl2, json, or yaml."""

    def __init__(self, name: str, text: str, source_format: str) -> None:
        self._name = name
        self._source = NamedText(name, text)
        self._lines = text.split("\n")
        self._root = _Section("file", "", 1, len(self._lines))
        try:
            if source_format == "hcl2":
                self._root.children = self._hcl_sections(parse_body(text))
            else:
                read = document.read_json if source_format == "json" else document.read_yaml
                self._add_entries(self._root, "job", read(text, name))
        except DiagnosticError, NomadError:
            # HCL's JSON syntax is more permissive than JSON, so locate its messages by their quoted text only.
            self._root.children = []

    def annotate(self, text: str) -> str:
        """Prefix the `* ` items of a list of warnings or errors with `FILE:LINE: `, where the line is known."""
        return _BULLET.sub(lambda item: item[1] + self.located(item[2]), text)

    def located(self, message: str) -> str:
        """Return a message with its location prefix."""
        line = self._line_of(message)
        return f"{self._name}:{line}: {message}" if line else message

    def _line_of(self, message: str) -> int:
        steps: list[tuple[str, str]] = []
        while step := _STEP.match(message):
            kind = (step[1] or step[3]).lower().removeprefix("task ")
            steps.append((kind, _unquoted(step[2] or step[4] or "")))
            message = message[step.end() :]
        # A message that starts with an attribute and its value is about that attribute.
        is_assignment = bool(re.match(r"\w+ = \d", message))
        quoted = None if is_assignment else _QUOTED.search(message)
        word = quoted[1] if quoted else message.partition(" ")[0].rstrip(":").rpartition(".")[2]
        section = self._root
        for kind, label in steps:
            section = self._child(section, kind, label, word)
        if (template_line := _TEMPLATE_LINE.match(message)) and section.text_line:
            return min(section.text_line + int(template_line[1]) * section.is_inline, section.last)
        if section is self._root:
            return self._search(section, word) if quoted or is_assignment else 0
        # A value may come from a variable or a local, and a vault block from the group or the job.
        fallback = self._search(self._root, word) if quoted or word == "vault" else 0
        return self._search(section, word) or fallback or section.first

    def _child(self, parent: _Section, kind: str, label: str, word: str) -> _Section:
        """Labels may be computed, so the only block of its kind, or one that contains the word, also counts."""
        candidates = list(parent.below(kind))
        labeled = [section for section in candidates if section.label == label]
        with_word = (section for section in labeled or candidates if self._search(section, word))
        if match := next(with_word, None) or next(iter(labeled), None):
            return match
        return candidates[0] if len(candidates) == 1 else parent

    def _search(self, section: _Section, word: str) -> int:
        """Return the first line that contains the word outside comments and labels, or 0."""
        if not word or word.isdecimal():
            return 0
        start = r"(?<![\w-])" if word[0].isalnum() else ""
        pattern = re.compile(rf"{start}{re.escape(word)}(?![\w-])", re.IGNORECASE)
        for number in range(section.first, section.last + 1):
            line = self._lines[number - 1].lstrip()
            if pattern.search(line) and not line.startswith(
                ("#", "//", 'job "', 'group "', 'task "')
            ):
                return number
        return 0

    def _hcl_sections(self, body: ast.Body) -> list[_Section]:
        sections = []
        for block in body.blocks:
            kind, inner = block.type, block.body
            label = block.labels[0].text if block.labels else ""
            if kind == "dynamic":
                kind, label = label, ""
                inner = next(
                    (child.body for child in inner.blocks if child.type == "content"), inner
                )
            if label_attribute := inner.attributes.get(_LABEL_ATTRIBUTES.get(kind, "")):
                label = self._source.text[
                    label_attribute.value.start : label_attribute.value.end
                ].strip('"')
            first, last = (self._source.place(at)[0] for at in (block.start, block.body.closed))
            section = _Section(kind, label, first, last, self._hcl_sections(inner))
            if data := inner.attributes.get("data"):
                section.text_line = self._source.place(data.start)[0]
                section.is_inline = "<<" in self._lines[section.text_line - 1].partition('"')[0]
            sections.append(section)
        return sections

    def _add_entries(self, section: _Section, kind: str, node: document.Node) -> None:
        children = {name.lower(): child for name, child in CHILDREN.get(kind, {}).items()}
        for entry in node.entries if isinstance(node, document.Fields) else ():
            key, value = entry.key.lower(), entry.node
            if key == "job":
                self._add_entries(section, kind, value)
            elif key == "embeddedtmpl":
                section.text_line = entry.place.line
                section.is_inline = bool(re.search(r": +\|", self._lines[entry.place.line - 1]))
            elif key in children:
                child_kind, label_key = children[key]
                for label, first, item in _items(value, label_key.lower()):
                    # The parent's end is good enough, because a search returns the first match.
                    child = _Section(child_kind, label, first, section.last)
                    self._add_entries(child, child_kind, item)
                    section.children.append(child)


def _items(node: document.Node, label_key: str) -> Iterator[tuple[str, int, document.Node]]:
    """Label, first line and content of each block in a list or map of blocks."""
    if isinstance(node, document.Fields):
        yield from ((entry.key, entry.place.line, entry.node) for entry in node.entries)
    for item in node.items if isinstance(node, document.Items) else ():
        entries = item.entries if isinstance(item, document.Fields) else ()
        labels = (
            str(document.plain(field.node)) for field in entries if field.key.lower() == label_key
        )
        yield next(labels, ""), item.place.line, item


def _unquoted(label: str) -> str:
    try:
        return str(json.loads(label)) if label.startswith('"') else label
    except ValueError:
        return label.strip('"')
