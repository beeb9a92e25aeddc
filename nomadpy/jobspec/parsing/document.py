"""Parse JSON or YAML into a tree that preserves each value's original text and position.

YAML parses 1.10 as a number and `yes` as true, but the intended type depends on the field (file_fields.py).
"""

import copy
import re
from collections.abc import Iterator, Sequence
from json import JSONDecoder
from typing import Any, NamedTuple

import yaml

from nomadpy.runtime.errors import InvalidRequestError

MAX_DEPTH = 200
"""The maximum nesting depth of a document."""
MAX_ALIASED_NODES = 100_000
"""The maximum number of nodes that YAML aliases can expand to."""


class Place(NamedTuple):
    """A line and column, both 1-based."""

    line: int
    column: int


class Scalar(NamedTuple):
    """A scalar. text: the original text, without quotes. value: the parsed value, which equals `text` for strings."""

    text: str
    value: str | int | float | bool | None
    place: Place
    is_unquoted: bool = False


class Items(NamedTuple):
    """A list."""

    items: tuple[Node, ...]
    place: Place


class Entry(NamedTuple):
    """A map key and its value."""

    key: str
    place: Place
    node: Node
    tag: str = ""


class Fields(NamedTuple):
    """A map."""

    entries: tuple[Entry, ...]
    place: Place


Node = Scalar | Items | Fields


def plain(node: Node) -> Any:
    """Convert a node to plain Python values."""
    if isinstance(node, Scalar):
        return node.value
    if isinstance(node, Items):
        return [plain(item) for item in node.items]
    return {entry.key: plain(entry.node) for entry in node.entries}


# -- JSON -------------------------------------------------------------------------------------------------

_SPACE = re.compile(r"[ \t\r\n]*")
_WORD = re.compile(r"[-+.\w]+")
_JSON = JSONDecoder(strict=False)
_LITERALS: dict[str, bool | None] = {"true": True, "false": False, "null": None}


def read_json(text: str, name: str) -> Node:
    """Return the tree for valid JSON. Raises InvalidRequestError for duplicate keys."""
    return _Json(text, name).run()


class _Json:
    """Builds the tree from JSON that is known to be valid, so only the depth is checked."""

    def __init__(self, text: str, name: str) -> None:
        self._text = text
        self._name = name
        self._at = 0
        self._line, self._line_start = 1, 0
        self._counted = 0

    def run(self) -> Node:
        return self._value(MAX_DEPTH)

    def _skip(self) -> str:
        """Return the next non-whitespace character."""
        match = _SPACE.match(self._text, self._at)
        self._at = match.end() if match else self._at
        return self._text[self._at]

    def _place(self) -> Place:
        newlines = self._text.count("\n", self._counted, self._at)
        if newlines:
            self._line += newlines
            self._line_start = self._text.rindex("\n", self._counted, self._at) + 1
        self._counted = self._at
        return Place(self._line, self._at - self._line_start + 1)

    def _value(self, depth: int) -> Node:
        if depth == 0:
            raise InvalidRequestError(
                f"{self._name}: the document is too large or nested too deeply"
            )
        char = self._skip()
        location = self._place()
        if char == "{":
            return Fields(_unique(self._entries(depth), self._name), location)
        if char == "[":
            return Items(tuple(self._items(depth)), location)
        if char == '"':
            text = self._string()
            return Scalar(text, text, location)
        word = _WORD.match(self._text, self._at)
        assert word is not None  # the text is valid JSON
        self._at = word.end()
        return Scalar(
            word[0], _LITERALS[word[0]] if word[0] in _LITERALS else _number(word[0]), location
        )

    def _string(self) -> str:
        text, self._at = _JSON.raw_decode(self._text, self._at)
        return str(text)

    def _items(self, depth: int) -> Iterator[Node]:
        self._at += 1
        while self._skip() != "]":
            if self._text[self._at] == ",":
                self._at += 1
                continue
            yield self._value(depth - 1)
        self._at += 1

    def _entries(self, depth: int) -> Iterator[Entry]:
        self._at += 1
        while (char := self._skip()) != "}":
            if char == ",":
                self._at += 1
                continue
            location = self._place()
            key = self._string()
            self._skip()
            self._at += 1  # the colon
            yield Entry(key, location, self._value(depth - 1))
        self._at += 1


def _number(text: str) -> int | float:
    return int(text) if text.lstrip("-").isdigit() else float(text)


# -- YAML -------------------------------------------------------------------------------------------------


_TAG = "tag:yaml.org,2002:"


class _Loader(yaml.SafeLoader):
    """A safe YAML loader that keeps timestamps and a lone `=` as strings, since job fields have no such types."""

    def scan_to_next_token(self) -> None:
        """Also skip tabs at the end of a line, which YAML allows and PyYAML rejects."""
        while True:
            super().scan_to_next_token()
            length = 0
            while self.peek(length) in " \t":
                length += 1
            if not length or self.peek(length) not in "#\r\n\0":
                return
            self.forward(length)


_Loader.yaml_implicit_resolvers = {
    first: [
        (tag, pattern)
        for tag, pattern in resolvers
        if tag not in (f"{_TAG}timestamp", f"{_TAG}value")
    ]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}


def read_yaml(text: str, name: str) -> Node:
    """Parse a YAML document. Raises InvalidRequestError with the error's position."""
    first, *extra_documents = read_yaml_documents(text, name) or [Scalar("", None, Place(1, 1))]
    if extra_documents:
        line = extra_documents[0].place.line
        raise InvalidRequestError(
            f"{name}:{line},1: found a second job; a file can contain only one"
        )
    return first


