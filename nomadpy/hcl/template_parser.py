"""Parse quoted strings and heredocs into templates: escapes, `${...}`, `%{ if }`, `%{ for }`, `~`, and indentation."""

import re
from collections.abc import Mapping
from typing import NamedTuple, Protocol

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import DiagnosticError
from nomadpy.hcl.scanner import (
    HEREDOC,
    HEREDOC_END,
    INTERPOLATION,
    SEQUENCE_END,
    TEXT,
    UNQUOTE,
    VERBATIM,
    Token,
)

_ESCAPE = re.compile(
    r"\\(u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|x[0-9a-fA-F]{2}|[0-7]{3}|.)|\$\$\{|%%\{", re.DOTALL
)
LETTERS = {"n": "\n", "r": "\r", "t": "\t", '"': '"', "\\": "\\"}
JSON_LETTERS = {**LETTERS, "/": "/", "b": "\b", "f": "\f"}
HCL1_LETTERS = {
    **JSON_LETTERS,
    "a": "\a",
    "v": "\v",
    **{
        form.format(code): chr(code)
        for code in range(128)
        for form in ("x{:02x}", "x{:02X}", "{:03o}")
    },
}
"""HCL 1 uses Go's escapes. Single-byte escapes are supported only if they form a complete character."""


class Parser(Protocol):
    """The interface that template parsing needs from its caller, the expression parser (expression_parser.py)."""

    @property
    def letters(self) -> Mapping[str, str]:
        """The letters that may follow a backslash, and what they stand for."""
        ...

    def next(self) -> Token: ...
    def word(self, token: Token) -> str: ...
    def over_lines(self, skips: bool) -> bool: ...
    def expect(self, kind: str, summary: str, detail: str) -> Token: ...
    def problem(self, token: Token, summary: str, detail: str) -> DiagnosticError: ...
    def expression(self) -> ast.Node: ...
    def for_head(self) -> tuple[str, str, ast.Node]: ...


class _Directive(NamedTuple):
    """A `%{ word ... }` directive that opens, divides, or closes a section."""

    word: str
    start: int
    end: int
    key: str = ""
    value: str = ""
    subject: ast.Node | None = None


_Part = ast.Node | _Directive


def template(parser: Parser, opening: Token) -> ast.Node:
    """Parse the template that starts with `opening`, which is already consumed. Raises DiagnosticError."""
    heredoc = opening.kind == HEREDOC
    parts: list[_Part] = []
    line_starts: list[ast.Literal] = []
    """The parts that begin a line of a heredoc."""
    trims = False
    fresh_line = True
    before = parser.over_lines(False)
    while True:
        token = parser.next()
        if token.kind in (UNQUOTE, HEREDOC_END):
            break
        if token.kind in (TEXT, VERBATIM):
            text = parser.word(token)
            if token.kind == VERBATIM:
                text = text.replace("\r\n", "\n")
            else:
                text = _plain(text) if heredoc else unescaped(text, token.start, parser.letters)
            literal = ast.Literal(token.start, token.end, text)
            if heredoc and fresh_line:
                line_starts.append(literal)
            if trims:
                literal.value = literal.value.lstrip()
            trims = False
            # A newline removed by `~` does not start a line, so the following text keeps its indentation.
            fresh_line = literal.value.endswith("\n")
            parts.append(literal)
            continue
        if parser.word(token).endswith("~") and parts and isinstance(parts[-1], ast.Literal):
            parts[-1].value = parts[-1].value.rstrip()
            fresh_line = False
        if heredoc and fresh_line:
            line_starts.append(ast.Literal(token.start, token.start, ""))
        fresh_line = False
        parser.over_lines(True)
        parts.append(
            _interpolation(parser) if token.kind == INTERPOLATION else _directive(parser, token)
        )
        closing = parser.expect(
            SEQUENCE_END,
            "Extra characters after interpolation expression",
            "Expected a closing brace to end the interpolation expression. "
            "If this is shell syntax, such as ${HOME:-x}, escape it by writing $${ instead of ${.",
        )
        parser.over_lines(False)
        trims = parser.word(closing).startswith("~")
    parser.over_lines(before)
    if heredoc and parser.word(opening).startswith("<<-"):
        _remove_indent(line_starts)
    end = token.end
    if len(parts) == 1 and isinstance(parts[0], ast.Wrapped):
        return ast.Wrapped(opening.start, end, parts[0].inner)
    tree = _Tree(parts, end).all()
    if all(type(part) is ast.Literal for part in tree):
        text = "".join(part.value for part in tree if isinstance(part, ast.Literal))
        return ast.Literal(opening.start, end, text)
    return ast.Template(opening.start, end, tree)


