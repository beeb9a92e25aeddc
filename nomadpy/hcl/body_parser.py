"""Parse strict HCL2, or its JSON syntax, into a body of attributes and blocks."""

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.diagnostics import Diagnostic, DiagnosticError
from nomadpy.hcl.expression_parser import ExpressionParser
from nomadpy.hcl.scanner import END, MAX_NESTING, NAME, NEWLINE, QUOTE, TEXT, UNQUOTE, Token
from nomadpy.hcl.template_parser import unescaped

_CLOSED_BY = {"{": "}", "[": "]", "(": ")"}


def parse_body(text: str, found: list[Diagnostic] | None = None) -> ast.Body:
    """Parse a whole file. Raises DiagnosticError on the first error.

    found: if given, collects errors instead whenever the parser can resume on the next line.
    """
    return _BodyParser(text, found).body(None, 0)


class _BodyParser(ExpressionParser):
    """Parses the attributes and blocks of a body. Values are expressions."""

    def __init__(self, text: str, found: list[Diagnostic] | None) -> None:
        super().__init__(text)
        self._errors = found
        self._gave_up = False

    def body(self, opening: Token | None, depth: int) -> ast.Body:
        """Parse items up to the closing brace, or to the end of the file if there is no opening brace."""
        body = ast.Body()
        if depth > MAX_NESTING:
            raise self.problem(
                self.peek(), "Nested too deeply", f"The maximum nesting depth is {MAX_NESTING}."
            )
        while True:
            token = self.next()
            if token.kind == NEWLINE:
                continue
            if token.kind == END and (opening is None or self._gave_up):
                body.closed = token.start
                return body
            if token.kind == "}" and opening is not None:
                body.closed = token.start
                return body
            if token.kind == END and opening is not None:
                raise self.problem(
                    opening,
                    "Unclosed configuration block",
                    "There is no closing brace for this block before the end of the file. "
                    "This may be caused by incorrect brace nesting elsewhere in this file.",
                )
            self._item_with_recovery(token, body, depth)

    def _item_with_recovery(self, token: Token, into: ast.Body, depth: int) -> None:
        """Parse an item, skipping past it after an error."""
        first, levels = self.at - 1, self._depth
        try:
            self._item(token, into, depth)
        except DiagnosticError as error:
            if self._errors is None:
                raise
            self._errors.append(error.problem)
            self._depth = levels
            self.over_lines(False)
            self._recover(first)

    def _recover(self, first: int) -> None:
        """Skip to the end of the line where all brackets opened since token `first` are closed, or to the end of the body."""
        reached = self.at - 1
        opened: list[str] = []
        for at in range(first, len(self.tokens) - 1):
            kind = self.tokens[at].kind
            if kind in _CLOSED_BY:
                opened.append(_CLOSED_BY[kind])
            elif opened and kind == opened[-1]:
                opened.pop()
            elif (kind == "}" and at > first) or (kind == NEWLINE and not opened and at >= reached):
                # An unmatched closing brace belongs to the enclosing block.
                self.at = at
                return
        # An unclosed bracket hides the rest of the file.
        self.at = len(self.tokens) - 1
        self._gave_up = True

    def _item(self, name: Token, into: ast.Body, depth: int) -> None:
        if name.kind != NAME:
            raise self.problem(
                name,
                "Argument or block definition required",
                "An argument or block definition is required here.",
            )
        following = self.peek()
        if following.kind == "=":
            self.next()
            self._add(self._attribute(name), into)
            self._line_end("argument")
            return
        if following.kind not in ("{", QUOTE, NAME):
            raise self.problem(
                following,
                "Argument or block definition required",
                "An argument or block definition is required here. "
                'To set an argument, use the equals sign "=" to introduce the argument value.',
            )
        into.blocks.append(self._block(name, depth))
        self._line_end("block")

    def _attribute(self, name: Token) -> ast.Attribute:
        value = self.expression()
        return ast.Attribute(self.word(name), name.start, name.end, value)

    def _add(self, attribute: ast.Attribute, into: ast.Body) -> None:
        before = into.attributes.setdefault(attribute.name, attribute)
        if before is not attribute:
            raise DiagnosticError.at(
                attribute,
                "Attribute redefined",
                f'The argument "{attribute.name}" was already set above. Each argument may be set only once.',
            )

    def _block(self, name: Token, depth: int) -> ast.Block:
        labels: list[ast.Label] = []
        while True:
            token = self.next()
            if token.kind == "{":
                break
            if token.kind == NAME:
                labels.append(ast.Label(self.word(token), token.start, token.end))
            elif token.kind == QUOTE:
                labels.append(self._label(token))
            else:
                raise self.problem(
                    token,
                    "Invalid block definition",
                    'Either a quoted string block label or an opening brace ("{") is expected here.',
                )
        if self.peek().kind != NEWLINE:
            body = self._single_line()
        else:
            body = self.body(token, depth + 1)
        end = labels[-1].end if labels else name.end
        return ast.Block(self.word(name), name.start, end, labels, token.start, body)

    def _label(self, opening: Token) -> ast.Label:
        text, token = "", self.next()
        if token.kind == TEXT:
            text = unescaped(self.word(token), token.start, self.letters)
            token = self.next()
        if token.kind != UNQUOTE:
            raise self.problem(
                token,
                "Invalid string literal",
                "Template sequences are not allowed in a block label.",
            )
        return ast.Label(text, opening.start, token.end)

    def _single_line(self) -> ast.Body:
        """`{}` or `{ name = value }`."""
        body = ast.Body()
        token = self.next()
        if token.kind == NAME:
            following = self.next()
            if following.kind != "=":
                word = self.word(token)
                raise DiagnosticError(
                    token.start,
                    following.end,
                    "Argument definition required",
                    "A single-line block definition can contain only a single argument. "
                    f'If you meant to define argument "{word}", use an equals sign to assign it a value. '
                    "To define a nested block, place it on a line of its own within its parent block.",
                )
            self._add(self._attribute(token), body)
            token = self.next()
        if token.kind != "}":
            raise self.problem(
                token,
                "Invalid single-argument block definition",
                "A single-line block definition must end with a closing brace immediately after its single argument definition.",
            )
        body.closed = token.start
        return body

    def _line_end(self, construct: str) -> None:
        token = self.peek()
        if token.kind not in (NEWLINE, END):
            if construct == "argument":
                raise self.problem(
                    token,
                    "Missing newline after argument",
                    "An argument definition must end with a newline.",
                )
            raise self.problem(
                token,
                "Missing newline after block definition",
                "A block definition must end with a newline.",
            )


