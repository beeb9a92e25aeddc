"""Parse strict HCL2 tokens into expressions."""

from __future__ import annotations

from decimal import Decimal

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import DiagnosticError
from nomadpy.hcl.scanner import (
    COMMENT,
    END,
    HEREDOC,
    MAX_NESTING,
    NAME,
    NEWLINE,
    NUMBER,
    QUOTE,
    Token,
    scan,
)
from nomadpy.hcl.template_parser import HCL1_LETTERS, JSON_LETTERS, LETTERS, template
from nomadpy.hcl.values import NUMBERS

_LEVELS: tuple[frozenset[str], ...] = (
    frozenset(("||",)),
    frozenset(("&&",)),
    frozenset(("==", "!=")),
    frozenset((">", ">=", "<", "<=")),
    frozenset(("+", "-")),
    frozenset(("*", "/", "%")),
)
_LEVEL_OF = {sign: level for level, signs in enumerate(_LEVELS) for sign in signs}
_WORDS: dict[str, bool | None] = {"true": True, "false": False, "null": None}
_COMMA = "A comma is required to separate each function argument from the next."


class ExpressionParser:
    """A recursive descent parser for one source file. Methods raise DiagnosticError."""

    def __init__(self, text: str, *, is_json: bool = False, lenient: bool = False) -> None:
        self.text = text
        self.is_json = is_json
        self.letters = HCL1_LETTERS if lenient else JSON_LETTERS if is_json else LETTERS
        self.tokens = [one for one in scan(text, lenient=lenient) if one.kind != COMMENT]
        self.at = 0
        self._depth = 0
        self._skips = False
        """Whether line ends have no meaning here, as within parentheses."""

    # -- tokens

    def peek(self) -> Token:
        """The next token that has a meaning."""
        if self._skips:
            while self.tokens[self.at].kind == NEWLINE:
                self.at += 1
        return self.tokens[self.at]

    def next(self) -> Token:
        """Take that token; the end stays."""
        token = self.peek()
        if token.kind != END:
            self.at += 1
        return token

    def word(self, token: Token) -> str:
        """The text of a token."""
        return self.text[token.start : token.end]

    def is_word(self, token: Token, word: str) -> bool:
        """Whether a token is that name, such as `in` or `if`."""
        return token.kind == NAME and self.word(token) == word

    def over_lines(self, skips: bool) -> bool:
        """Set whether line ends are skipped; returns what was set before."""
        before, self._skips = self._skips, skips
        return before

    def expect(self, kind: str, summary: str, detail: str) -> Token:
        """Take a token of that kind."""
        token = self.next()
        if token.kind != kind:
            raise self.problem(token, summary, detail)
        return token

    def problem(self, token: Token, summary: str, detail: str) -> DiagnosticError:
        """A mistake at a token."""
        end = token.end if token.kind != END else token.start
        return DiagnosticError(token.start, end, summary, detail)

    # -- expressions

    def expression(self) -> ast.Node:
        """The next expression, a conditional included."""
        self._depth += 1
        if self._depth > MAX_NESTING:
            raise self.problem(
                self.peek(), "Nested too deeply", f"The maximum nesting depth is {MAX_NESTING}."
            )
        found = self._binary(0)
        if self.peek().kind == "?":
            self.next()
            yes = self.expression()
            self.expect(
                ":",
                "Missing false expression in conditional",
                "The conditional operator (...?...:...) requires a false expression, delimited by a colon.",
            )
            no = self.expression()
            found = ast.Conditional(found.start, no.end, found, yes, no)
        self._depth -= 1
        return found

    def _binary(self, level: int) -> ast.Node:
        left = self._unary()
        while True:
            sign = self.peek().kind
            its_level = _LEVEL_OF.get(sign, -1)
            if its_level < level:
                return left
            self.next()
            right = self._binary(its_level + 1)
            left = ast.Binary(left.start, right.end, sign, left, right)

    def _unary(self) -> ast.Node:
        token = self.peek()
        if token.kind not in ("!", "-"):
            return self._steps(self._term())
        self.next()
        self._depth += 1
        if self._depth > MAX_NESTING:
            raise self.problem(
                token, "Nested too deeply", f"The maximum nesting depth is {MAX_NESTING}."
            )
        operand = self._unary()
        self._depth -= 1
        return ast.Unary(token.start, operand.end, token.kind, operand)

    def _term(self) -> ast.Node:
        token = self.next()
        kind = token.kind
        if kind == NAME:
            word = self.word(token)
            following = self.tokens[self.at]
            if following.kind == "(":
                return self._call(token, word)
            if word in _WORDS:
                return ast.Literal(token.start, token.end, _WORDS[word])
            return ast.Traversal(token.start, token.end, word, token.end)
        if kind in (QUOTE, HEREDOC):
            return template(self, token)
        if kind == NUMBER:
            return ast.Literal(token.start, token.end, NUMBERS.create_decimal(self.word(token)))
        if kind == "[":
            return self._items(token)
        if kind == "{":
            return self._fields(token)
        if kind == "(":
            before = self.over_lines(True)
            inner = self.expression()
            closing = self.expect(
                ")",
                "Unbalanced parentheses",
                "Expected a closing parenthesis to terminate the expression.",
            )
            self.over_lines(before)
            return ast.Parentheses(token.start, closing.end, inner)
        raise self.problem(
            token,
            "Invalid expression",
            "Expected the start of an expression, but found an invalid expression token.",
        )

    def _call(self, name: Token, word: str) -> ast.Node:
        opening = self.next()
        before = self.over_lines(True)
        arguments: list[ast.Node] = []
        expands = False
        while self.peek().kind != ")":
            arguments.append(self.expression())
            token = self.peek()
            if token.kind == "...":
                self.next()
                expands = True
                token = self.peek()
                if token.kind != ")":
                    raise self.problem(
                        token,
                        "Missing closing parenthesis",
                        "An expanded function argument (with ...) must be immediately followed by closing parentheses.",
                    )
            elif token.kind == ",":
                self.next()
            elif token.kind != ")":
                raise self.problem(token, "Missing argument separator", _COMMA)
        closing = self.next()
        self.over_lines(before)
        return ast.Call(
            name.start, closing.end, word, arguments, expands, opening.end, closing.start
        )

    def _items(self, opening: Token) -> ast.Node:
        before = self.over_lines(True)
        if self.is_word(self.peek(), "for"):
            found = self._for(opening, "]")
            self.over_lines(before)
            return found
        items: list[ast.Node] = []
        while self.peek().kind != "]":
            items.append(self.expression())
            token = self.peek()
            if token.kind == ",":
                self.next()
            elif token.kind != "]":
                raise self.problem(
                    token,
                    "Missing item separator",
                    "Expected a comma to mark the beginning of the next item.",
                )
        closing = self.next()
        self.over_lines(before)
        return ast.Items(opening.start, closing.end, items)

    def _fields(self, opening: Token) -> ast.Node:
        before = self.over_lines(True)
        if self.is_word(self.peek(), "for"):
            found = self._for(opening, "}")
            self.over_lines(before)
            return found
        entries: list[tuple[ast.Node, ast.Node]] = []
        while self.peek().kind != "}":
            # An entry ends with its line, so that the next line can be another one. JSON has no such rule.
            self.over_lines(self.is_json)
            key = self.expression()
            token = self.next()
            if token.kind not in ("=", ":"):
                raise self.problem(
                    token,
                    "Missing attribute value",
                    'Expected an attribute value, introduced by an equals sign ("=").',
                )
            entries.append((key, self.expression()))
            token = self.peek()
            if token.kind not in (",", NEWLINE, "}"):
                raise self.problem(
                    token,
                    "Missing attribute separator",
                    "Expected a newline or comma to mark the beginning of the next attribute.",
                )
            if token.kind == ",":
                self.next()
            self.over_lines(True)
        closing = self.next()
        self.over_lines(before)
        return ast.Fields(opening.start, closing.end, entries)

    def _for(self, opening: Token, closes: str) -> ast.Node:
        self.next()
        key, value, collection = self.for_head()
        self.expect(
            ":",
            "Invalid 'for' expression",
            "For expression requires a colon after the collection expression.",
        )
        result, result_key, groups = self.expression(), None, False
        if closes == "}":
            self.expect(
                "=>",
                "Invalid 'for' expression",
                "For expression requires both a key and a value when it builds an object: key => value.",
            )
            result_key, result = result, self.expression()
            if self.peek().kind == "...":
                self.next()
                groups = True
        condition = None
        if self.is_word(self.peek(), "if"):
            self.next()
            condition = self.expression()
        closing = self.expect(
            closes,
            "Invalid 'for' expression",
            "Extra characters after the end of the 'for' expression.",
        )
        return ast.For(
            opening.start,
            closing.end,
            key,
            value,
            collection,
            result_key,
            result,
            groups,
            condition,
        )

    def for_head(self) -> tuple[str, str, ast.Node]:
        """`key, value in collection`; the key is "" where there is none."""
        wanted = "For expression requires a variable name after 'for'."
        key, value = "", self.word(self.expect(NAME, "Invalid 'for' expression", wanted))
        if self.peek().kind == ",":
            self.next()
            key, value = value, self.word(self.expect(NAME, "Invalid 'for' expression", wanted))
        token = self.next()
        if not self.is_word(token, "in"):
            raise self.problem(
                token,
                "Invalid 'for' expression",
                "For expression requires the 'in' keyword after its names.",
            )
        return key, value, self.expression()

    # -- what follows a term

    def _steps(self, found: ast.Node) -> ast.Node:
        while True:
            token = self.peek()
            if token.kind == ".":
                found = self._after_dot(found)
            elif token.kind == "[":
                found = self._bracket(found)
            else:
                return found

    def _after_dot(self, found: ast.Node) -> ast.Node:
        dot = self.next()
        token = self.next()
        if token.kind == NAME:
            return _stepped(found, ast.Step(self.word(token), dot.start, token.end, True))
        if token.kind == NUMBER:
            # `a.0.1` is scanned as the number 0.1.
            at = token.start
            for part in self.word(token).split("."):
                if not part.isdigit():
                    break
                step = ast.Step(Decimal(part), at - 1, at + len(part), False)
                found = _stepped(found, step)
                at += len(part) + 1
            else:
                return found
        if token.kind == "*":
            return self._splat(found, token, attributes_only=True)
        raise self.problem(
            token, "Invalid attribute name", "An attribute name is required after a dot."
        )

    def _bracket(self, found: ast.Node) -> ast.Node:
        opening = self.next()
        before = self.over_lines(True)
        if self.peek().kind == "*" and self.tokens[self.at + 1].kind == "]":
            self.next()
            closing = self.next()
            self.over_lines(before)
            return self._splat(found, closing, attributes_only=False)
        key = self.expression()
        closing = self.expect(
            "]",
            "Missing close bracket on index",
            "The index operator must end with a closing bracket.",
        )
        self.over_lines(before)
        if isinstance(key, ast.Literal) and isinstance(key.value, (str, Decimal)):
            return _stepped(found, ast.Step(key.value, opening.start, closing.end, False))
        return ast.Index(found.start, closing.end, found, key, opening.start)

    def _splat(self, source: ast.Node, last: Token, *, attributes_only: bool) -> ast.Node:
        each: ast.Node = ast.Item(last.start, last.end)
        while True:
            token = self.peek()
            if token.kind == "." and self.tokens[self.at + 1].kind in (NAME, NUMBER):
                each = self._after_dot(each)
            elif token.kind == "[" and not attributes_only:
                each = self._bracket(each)
            else:
                return ast.Splat(source.start, each.end, source, each)


def _stepped(found: ast.Node, step: ast.Step) -> ast.Node:
    if isinstance(found, ast.Traversal):
        found.steps.append(step)
        found.end = step.end
        return found
    return ast.Access(found.start, step.end, found, step)


def parse_expression(text: str, *, is_json: bool = False) -> ast.Node:
    """Parse a text that is one expression, such as the value of -var. Raises DiagnosticError.

    is_json: the text is HCL's JSON form, which has more escapes.
    """
    parser = ExpressionParser(text, is_json=is_json)
    parser.over_lines(True)
    found = parser.expression()
    token = parser.peek()
    if token.kind != END:
        raise parser.problem(
            token,
            "Extra characters after expression",
            "An expression was successfully parsed, but extra characters were found after it.",
        )
    return found
