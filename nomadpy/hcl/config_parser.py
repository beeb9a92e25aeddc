"""A lenient HCL parser for agent configuration, ACL policies, and variable and volume specifications.

Expressions are not evaluated, so `${...}` is kept verbatim. Settings in a block can share a line, names can be
quoted, a block can be assigned (`server = { ... }`), and lists and blocks can have trailing commas. JSON is parsed
the same way.
"""

import re
from dataclasses import dataclass
from typing import Protocol

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import Diagnostic, DiagnosticError, HclError, NamedText
from nomadpy.hcl.expression_parser import ExpressionParser
from nomadpy.hcl.scanner import END, HEREDOC, MAX_NESTING, NAME, NEWLINE, NUMBER, QUOTE, Token
from nomadpy.hcl.template_parser import template

_LITERALS: dict[str, bool | None] = {"true": True, "false": False, "null": None}
_VALUE_STARTS = (QUOTE, HEREDOC, NUMBER, "{", "[")
_INTEGERS = ((r"[-+]?0[xX][0-9a-fA-F]+", 16), (r"[-+]?0[0-7]+", 8), (r"[-+]?[0-9]+", 10))


class Place(Protocol):
    """Anything that has a position in the source."""

    start: int
    end: int


@dataclass(slots=True)
class Entry:
    """`name = value`, or `name "label" { ... }`, whose value is a Part. `start` and `end` span the name."""

    name: str
    start: int
    end: int
    labels: tuple[str, ...]
    value: ast.Node


@dataclass(slots=True)
class Part(ast.Node):
    """The contents of a pair of braces. `is_block` is true if it was written without an assignment."""

    entries: list[Entry]
    is_block: bool


class Document:
    """A parsed document. Each value is a Part, `ast.Items`, `ast.Literal`, or `ast.Traversal` for an unquoted word."""

    def __init__(self, text: NamedText, body: Part) -> None:
        self.text = text
        self.body = body

    def typed(self, node: ast.Node) -> str:
        """Return the original source text, since 1.10 and 0755 would change if formatted as numbers."""
        return self.text.text[node.start : node.end]

    def error(self, place: Place, what: str, suggestion: str = "") -> HclError:
        """Return an error that shows the source position. suggestion: what to write instead."""
        return HclError([(self.text, Diagnostic(place.start, place.end, what, suggestion))])

    def blocks(self, entry: Entry) -> list[Part]:
        """Return an entry's block or list of blocks. Raises HclError for any other value."""
        return self._parts(entry, entry.value)

    def labelled_blocks(self, entry: Entry) -> list[tuple[str, Part]]:
        """Return an entry's blocks, each with its single label. In JSON, labels are the keys one level deeper."""
        if len(entry.labels) > 1:
            raise self.error(entry, f"block {entry.name!r} takes exactly one label")
        parts = self.blocks(entry)
        if entry.labels:
            return [(entry.labels[0], part) for part in parts]
        labeled: list[tuple[str, Part]] = []
        is_block = isinstance(entry.value, Part) and entry.value.is_block
        for inner in (inner for part in parts for inner in part.entries):
            if is_block or inner.labels or not isinstance(inner.value, Part | ast.Items):
                raise self.error(
                    entry,
                    f"block {entry.name!r} requires a label",
                    f'Write {entry.name} "name" {{ ... }}.',
                )
            labeled += [(inner.name, part) for part in self.blocks(inner)]
        return labeled

    def _parts(self, entry: Entry, value: ast.Node) -> list[Part]:
        if isinstance(value, Part):
            return [value]
        if isinstance(value, ast.Items):
            return [part for item in value.items for part in self._parts(entry, item)]
        raise self.error(
            entry, f"{entry.name!r} is a block, not a setting", f"Write {entry.name} {{ ... }}."
        )


def read(text: str, *, name: str = "input.hcl") -> Document:
    """Parse HCL. name: the filename to show in errors. Raises HclError."""
    return _read(text, name, as_json=False)


def read_json(text: str, *, name: str = "input.json") -> Document:
    """Parse a single JSON object. Raises HclError."""
    return _read(text, name, as_json=True)


def read_either(text: str, *, name: str) -> Document:
    """Parse as JSON if the name has a JSON extension or the text starts with a brace, and as HCL otherwise."""
    as_json = name.endswith(".json") or text.lstrip("\ufeff \t\r\n").startswith("{")
    return read_json(text, name=name) if as_json else read(text, name=name)


def _read(text: str, name: str, *, as_json: bool) -> Document:
    source = NamedText(name, text)
    try:
        parser = _Parser(text)
        return Document(source, parser.one_object() if as_json else parser.body(None))
    except DiagnosticError as error:
        raise HclError([(source, error.problem)]) from error


