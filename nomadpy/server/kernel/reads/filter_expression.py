"""Parse `?filter=` expressions into predicates over API structs, by their wire names.

The grammar is go-bexpr's: `Sel == Val`, `!=`, `Val in Sel`, `not in`, `Sel contains Val`, `not contains`, `Sel matches
Re`, `not matches`, `Sel is empty`, `is not empty`, `is nil`, `is not nil`, `and`, `or`, `not`, parentheses, `any Sel as
NAME { ... }` and `all Sel as KEY, VALUE { ... }`. A single name binds a list item or map key, and `_` discards it.

Selectors look like `Meta.key`, `Meta["k"]`, `TaskGroups.0.Name` or `"/Meta/key"`. Values are bare words and numbers, or
are quoted with " or `. An unknown selector fails during evaluation, not parsing.
"""

import functools
import itertools
import re
from collections.abc import Iterator, Mapping
from typing import NoReturn

import msgspec

from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.regexp import compile_pattern, total_error
from nomadpy.server.kernel.reads import filter_values
from nomadpy.server.kernel.reads.filter_values import MATCH_STEPS, Scope, Selector, Test

MAX_LENGTH = 4_096
MAX_DEPTH = 64

_TOKEN = re.compile(
    r"""\s*(?:(?P<op>==|!=|[(){},])|(?P<quoted>"(?:[^"\\]|\\.)*"|`[^`]*`)"""
    r"""|(?P<word>[A-Za-z0-9_\-./:*$@+]+(?:\["(?:[^"\\]|\\.)*"\][A-Za-z0-9_\-./]*)*))"""
)
_PART = re.compile(r'([^.\[\]"]+)|\["((?:[^"\\]|\\.)*)"\]')
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_KEYWORDS = {"and", "or", "not", "in", "contains", "matches", "is", "empty"}
_ERROR_PREFIX = "failed to create result paginator: failed to read filter expression: "
_OPERATORS = '"!=", "==", "contains", "in", "is", "matches", "not" or [ \\t\\r\\n]'

type Requirements = Mapping[tuple[str, ...], str | None]
"""By selector, the value that every matching object has there. None stands for a map key with any value."""


class Filter:
    """A stateless predicate, shared by all requests with the same expression."""

    def __init__(self, test: Test, names: int, requirements: Requirements) -> None:
        self.requirements = requirements
        self._test = test
        self._names = names

    def __call__(self, obj: object) -> bool:
        """Whether the object matches. Raises InvalidRequestError (400); see filter_values.py."""
        return self._test(Scope(obj, self._names))

    def weigh(self, obj: object) -> tuple[bool, int]:
        """Return the result and the number of comparisons beyond the per-object baseline.

        Raises SlowMatchError instead of beginning a match that may take long.
        """
        scope = Scope(obj, self._names, quick=True)
        return self._test(scope), scope.work + scope.matching // MATCH_STEPS


class _Token(msgspec.Struct, frozen=True):
    kind: str  # op | value | word
    text: str
    at: int


def parse(text: str, any_item_of: str = "") -> Filter:
    """Return the predicate. Raises InvalidRequestError (400) with the line, the column and what was expected.

    `any_item_of` names a list whose items' fields can be selected directly, as in Consul's `Checks.Status == "passing"`.
    """
    if len(text) > MAX_LENGTH:
        raise InvalidRequestError(f"{_ERROR_PREFIX}longer than {MAX_LENGTH} characters")
    return _parse_cached(text, any_item_of)


@functools.lru_cache(maxsize=256)
def _parse_cached(text: str, any_item_of: str) -> Filter:
    parser = _Parser(text, any_item_of)
    test = parser.either(0)
    parser.expect_end()
    return Filter(test, parser.names, parser.requirements)


