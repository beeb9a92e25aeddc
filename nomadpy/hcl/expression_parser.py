"""Parse strict HCL2 tokens into expressions."""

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
_LITERALS: dict[str, bool | None] = {"true": True, "false": False, "null": None}
_COMMA = "A comma is required to separate each function argument from the next."


class ExpressionParser:
    """A recursive descent parser for one source file. Methods raise DiagnosticError."""

    def __init__(self, text: str, *, is_json: bool = False, lenient: bool = False) -> None:
        self.text = text
        self.is_json = is_json
        self.letters = HCL1_LETTERS if lenient else JSON_LETTERS if is_json else LETTERS
        self.tokens = [token for token in scan(text, lenient=lenient) if token.kind != COMMENT]
        self.at = 0
        self._depth = 0
        self._skips = False
        """Whether line ends have no meaning here, as within parentheses."""

    # -- tokens

    def peek(self) -> Token:
        """Return the next significant token."""
        if self._skips:
            while self.tokens[self.at].kind == NEWLINE:
                self.at += 1
        return self.tokens[self.at]

    def next(self) -> Token:
        """Consume the next token. The end token is never consumed."""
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
        """Set whether newlines are skipped, and return the previous setting."""
        before, self._skips = self._skips, skips
        return before

    def expect(self, kind: str, summary: str, detail: str) -> Token:
        """Consume a token of the given kind."""
        token = self.next()
        if token.kind != kind:
            raise self.problem(token, summary, detail)
        return token

    def problem(self, token: Token, summary: str, detail: str) -> DiagnosticError:
        """Return an error at a token."""
        end = token.end if token.kind != END else token.start
        return DiagnosticError(token.start, end, summary, detail)

    # -- expressions

    fault = problem  # Its name in release 0b19932c.

    def expression(self) -> ast.Node:
        """Parse an expression, which may be a conditional."""
        self._depth += 1
        if self._depth > MAX_NESTING:
            raise self.problem(
                self.peek(), "Nested too deeply", f"The maximum nesting depth is {MAX_NESTING}."
            )
        node = self._binary(0)
        if self.peek().kind == "?":
            self.next()
            yes = self.expression()
            self.expect(
                ":",
                "Missing false expression in conditional",
                "The conditional operator (...?...:...) requires a false expression, delimited by a colon.",
            )
            if_false = self.expression()
            node = ast.Conditional(node.start, if_false.end, node, yes, if_false)
        self._depth -= 1
        return node

    def _binary(self, level: int) -> ast.Node:
        left = self._unary()
        while True:
            sign = self.peek().kind
            operator_level = _LEVEL_OF.get(sign, -1)
            if operator_level < level:
                return left
            self.next()
            right = self._binary(operator_level + 1)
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
            if word in _LITERALS:
                return ast.Literal(token.start, token.end, _LITERALS[word])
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
            for_node = self._for(opening, "]")
            self.over_lines(before)
            return for_node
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
            for_node = self._for(opening, "}")
            self.over_lines(before)
            return for_node
        entries: list[tuple[ast.Node, ast.Node]] = []
        while self.peek().kind != "}":
            # A newline ends an entry, except in JSON.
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
        expected = "For expression requires a variable name after 'for'."
        key, value = "", self.word(self.expect(NAME, "Invalid 'for' expression", expected))
        if self.peek().kind == ",":
            self.next()
            key, value = value, self.word(self.expect(NAME, "Invalid 'for' expression", expected))
        token = self.next()
        if not self.is_word(token, "in"):
            raise self.problem(
                token,
                "Invalid 'for' expression",
                "For expression requires the 'in' keyword after its names.",
            )
        return key, value, self.expression()

    # -- postfix operators

    def _steps(self, node: ast.Node) -> ast.Node:
        while True:
            token = self.peek()
            if token.kind == ".":
                node = self._after_dot(node)
            elif token.kind == "[":
                node = self._bracket(node)
            else:
                return node

    def _after_dot(self, node: ast.Node) -> ast.Node:
        dot = self.next()
        token = self.next()
        if token.kind == NAME:
            return _add_step(node, ast.Step(self.word(token), dot.start, token.end, True))
        if token.kind == NUMBER:
            # `a.0.1` is scanned as the number 0.1.
            at = token.start
            for part in self.word(token).split("."):
                if not part.isdigit():
                    break
                step = ast.Step(Decimal(part), at - 1, at + len(part), False)
                node = _add_step(node, step)
                at += len(part) + 1
            else:
                return node
        if token.kind == "*":
            return self._splat(node, token, attributes_only=True)
        raise self.problem(
            token, "Invalid attribute name", "An attribute name is required after a dot."
        )

    def _bracket(self, node: ast.Node) -> ast.Node:
        opening = self.next()
        before = self.over_lines(True)
        if self.peek().kind == "*" and self.tokens[self.at + 1].kind == "]":
            self.next()
            closing = self.next()
            self.over_lines(before)
            return self._splat(node, closing, attributes_only=False)
        key = self.expression()
        closing = self.expect(
            "]",
            "Missing close bracket on index",
            "The index operator must end with a closing bracket.",
        )
        self.over_lines(before)
        if isinstance(key, ast.Literal) and isinstance(key.value, (str, Decimal)):
            return _add_step(node, ast.Step(key.value, opening.start, closing.end, False))
        return ast.Index(node.start, closing.end, node, key, opening.start)

    def _splat(self, source: ast.Node, last: Token, *, attributes_only: bool) -> ast.Node:
        element: ast.Node = ast.Item(last.start, last.end)
        while True:
            token = self.peek()
            if token.kind == "." and self.tokens[self.at + 1].kind in (NAME, NUMBER):
                element = self._after_dot(element)
            elif token.kind == "[" and not attributes_only:
                element = self._bracket(element)
            else:
                return ast.Splat(source.start, element.end, source, element)


def _add_step(node: ast.Node, step: ast.Step) -> ast.Node:
    if isinstance(node, ast.Traversal):
        node.steps.append(step)
        node.end = step.end
        return node
    return ast.Access(node.start, step.end, node, step)


def parse_expression(text: str, *, is_json: bool = False) -> ast.Node:
    """Parse a single expression, such as the value of -var. Raises DiagnosticError.

    is_json: the text uses HCL's JSON syntax, which has more escapes.
    """
    parser = ExpressionParser(text, is_json=is_json)
    parser.over_lines(True)
    node = parser.expression()
    token = parser.peek()
    if token.kind != END:
        raise parser.problem(
            token,
            "Extra characters after expression",
            "An expression was successfully parsed, but extra characters were found after it.",
        )
    return node