def read_yaml_documents(
    text: str, name: str, tags: Sequence[str] = (), *, keep_repeats: bool = False
) -> list[Node]:
    """Parse each document in a YAML stream. Raises InvalidRequestError as `read_yaml` does.

    tags: the custom tags allowed on map values. keep_repeats: return every entry of a repeated key, instead of rejecting it.
    """
    try:
        loader = _Loader(text)
        reader = _Yaml(loader, name, tags, keep_repeats=keep_repeats)
        return [reader.node(document, MAX_DEPTH) for document in _documents(loader)]
    except yaml.MarkedYAMLError as cause:
        mark = cause.problem_mark
        location = f":{mark.line + 1},{mark.column + 1}" if mark else ""
        hint = _yaml_hint(text, mark.line if mark else 0, str(cause.problem))
        raise InvalidRequestError(
            f"{name}{location}: {cause.problem or 'not YAML'}{hint}"
        ) from cause
    except yaml.YAMLError as cause:
        raise InvalidRequestError(f"{name}: {cause}") from cause
    except (ValueError, RecursionError) as cause:
        raise InvalidRequestError(f"{name}: cannot be read: {cause}") from cause


def _documents(loader: _Loader) -> Iterator[yaml.Node]:
    """Yield the nonempty documents, skipping any before a leading or after a trailing `---`."""
    while loader.check_node():
        node = loader.get_node()
        empty = isinstance(node, yaml.ScalarNode) and not node.value and not node.style
        if node is not None and not empty:
            yield node


def _yaml_hint(text: str, line: int, problem: str) -> str:
    """Return a hint about invisible characters."""
    if "'\\t'" in problem:
        return " (indent with spaces)"
    if any(
        "\u00a0" in source_line for source_line in text.splitlines()[max(0, line - 1) : line + 1]
    ):
        return " (found a non-breaking space; replace it with a regular space)"
    return ""


class _Yaml:
    """Converts PyYAML nodes to this module's tree."""

    def __init__(
        self, loader: _Loader, name: str, tags: Sequence[str], *, keep_repeats: bool
    ) -> None:
        self._keep_repeats = keep_repeats
        self._tags = tags
        self._loader = loader
        self._name = name
        self._remaining = MAX_ALIASED_NODES

    def node(self, raw: yaml.Node, depth: int) -> Node:
        self._remaining -= 1
        if depth == 0 or self._remaining < 0:
            raise InvalidRequestError(
                f"{self._name}: the document is too large or nested too deeply"
            )
        location = Place(raw.start_mark.line + 1, raw.start_mark.column + 1)
        if isinstance(raw, yaml.SequenceNode) and raw.tag == f"{_TAG}seq":
            return Items(tuple(self.node(item, depth - 1) for item in raw.value), location)
        if isinstance(raw, yaml.MappingNode) and raw.tag == f"{_TAG}map":
            return Fields(self._entries(raw, depth), location)
        try:
            value = self._loader.construct_object(raw, deep=True)
        except LookupError, AttributeError:
            # PyYAML does not check a value with an explicit tag, such as `!!bool maybe`.
            raise InvalidRequestError(
                f"{self._name}:{location.line},{location.column}: the value does not match its tag"
            ) from None
        if isinstance(raw, yaml.ScalarNode) and isinstance(value, str | int | float | None):
            return Scalar(raw.value, value, location, not raw.style)
        raise InvalidRequestError(
            f"{self._name}:{location.line},{location.column}: a job cannot contain a value of type {type(value).__name__}"
        )

    def _entries(self, raw: yaml.MappingNode, depth: int) -> tuple[Entry, ...]:
        direct_entries: list[Entry] = []
        merged: list[Entry] = []
        for key, value in raw.value:
            if key.tag == f"{_TAG}merge":
                sources = value.value if isinstance(value, yaml.SequenceNode) else [value]
                for source in sources:
                    node = self.node(source, depth - 1)
                    if not isinstance(node, Fields):
                        location = node.place
                        raise InvalidRequestError(
                            f"{self._name}:{location.line},{location.column}: << can only merge maps"
                        )
                    merged += node.entries
                continue
            where = Place(key.start_mark.line + 1, key.start_mark.column + 1)
            if not isinstance(key, yaml.ScalarNode):
                raise InvalidRequestError(
                    f"{self._name}:{where.line},{where.column}: keys must be strings"
                )
            tag = value.tag if value.tag in self._tags else ""
            direct_entries.append(
                Entry(
                    key.value, where, self.node(_untagged(value) if tag else value, depth - 1), tag
                )
            )
        if not self._keep_repeats:
            _unique(direct_entries, self._name)
        explicit = {entry.key for entry in direct_entries}
        # The map's own keys override merged ones, and earlier merge sources override later ones.
        for entry in merged:
            if entry.key not in explicit:
                explicit.add(entry.key)
                direct_entries.append(entry)
        return tuple(direct_entries)


def _untagged(raw: yaml.Node) -> yaml.Node:
    untagged = copy.copy(raw)
    if isinstance(raw, yaml.ScalarNode):
        untagged.tag = _TAG + (
            "null" if not raw.style and raw.value in ("", "~", "null") else "str"
        )
    else:
        untagged.tag = _TAG + ("seq" if isinstance(raw, yaml.SequenceNode) else "map")
    return untagged


def _unique(entries: Iterator[Entry] | list[Entry], name: str) -> tuple[Entry, ...]:
    """Return the entries, rejecting duplicate keys."""
    first: dict[str, Entry] = {}
    for entry in entries:
        before = first.setdefault(entry.key, entry)
        if before is not entry:
            raise InvalidRequestError(twice(name, before, entry))
    return tuple(first.values())


def twice(name: str, first: Entry, second: Entry) -> str:
    """Return the error for a duplicate key."""
    return (
        f"{name}:{second.place.line},{second.place.column}: duplicate key "
        f'"{second.key}" (also on line {first.place.line}); remove one'
    )