class _Parser:
    """Parses a filter. `names` counts the variables bound by `any` and `all`."""

    def __init__(self, text: str, any_item_of: str) -> None:
        self._text = text
        self._any_item_of = any_item_of
        self._item_slot = 0
        self._tokens = list(_tokens(text))
        if problem := total_error(_patterns(self._tokens)):
            raise InvalidRequestError(f"{_ERROR_PREFIX}{problem}")
        self._next = 0
        self._slots: dict[str, int] = {}
        self._comparisons = 0
        self.names = 0
        self.requirements: dict[tuple[str, ...], str | None] = {}

    def either(self, depth: int) -> Test:
        if depth > MAX_DEPTH:
            raise InvalidRequestError(f"{_ERROR_PREFIX}nested deeper than {MAX_DEPTH}")
        parts = [self.both(depth)]
        while self._take_word("or"):
            parts.append(self.both(depth))
        if depth == 0 and len(parts) > 1:
            self.requirements.clear()
        return parts[0] if len(parts) == 1 else lambda scope: any(part(scope) for part in parts)

    def both(self, depth: int) -> Test:
        parts = [self.negated(depth)]
        while self._take_word("and"):
            parts.append(self.negated(depth))
        return parts[0] if len(parts) == 1 else lambda scope: all(part(scope) for part in parts)

    def negated(self, depth: int) -> Test:
        if depth > MAX_DEPTH:
            raise InvalidRequestError(f"{_ERROR_PREFIX}nested deeper than {MAX_DEPTH}")
        if self._take_word("not"):
            inner = self.negated(depth + 1)
            return lambda scope: not inner(scope)
        if self._take_op("("):
            grouped = self.either(depth + 1)
            self._expect_op(")")
            return grouped
        if self._at_collection():
            return self.collection(depth)
        self._item_slot = 0
        test = self.match(is_required=depth == 0)
        if not self._item_slot:
            return test
        items = Selector(self._any_item_of, (self._any_item_of,))
        return filter_values.each(items, [self._item_slot], test, 1, every=False)

    def collection(self, depth: int) -> Test:
        """Parse `any SELECTOR as NAME { ... }`. The names are scoped to the braces, and shadow outer ones."""
        is_all = self._value("").text == "all"
        selector = self._selector(self._value("a selector"))
        self._take_word("as")
        names = [self._name()]
        if self._take_op(","):
            names.append(self._name())
            if names[0] == names[1] != "_":
                raise InvalidRequestError(
                    f"{_ERROR_PREFIX}key and value are both named {names[0]!r}"
                )
        self._expect_op("{")
        outside, before = self._slots, self._comparisons
        self._slots = dict(outside)
        slots = [self._slot(name) for name in names]
        inner = self.either(depth + 1)
        self._slots = outside
        self._expect_op("}")
        weight = self._comparisons - before
        return filter_values.each(selector, slots, inner, weight, every=is_all)

    def match(self, *, is_required: bool) -> Test:
        """Parse one comparison. is_required: it is outside of any `not`, parentheses and braces."""
        self._comparisons += 1
        left = self._value("a selector, a value or (")
        if self._take_op("=="):
            selector = self._selector(left)
            value = self._value("a value").text
            if is_required:
                self.requirements[selector.parts] = value
            return filter_values.equals(selector, value)
        if self._take_op("!="):
            equal = filter_values.equals(self._selector(left), self._value("a value").text)
            return lambda scope: not equal(scope)
        negate = self._take_word("not")
        if self._take_word("in"):
            selector = self._selector(self._value("a selector"))
            if is_required and not negate:
                self.requirements.setdefault((*selector.parts, left.text), None)
            predicate = filter_values.contains(selector, left.text)
        elif self._take_word("contains"):
            predicate = filter_values.contains(self._selector(left), self._value("a value").text)
        elif self._take_word("matches"):
            predicate = self._matches(left, self._value("a regular expression").text)
        elif not negate and self._take_word("is"):
            negate = self._take_word("not")
            if self._take_word("nil"):
                predicate = filter_values.is_nil(self._selector(left))
            elif self._take_word("empty"):
                predicate = filter_values.is_empty(self._selector(left))
            else:
                self._fail('"empty" or "nil"')
        else:
            self._fail(_OPERATORS)
        return (lambda scope: not predicate(scope)) if negate else predicate

    def expect_end(self) -> None:
        if self._next < len(self._tokens):
            self._fail('"and", "or" or the end')

    def _matches(self, left: _Token, text: str) -> Test:
        try:
            pattern = compile_pattern(text)
        except ValueError as error:
            raise InvalidRequestError(
                f"{_ERROR_PREFIX}failed to compile regular expression {text!r}: {error}"
            ) from error
        return filter_values.matches(self._selector(left), pattern)

    def _selector(self, token: _Token) -> Selector:
        if token.kind == "quoted" and token.text.startswith("/"):
            # A JSON pointer.
            parts = [
                part.replace("~1", "/").replace("~0", "~") for part in token.text[1:].split("/")
            ]
        else:
            parts = [plain or quoted for plain, quoted in _PART.findall(token.text)]
        slot = self._slots.get(parts[0], 0) if parts else 0
        is_item_field = len(parts) > 1 and parts[0] == self._any_item_of and not parts[1].isdigit()
        if self._any_item_of and is_item_field and not slot:
            # No variable can have this name.
            slot = self._item_slot = self._slots.get(".") or self._slot(".")
        return Selector(token.text, tuple(parts), slot)

    def _at_collection(self) -> bool:
        """Whether `any` or `all` starts a quantifier here. They can also be field names."""
        ahead = self._tokens[self._next : self._next + 3]
        kinds = [token.kind for token in ahead]
        return (
            len(ahead) == 3
            and kinds[0] == kinds[2] == "word"
            and kinds[1] != "op"
            and ahead[0].text in ("any", "all")
            and ahead[2].text == "as"
        )

    def _name(self) -> str:
        token = self._peek()
        if token is None or token.kind != "word" or not _NAME.fullmatch(token.text):
            self._fail("a name")
        self._next += 1
        return token.text

    def _slot(self, name: str) -> int:
        if name == "_":
            return 0
        self.names += 1
        self._slots[name] = self.names
        return self.names

    def _peek(self) -> _Token | None:
        return self._tokens[self._next] if self._next < len(self._tokens) else None

    def _take_word(self, word: str) -> bool:
        token = self._peek()
        if token is not None and token.kind == "word" and token.text == word:
            self._next += 1
            return True
        return False

    def _take_op(self, op: str) -> bool:
        token = self._peek()
        if token is not None and token.kind == "op" and token.text == op:
            self._next += 1
            return True
        return False

    def _expect_op(self, op: str) -> None:
        if not self._take_op(op):
            self._fail(f'"{op}"')

    def _value(self, expected: str) -> _Token:
        token = self._peek()
        if (
            token is None
            or token.kind == "op"
            or (token.kind == "word" and token.text in _KEYWORDS)
        ):
            self._fail(expected)
        self._next += 1
        return token

    def _fail(self, expected: str) -> NoReturn:
        token = self._peek()
        at = token.at if token is not None else len(self._text)
        raise InvalidRequestError(
            f"{_ERROR_PREFIX}{_position(self._text, at)}: no match found, expected: {expected}"
        )


def _tokens(text: str) -> Iterator[_Token]:
    at = 0
    while text[at:].strip():
        match = _TOKEN.match(text, at)
        if match is None:
            at += len(text[at:]) - len(text[at:].lstrip())
            raise InvalidRequestError(
                f"{_ERROR_PREFIX}{_position(text, at)}: no match found, expected: {_OPERATORS}"
            )
        kind = match.lastgroup or ""
        start = match.start(kind)
        raw = match.group(kind)
        if kind == "quoted":
            body = raw[1:-1]
            value = re.sub(r"\\(.)", r"\1", body) if raw[0] == '"' else body
            yield _Token("quoted", value, start)
        else:
            yield _Token(kind, raw, start)
        at = match.end()


def _patterns(tokens: list[_Token]) -> Iterator[str]:
    for operator, value in itertools.pairwise(tokens):
        if operator.kind == "word" and operator.text == "matches":
            yield value.text


def _position(text: str, at: int) -> str:
    line = text.count("\n", 0, at) + 1
    column = at - (text.rfind("\n", 0, at) + 1) + 1
    return f"{line}:{column} ({at})"