def _interpolation(parser: Parser) -> ast.Node:
    inner = parser.expression()
    return ast.Wrapped(inner.start, inner.end, inner)


def _directive(parser: Parser, opening: Token) -> _Directive:
    token = parser.next()
    word = parser.word(token)
    end = token.end
    if word == "if":
        subject = parser.expression()
        return _Directive(word, opening.start, subject.end, subject=subject)
    if word == "for":
        key, value, collection = parser.for_head()
        return _Directive(word, opening.start, collection.end, key, value, collection)
    if word in ("else", "endif", "endfor"):
        return _Directive(word, opening.start, end)
    raise parser.problem(
        token,
        "Invalid template directive",
        f'"{word}" is not a valid template directive. Use if, else, endif, for, or endfor.',
    )


class _Tree:
    """Builds a nested tree from a flat list of template parts."""

    def __init__(self, parts: list[_Part], end: int) -> None:
        self._parts = parts
        self._at = 0
        self._end = end

    def all(self) -> list[ast.Node]:
        """Build the tree from all parts."""
        nodes, stop = self._until()
        if stop is not None:
            raise DiagnosticError.at(
                stop,
                "Unexpected template directive",
                f'"{stop.word}" has no matching opening directive.',
            )
        return nodes

    def _until(self) -> tuple[list[ast.Node], _Directive | None]:
        out: list[ast.Node] = []
        while self._at < len(self._parts):
            part = self._parts[self._at]
            self._at += 1
            if not isinstance(part, _Directive):
                out.append(part)
            elif part.word == "if":
                out.append(self._if(part))
            elif part.word == "for":
                body, _ = self._body(part, ("endfor",))
                assert part.subject is not None  # set by the parser
                out.append(
                    ast.TemplateFor(part.start, part.end, part.key, part.value, part.subject, body)
                )
            else:
                return out, part
        return out, None

    def _if(self, opening: _Directive) -> ast.Node:
        yes, last = self._body(opening, ("else", "endif"))
        if_false = ast.Template(last.end, last.end, [])
        if last.word == "else":
            if_false, _ = self._body(opening, ("endif",))
        assert opening.subject is not None  # set by the parser
        return ast.TemplateIf(opening.start, opening.end, opening.subject, yes, if_false)

    def _body(self, opening: _Directive, words: tuple[str, ...]) -> tuple[ast.Template, _Directive]:
        nodes, stop = self._until()
        if stop is None:
            raise DiagnosticError(
                self._end - 1,
                self._end,
                "Unexpected end of template",
                f"The {opening.word} directive is missing its corresponding end{opening.word} directive.",
            )
        if stop.word not in words:
            raise DiagnosticError.at(
                stop,
                "Unexpected template directive",
                f'Expected "{words[-1]}", found "{stop.word}".',
            )
        return ast.Template(opening.start, stop.end, nodes), stop


def _remove_indent(lines: list[ast.Literal]) -> None:
    """Remove the indent that all lines share; blank lines do not count, and stay as they are."""
    counted = [line for line in lines if line.value.strip() or not line.value.endswith("\n")]
    indents = [len(line.value) - len(line.value.lstrip(" \t")) for line in counted]
    common_indent = min(indents, default=0)
    for line in counted:
        line.value = line.value[common_indent:]


def _plain(text: str) -> str:
    return text.replace("$${", "${").replace("%%{", "%{")


def unescaped(text: str, start: int, letters: Mapping[str, str]) -> str:
    """Resolve the escapes in a quoted string. start: its offset, for errors. Raises DiagnosticError."""
    if "\\" not in text:
        return _plain(text) if "{" in text else text

    def replace_escape(match: re.Match[str]) -> str:
        code = match.group(1)
        if code is None:
            return match.group()[1:]
        if len(code) > 3:
            number = int(code[1:], 16)
            # Surrogate pairs are joined below.
            return chr(number) if number <= 0x10FFFF else "\ufffd"
        known = letters.get(code)
        if known is None:
            at = start + match.start()
            raise DiagnosticError(
                at,
                at + 2,
                "Invalid escape sequence",
                f'The symbol "{code}" is not a valid escape sequence selector.',
            )
        return known

    result = _ESCAPE.sub(replace_escape, text)
    if any("\ud800" <= char <= "\udfff" for char in result):
        result = result.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    return result
