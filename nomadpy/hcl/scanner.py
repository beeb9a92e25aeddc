"""Tokenize HCL, including templates and comments.

A quoted string becomes a `quote` token; then `text`, `${`, and `%{` tokens, along with the tokens of their
expressions; then `unquote`. In `verbatim` mode, which config_parser.py uses, the scanner accepts more number formats,
allows dots in names, and keeps interpolations as text.
"""

import re
from typing import NamedTuple

from nomadpy.hcl.diagnostics import DiagnosticError

MAX_NESTING = 100
"""The maximum nesting depth of templates, brackets and blocks."""

# Named token kinds. Any other token's kind is its text.
NAME, NUMBER, NEWLINE, COMMENT, END = "name", "number", "newline", "comment", "end"
QUOTE, UNQUOTE, HEREDOC, HEREDOC_END, TEXT = "quote", "unquote", "heredoc", "heredoc end", "text"
INTERPOLATION, DIRECTIVE, SEQUENCE_END = "${", "%{", "}$"
VERBATIM = "verbatim"


class Token(NamedTuple):
    """One token. `start` and `end` are source offsets."""

    kind: str
    start: int
    end: int


_NUMBER = r"[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?"


def _tokens(blank: str, name: str, number: str) -> re.Pattern[str]:
    return re.compile(
        rf"""(?P<blank>{blank})
        |(?P<newline>\n)
        |(?P<name>{name})
        |(?P<number>{number})
        |(?P<heredoc><<-?[^\W\d][\w-]*[ \t]*\r?\n)
        |(?P<comment>\#[^\n]*|//[^\n]*|/\*(?s:.*?)\*/)
        |(?P<sign>\.\.\.|=>|==|!=|<=|>=|&&|\|\||/(?!\*)|[\[\]()=:,.?*%+\-<>!])
        |(?P<open>\{{)|(?P<tilde_close>~\}})|(?P<close>\}})
        |(?P<quote>")""",
        re.VERBOSE,
    )


_STRICT = _tokens(r"(?:[ \t]|\r(?=\n))+", r"[^\W\d][\w-]*", _NUMBER)
_LENIENT = _tokens(
    r"[ \t\r\ufeff]+",
    r"[^\W\d][\w.-]*",
    rf"0[xX][0-9a-fA-F]+|[0-9]+\.(?![\w.])|{_NUMBER}|\.[0-9]+(?:[eE][+-]?[0-9]+)?",
)
_INTERPOLATION_TOKEN = re.compile(r'"(?:[^"\\\n]|\\.)*"|[{}]|[^"{}]+')
"""The contents of a `${`: a quoted string, a brace, or anything else."""
_QUOTED = re.compile(r'(?:[^"\\\n$%]|\\[^\n]|\$\$\{|%%\{|[$%](?!\{))+')
_HEREDOC_LINE = re.compile(r"(?:[^\n$%]|\$\$\{|%%\{|[$%](?!\{))+")


def scan(text: str, *, lenient: bool = False) -> list[Token]:
    """Return the tokens of the text, ended by an `end` token. Raises DiagnosticError."""
    scanner = _Scanner(text, lenient=lenient)
    scanner.code(0, in_template=False)
    scanner.tokens.append(Token(END, len(text), len(text)))
    return scanner.tokens