def json_body(value: ast.Fields) -> ast.Body:
    """Convert a JSON object to a body of attributes. The schema decides which are blocks (`json_blocks`)."""
    body = ast.Body(closed=value.end - 1)
    for key, item in value.entries:
        name = str(key.value) if isinstance(key, ast.Literal) else ""
        if name == "//":
            continue
        body.attributes[name] = ast.Attribute(name, key.start, key.end, item)
    return body


def json_blocks(attribute: ast.Attribute, labels: int) -> list[ast.Block]:
    """Return the blocks that a JSON attribute represents: an object, or a list of objects, under each label."""

    def unpack(node: ast.Node, written_labels: list[ast.Label]) -> list[ast.Block]:
        if isinstance(node, ast.Literal) and node.value is None:
            return []
        if isinstance(node, ast.Items):
            return [block for item in node.items for block in unpack(item, written_labels)]
        if not isinstance(node, ast.Fields):
            raise DiagnosticError.at(
                node,
                "Incorrect JSON value type",
                "Either a JSON object or a JSON array is required here.",
            )
        if len(written_labels) == labels:
            start, end = attribute.start, attribute.end
            return [
                ast.Block(attribute.name, start, end, written_labels, node.start, json_body(node))
            ]
        out: list[ast.Block] = []
        for key, item in node.entries:
            text = str(key.value) if isinstance(key, ast.Literal) else ""
            out += unpack(item, [*written_labels, ast.Label(text, key.start, key.end)])
        return out

    return unpack(attribute.value, [])