class _Parser(ExpressionParser):
    """A recursive descent parser for one source file. Methods raise DiagnosticError."""

    def __init__(self, text: str) -> None:
        super().__init__(text, lenient=True)

    def one_object(self) -> Part:
        """Parse the whole text as one object."""
        self.over_lines(True)
        token = self.peek()
        value = self._value()
        if not isinstance(value, Part):
            raise self.problem(token, "the configuration must be an object: { ... }", "")
        if self.peek().kind != END:
            actual = self._describe_token(self.peek())
            raise self.problem(self.peek(), f"expected the end of the file, found {actual}", "")
        return value

    def body(self, opening: Token | None, *, is_block: bool = True) -> Part:
        """Parse entries up to the closing brace, or to the end of the file if there is no opening brace."""
        self._depth += 1
        if self._depth > MAX_NESTING:
            raise self.problem(self.peek(), f"nested more than {MAX_NESTING} levels deep", "")
        before = self.over_lines(not is_block)
        part = Part((opening or self.peek()).start, 0, [], is_block)
        while True:
            token = self.next()
            if token.kind in (NEWLINE, ","):
                continue
            if token.kind == END:
                if opening is not None:
                    kind = "block" if is_block else "object"
                    message = f"this {kind} has no closing brace"
                    raise self.problem(opening, message, 'Close it with "}".')
                break
            if token.kind == "}":
                if opening is None:
                    message = "unexpected closing brace"
                    raise self.problem(
                        token, message, "Remove it, or add the matching opening brace."
                    )
                break
            part.entries.append(self._entry(token))
        part.end = token.end
        self.over_lines(before)
        self._depth -= 1
        return part

    def _entry(self, name: Token) -> Entry:
        if name.kind not in (NAME, QUOTE, NUMBER):
            actual = self._describe_token(name)
            raise self.problem(name, f"expected the name of a setting or block, found {actual}", "")
        text = self._text(name)
        end, token, labels = self._last_end(), self._next_or_opening(), []
        if token.kind in ("=", ":"):
            if self.peek().kind in (NEWLINE, END) and not self._skip_lines_before(_VALUE_STARTS):
                actual = self._describe_token(self.peek())
                raise self.problem(
                    token, f'expected a value after "{token.kind}", found {actual}', ""
                )
            return Entry(text, name.start, end, (), self._value())
        while token.kind in (NAME, QUOTE):
            labels.append(self._text(token))
            token = self._next_or_opening()
        if token.kind != "{":
            raise self.problem(
                token,
                f'expected "=" or "{{" after "{text}", found {self._describe_token(token)}',
                f"Write a setting as {text} = value, or a block as {text} {{ ... }}.",
            )
        return Entry(text, name.start, end, tuple(labels), self.body(token))

    def _next_or_opening(self) -> Token:
        """The next token. The "=" or "{" of an entry may be on a later line."""
        self._skip_lines_before(("=", "{"))
        return self.next()

    def _skip_lines_before(self, kinds: tuple[str, ...]) -> bool:
        """Skip newlines if a token of one of these kinds follows them, and return whether one does."""
        at = self.at
        while self.tokens[at].kind == NEWLINE:
            at += 1
        if self.tokens[at].kind in kinds:
            self.at = at
        return self.tokens[at].kind in kinds

    def _value(self) -> ast.Node:
        token = self.next()
        if token.kind in (QUOTE, HEREDOC):
            return template(self, token)
        if token.kind == "{":
            return self.body(token, is_block=False)
        if token.kind == "[":
            return self._list(token)
        if token.kind == NAME:
            return self._bare_word(token)
        number = self.next() if token.kind == "-" and self.peek().kind == NUMBER else token
        if number.kind != NUMBER:
            raise self.problem(token, f"expected a value, found {self._describe_token(token)}", "")
        following = self.tokens[self.at]
        if following.kind == NAME and following.start == number.end:
            unit, quantity = self.word(following), self.text[number.start : following.end]
            raise DiagnosticError(
                number.start,
                following.end,
                f"a number cannot be followed by {unit!r}",
                f'Put values with units in quotes: "{quantity}".',
            )
        value = _number(self.word(number))
        return ast.Literal(token.start, number.end, value if number is token else -value)

    def _bare_word(self, token: Token) -> ast.Node:
        word = self.word(token)
        if word in _LITERALS:
            return ast.Literal(token.start, token.end, _LITERALS[word])
        return ast.Traversal(token.start, token.end, word, token.end)

    def _list(self, opening: Token) -> ast.Node:
        self._depth += 1
        if self._depth > MAX_NESTING:
            raise self.problem(opening, f"nested more than {MAX_NESTING} levels deep", "")
        before = self.over_lines(True)
        items: list[ast.Node] = []
        while self.peek().kind != "]":
            if self.peek().kind == END:
                message = "this list has no closing bracket"
                raise self.problem(opening, message, 'Close it with "]".')
            items.append(self._value())
            if self.peek().kind == ",":
                self.next()
            elif self.peek().kind not in ("]", END):
                actual = self._describe_token(self.peek())
                raise self.problem(
                    self.peek(), f'expected "," or "]" in a list, found {actual}', ""
                )
        closing = self.next()
        self.over_lines(before)
        self._depth -= 1
        return ast.Items(opening.start, closing.end, items)

    def _text(self, token: Token) -> str:
        if token.kind != QUOTE:
            return self.word(token)
        text = template(self, token)
        assert isinstance(text, ast.Literal)  # interpolations are text here
        return str(text.value)

    def _last_end(self) -> int:
        return self.tokens[max(0, self.at - 1)].end

    def _describe_token(self, token: Token) -> str:
        names = {
            NEWLINE: "the end of the line",
            END: "the end of the file",
            QUOTE: "a quoted string",
        }
        return names.get(token.kind) or f'"{self.word(token)}"'


def integer(text: str) -> int:
    """Return an integer as HCL 1 reads it: 0x10 is hexadecimal and 010 is octal. Raises ValueError without a message."""
    for pattern, base in _INTEGERS:
        if re.fullmatch(pattern, text):
            return int(text, base)
    raise ValueError


def _number(text: str) -> int | float:
    try:
        return integer(text)
    except ValueError:
        value = float(text)
        return int(value) if value.is_integer() and "." not in text else value
