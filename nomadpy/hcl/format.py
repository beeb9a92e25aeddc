"""Format HCL: normalize indentation and spacing, and align `=` signs and comments on adjacent lines."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from nomadpy.hcl.body_parser import parse_body
from nomadpy.hcl.scanner import (
    COMMENT,
    DIRECTIVE,
    END,
    HEREDOC,
    HEREDOC_END,
    INTERPOLATION,
    NAME,
    NEWLINE,
    NUMBER,
    QUOTE,
    SEQUENCE_END,
    TEXT,
    UNQUOTE,
    Token,
    scan,
)

_KEYWORD = "keyword"
_OPENING = ("{", "[", "(")
_CLOSING = ("}", "]", ")")
_TERM_ENDS = (NAME, NUMBER, UNQUOTE, ")", "]", "}")
_TIGHT_BEFORE = (",", ".", "...", ")", "]", UNQUOTE, TEXT, SEQUENCE_END, INTERPOLATION, DIRECTIVE)
_TIGHT_AFTER = (".", "(", "[", "!", QUOTE, TEXT, SEQUENCE_END, INTERPOLATION, DIRECTIVE, HEREDOC)


@dataclass(slots=True)
class _Line:
    """One output line.

    name: the text before an aligned `=`. rest: everything else. spans: whether the value continues on later lines.
    """

    indent: int = 0
    name: str = ""
    rest: str = ""
    comment: str = ""
    spans: bool = False
    tokens: list[Token] = field(default_factory=list)


def format_text(text: str) -> str:
    """Return the text in canonical format. Raises DiagnosticError if it is not valid HCL."""
    parse_body(text)
    lines = list(_lines(scan(text)))
    _indent(lines)
    for line in lines:
        _split(line, text)
    _align(lines)
    formatted = "\n".join(_render(line) for line in lines)
    # Trailing whitespace after the last newline is not a line, so keep it.
    return formatted + text[len(text.rstrip(" \t")) :]


def _lines(tokens: list[Token]) -> Iterator[_Line]:
    line = _Line()
    for token in tokens:
        if token.kind in (NEWLINE, END):
            yield line
            line = _Line()
        else:
            line.tokens.append(token)


def _indent(lines: list[_Line]) -> None:
    """Indent by one level after a line that leaves any number of brackets open."""
    opened: list[int] = []
    for line in lines:
        kinds = [token.kind for token in line.tokens]
        change = sum((kind in _OPENING) - (kind in _CLOSING) for kind in kinds)
        line.spans = change > 0 or HEREDOC in kinds
        closing = max(0, -change)
        while closing and opened:
            closed = min(closing, opened[-1])
            closing -= closed
            opened[-1] -= closed
            if not opened[-1]:
                opened.pop()
        line.indent = len(opened)
        if change > 0:
            opened.append(change)


def _split(line: _Line, text: str) -> None:
    tokens = line.tokens
    if len(tokens) > 1 and tokens[-1].kind == COMMENT:
        line.comment = text[tokens[-1].start : tokens[-1].end].rstrip()
        tokens = tokens[:-1]
    if len(tokens) > 1 and tokens[0].kind == NAME and tokens[1].kind == "=":
        line.name = text[tokens[0].start : tokens[0].end]
        tokens = tokens[1:]
    line.rest = _spaced(tokens, text)


def _spaced(tokens: list[Token], text: str) -> str:
    out: list[str] = []
    sequences: list[str] = []
    before = earlier = ""
    end = 0
    for token in tokens:
        kind, word = token.kind, text[token.start : token.end]
        in_directive = bool(sequences) and sequences[-1] == DIRECTIVE
        if before == DIRECTIVE or (kind == SEQUENCE_END and in_directive):
            # Both `%{ if x }` and `%{if x}` are common.
            out.append(" " if token.start > end else "")
        elif out and _is_spaced(earlier, before, kind):
            out.append(" ")
        out.append(word)
        if kind in (INTERPOLATION, DIRECTIVE):
            sequences.append(kind)
        elif kind == SEQUENCE_END:
            sequences.pop()
        end = token.end
        earlier, before = before, _KEYWORD if word in ("for", "if", "in") else kind
        if before == "-" and earlier not in _TERM_ENDS:
            before = "!"  # a sign, not a subtraction
        elif before == "*" and earlier in (".", "["):
            before = "."  # a splat, not a product
    return "".join(out)


def _is_spaced(earlier: str, before: str, kind: str) -> bool:
    """Return whether to put a space between two tokens. `earlier` is the kind of the token before them."""
    if before in _TIGHT_AFTER and not (before == "." and earlier == "[" and kind != "]"):
        return False
    if kind == HEREDOC_END or kind in _TIGHT_BEFORE:
        return False
    if kind == "}" and before == "{":
        return False
    if kind == "(":
        return before != NAME
    if kind == "[":
        return before not in _TERM_ENDS
    return True


def _align(lines: list[_Line]) -> None:
    """Align the `=` signs of adjacent lines in a block, then the comments."""
    for group in _groups(lines, lambda line: bool(line.name) and not line.spans):
        width = max(len(line.name) for line in group)
        for line in group:
            line.name = line.name.ljust(width)
    for group in _groups(lines, lambda line: bool(line.comment)):
        width = max(len(_code(line)) for line in group)
        for line in group:
            line.comment = " " * (width - len(_code(line)) + 1) + line.comment


def _groups(lines: list[_Line], belongs: object) -> Iterator[list[_Line]]:
    assert callable(belongs)
    group: list[_Line] = []
    for line in lines:
        if belongs(line) and (not group or group[-1].indent == line.indent):
            group.append(line)
            continue
        if group:
            yield group
        group = [line] if belongs(line) else []
    if group:
        yield group


def _code(line: _Line) -> str:
    name = f"{line.name} " if line.name else ""
    return "  " * line.indent + name + line.rest


def _render(line: _Line) -> str:
    return (_code(line) + line.comment) if line.tokens else ""