class _Scanner:
    """Scans the source in one pass. Each method returns the offset just past what it consumed."""

    def __init__(self, text: str, *, lenient: bool) -> None:
        self.tokens: list[Token] = []
        self._text = text
        self._depth = 0
        self._lenient = lenient

    def code(self, at: int, *, in_template: bool) -> int:
        """Scan code outside templates, or an interpolation up to its closing brace."""
        text, add, match = (
            self._text,
            self.tokens.append,
            (_LENIENT if self._lenient else _STRICT).match,
        )
        length, braces = len(text), 0
        while at < length:
            matched = match(text, at)
            if matched is None:
                raise self._unexpected(at)
            kind, end = str(matched.lastgroup), matched.end()
            if kind == "blank":
                pass
            elif kind == "sign":
                add(Token(matched.group(), at, end))
            elif kind == "quote":
                add(Token(QUOTE, at, end))
                end = self._quoted(end)
            elif kind == "heredoc":
                add(Token(HEREDOC, at, end))
                end = self._heredoc(at, end)
            elif kind == "open":
                braces += 1
                add(Token("{", at, end))
            elif kind in ("close", "tilde_close"):
                if braces == 0 and in_template:
                    add(Token(SEQUENCE_END, at, end))
                    return end
                if kind == "tilde_close":
                    raise self._unexpected(at)
                braces -= 1
                add(Token("}", at, end))
            else:
                add(Token(kind, at, end))
            at = end
        return at

    def _quoted(self, at: int) -> int:
        text = self._text
        while True:
            match = _QUOTED.match(text, at)
            if match:
                self.tokens.append(Token(TEXT, at, match.end()))
                at = match.end()
            char = text[at : at + 1]
            if char == '"':
                self.tokens.append(Token(UNQUOTE, at, at + 1))
                return at + 1
            if char in "\n\\":
                raise DiagnosticError(
                    at,
                    min(at + 1, len(text)),
                    "Invalid multi-line string",
                    "Quoted strings may not be split over multiple lines. Use \\n for a "
                    "line break, or a heredoc (<<EOT ... EOT) for multi-line text.",
                )
            at = self._sequence(at)

    def _heredoc(self, opening: int, at: int) -> int:
        text = self._text
        marker = text[opening:at].strip().lstrip("<").removeprefix("-")
        while at < len(text):
            line_end = text.find("\n", at)
            line_end = len(text) if line_end < 0 else line_end
            if text[at:line_end].strip(" \t\r") == marker:
                self.tokens.append(Token(HEREDOC_END, at, line_end))
                return line_end
            at = self._heredoc_line(at)
        raise DiagnosticError(
            opening,
            opening + 2 + len(marker),
            "Unterminated template string",
            f"End the heredoc with a line that contains only {marker}.",
        )

    def _heredoc_line(self, at: int) -> int:
        text = self._text
        if self._lenient:
            end = text.find("\n", at) + 1 or len(text)
            self.tokens.append(Token(VERBATIM, at, end))
            return end
        while at < len(text):
            match = _HEREDOC_LINE.match(text, at)
            end = match.end() if match else at
            if text.startswith("\n", end):
                self.tokens.append(Token(TEXT, at, end + 1))
                return end + 1
            if end > at:
                self.tokens.append(Token(TEXT, at, end))
                at = end
            if at < len(text):
                at = self._sequence(at)
        return at

    def _sequence(self, at: int) -> int:
        """Scan a `${` or `%{` through its closing brace."""
        if self._lenient:
            return self._verbatim(at)
        end = at + (3 if self._text.startswith("~", at + 2) else 2)
        self.tokens.append(Token(self._text[at : at + 2], at, end))
        self._depth += 1
        if self._depth > MAX_NESTING:
            raise DiagnosticError(
                at, end, "Nested too deeply", f"The maximum nesting depth is {MAX_NESTING}."
            )
        end = self.code(end, in_template=True)
        self._depth -= 1
        if self.tokens[-1].kind != SEQUENCE_END:
            raise DiagnosticError(
                at, at + 2, "Unterminated template sequence", 'Close it with "}".'
            )
        return end

    def _verbatim(self, at: int) -> int:
        end, depth = at + 1, 0
        while match := _INTERPOLATION_TOKEN.match(self._text, end):
            end = match.end()
            if match.group() in ("{", "}"):
                depth += 1 if match.group() == "{" else -1
            if depth == 0:
                self.tokens.append(Token(VERBATIM, at, end))
                return end
        raise DiagnosticError(at, at + 2, "Unterminated template sequence", 'Close it with "}".')

    def _unexpected(self, at: int) -> DiagnosticError:
        char = self._text[at]
        if self._text.startswith("/*", at):
            return DiagnosticError(at, at + 2, "Unterminated comment", 'Close it with "*/".')
        if char in "'`“”":
            return DiagnosticError(
                at, at + 1, "Invalid character", 'Strings must use double quotes: "...".'
            )
        return DiagnosticError(
            at,
            at + 1,
            "Invalid character",
            f"The character {char!r} is not used within the language.",
        )
