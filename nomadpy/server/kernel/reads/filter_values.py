"""Resolve filter selectors against an object, and compare the results with literals. Pure.

Using an operator on the wrong type raises an error that suggests the right operator, instead of
silently not matching.
"""

import contextlib
import functools
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.regexp import Pattern

MAX_WORK = 100_000
"""The maximum number of comparisons per object, which takes about 50 ms."""
ITEMS, CHARACTERS = 32, 1_024
"""The number of list items or characters that can be searched in the time of one comparison."""
MATCH_STEPS = 20
"""The number of regular expression steps (one instruction per character) that cost at most one
comparison.
"""
QUICK_MATCHING = 10_000 * MATCH_STEPS
"""The per-object limit on regular expression steps that run on the event loop."""
MAX_MATCHING = 1_000_000_000
"""The per-object limit on regular expression steps, which takes at worst half a minute."""

_PAGE = "failed to read result page: "
_MAX_DISPLAY_CHARS = 60


class SlowMatchError(Exception):
    """A filter on the fast path could be slow for this object."""


class Scope:
    """The evaluation context. `values` holds the object, followed by the variables bound by `any`
    and `all`.

    `work` counts comparisons, and `matching` is an upper bound on regular expression steps.
    `quick` allows only a few such steps.
    """

    __slots__ = ("matching", "quick", "values", "work")

    def __init__(self, obj: object, names: int, *, quick: bool = False) -> None:
        self.values: list[Any] = [obj, *[None] * names]
        self.work = self.matching = 0
        self.quick = quick

    def spend_matching(self, steps: int) -> None:
        """Count a match before it is made. Raises InvalidRequestError and SlowMatchError."""
        self.matching += steps
        if self.matching > MAX_MATCHING:
            raise InvalidRequestError(
                f"{_PAGE}the filter's regular expressions could take more than {MAX_MATCHING:,} "
                "steps per object; use fewer counted repetitions, or use `contains`"
            )
        if self.quick and self.matching > QUICK_MATCHING:
            raise SlowMatchError

    def spend(self, comparisons: int) -> None:
        """Count comparisons. Raises InvalidRequestError above the per-object limit."""
        self.work += comparisons
        if self.work > MAX_WORK:
            raise InvalidRequestError(
                f"{_PAGE}the filter requires more than {MAX_WORK:,} comparisons per object; nest "
                "fewer `any` and `all` expressions, or filter by a field of the object first"
            )


Test = Callable[[Scope], bool]


class Selector(NamedTuple):
    """A selector, with its source `text` and its path `parts`.

    `slot` is an index into Scope.values. Slot 0 is the object itself; any other slot means that
    the first part is a variable bound by `any` or `all`.
    """

    text: str
    parts: tuple[str, ...]
    slot: int = 0

    def reader(self) -> Callable[[Scope], Any]:
        """Return a function that reads the value or ABSENT, and raises InvalidRequestError for an unknown field."""
        slot, item = self.slot, self._item
        steps = tuple(enumerate(self.parts))[1 if slot else 0 :]

        def find(scope: Scope) -> Any:
            value = scope.values[slot]
            for depth, part in steps:
                if isinstance(value, msgspec.Struct):
                    # Not `type`: a compact task event names the struct that it stands for.
                    field = _fields(value.__class__).get(part)
                    if field is None:
                        raise InvalidRequestError(
                            f"{_PAGE}error finding value in datum: /{'/'.join(self.parts)} at part {depth}: "
                            f'couldn\'t find key: struct field with name "{part}"'
                        )
                    value = getattr(value, field[0])
                    if value is None:
                        value = field[1]
                elif isinstance(value, Mapping):
                    if part not in value:
                        return ABSENT
                    value = value[part]
                elif value is None or isinstance(value, Absent):
                    return ABSENT
                else:
                    value = item(value, part)
            return value

        return find

    def _item(self, value: Any, part: str) -> Any:
        if not _is_list(value):
            raise InvalidRequestError(
                f'{_PAGE}{self.text}: there is no "{part}" in {kind_of(value)}'
            )
        if not (part.isascii() and part.isdigit()):
            raise InvalidRequestError(
                f'{_PAGE}{self.text}: there is no "{part}" in a list; select an item by index, or '
                f"test each item with `any LIST as x {{ x.{part} ... }}`"
            )
        return value[int(part)] if len(part) < 10 and int(part) < len(value) else ABSENT


class Absent:
    """A missing value. It is empty and equals nothing, not even "". `kind` is the expected type, or
    "" for any.
    """

    def __init__(self, kind: str = "") -> None:
        self.kind = kind


ABSENT: Final = Absent()
"""A key that a map lacks."""
_NO_OBJECT: Final = Absent("an object")


@functools.cache
def _fields(kind: type[msgspec.Struct]) -> dict[str, tuple[str, Any]]:
    """Map each wire name to its attribute and the value that None represents."""
    fields = msgspec.structs.fields(kind)
    return {field.encode_name: (field.name, _for_none(field.type)) for field in fields}


def _for_none(declared: Any) -> Any:
    origin = typing.get_origin(declared)
    if origin is typing.Annotated:
        return _for_none(typing.get_args(declared)[0])
    if origin in (typing.Union, types.UnionType):
        candidates = [_for_none(member) for member in typing.get_args(declared)]
        return next((candidate for candidate in candidates if candidate is not None), None)
    kind = origin or declared
    if not isinstance(kind, type):
        return None
    if issubclass(kind, msgspec.Struct):
        return _NO_OBJECT
    if issubclass(kind, str):
        return ""
    if issubclass(kind, Mapping):
        return {}
    return [] if issubclass(kind, Sequence) else None


def _is_list(value: Any) -> bool:
    return isinstance(value, Sequence) and not isinstance(value, (str, bytes))


def kind_of(value: Any) -> str:
    """Name a value's type for error messages."""
    if isinstance(value, Absent):
        return value.kind
    if isinstance(value, bool):
        return "a boolean"
    if isinstance(value, (int, float)):
        return "a number"
    if isinstance(value, str):
        return "text"
    if isinstance(value, Mapping):
        return "a map"
    return "a list" if _is_list(value) else "an object"


def _raise_type_error(selector: Selector, operator: str, value: Any, text: str) -> NoReturn:
    """Build an error that states the field's type and the operators it supports."""
    name, kind = selector.text, kind_of(value)
    expected = f'"{text[:_MAX_DISPLAY_CHARS]}"' if text else "VALUE"
    fits = {
        "a boolean": f"`{name} == true`",
        "a number": f"`{name} == NUMBER`",
        "text": f"`{name} == {expected}` or `{name} matches REGEXP`",
        "a map": f'`KEY in {name}`, `{name}["KEY"] == {expected}` or `any {name} as key, value {{ ... }}`',
        "a list": f"`{expected} in {name}` or `{name} is empty`",
        "an object": f"one of its fields, as in `{name}.NAME`",
    }[kind]
    if _is_list(value) and value and isinstance(value[0], (msgspec.Struct, Mapping)):
        kind = "a list of objects"
        fits = f"`any {name} as x {{ x.NAME == {expected} }}`"
    raise InvalidRequestError(
        f"{_PAGE}{name} is {kind}, which does not support `{operator}`; use {fits}"
    )


# -- operators --------------------------------------------------------------------------------------------


class Text:
    """A literal in the expression, as a string and, if applicable, as a number or boolean."""

    __slots__ = ("boolean", "decimal", "number", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        self.boolean = _BOOLEANS.get(text)
        self.number = self.decimal = None
        with contextlib.suppress(ValueError):
            self.decimal = float(text)
        with contextlib.suppress(ValueError):
            self.number = int(text, 0)

    def same(self, value: Any) -> bool | None:
        """Compare with a string, number or boolean. Return None if the types are incompatible."""
        if isinstance(value, str):
            return value == self.text
        if isinstance(value, bool):
            return None if self.boolean is None else value is self.boolean
        if isinstance(value, int) and self.number is not None:
            return value == self.number
        if isinstance(value, (int, float)) and self.decimal is not None:
            return value == self.decimal
        return None


_BOOLEANS = dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True) | dict.fromkeys(
    ("0", "f", "F", "false", "False", "FALSE"), False
)


def equals(selector: Selector, text: str) -> Test:
    """`SELECTOR == TEXT`."""
    expected, find = Text(text), selector.reader()

    def test(scope: Scope) -> bool:
        value = find(scope)
        if type(value) is str:
            return value == text
        is_equal = expected.same(value)
        if is_equal is not None:
            return is_equal
        if value is None or value is ABSENT:
            return False
        if isinstance(value, (int, float)):
            raise InvalidRequestError(
                f'{_PAGE}{selector.text} is {kind_of(value)}, but "{text[:_MAX_DISPLAY_CHARS]}" is not'
            )
        return _raise_type_error(selector, "==", value, text)

    return test


def contains(selector: Selector, text: str) -> Test:
    """`TEXT in SELECTOR`: a substring, a map key or a list item."""
    expected, find = Text(text), selector.reader()

    def test(scope: Scope) -> bool:
        value = find(scope)
        if isinstance(value, str):
            if len(value) > CHARACTERS:
                scope.spend(len(value) // CHARACTERS)
            return text in value
        if isinstance(value, Mapping):
            return text in value
        if value is None or value is ABSENT:
            return False
        if not _is_list(value) or (value and isinstance(value[0], (msgspec.Struct, Mapping))):
            return _raise_type_error(selector, "in", value, text)
        scope.spend(len(value) // ITEMS)
        if text in value:
            return True
        if not value or isinstance(value[0], str):
            return False
        scope.spend(len(value))
        return any(expected.same(item) for item in value)

    return test


def matches(selector: Selector, pattern: Pattern) -> Test:
    """`SELECTOR matches PATTERN`."""
    find = selector.reader()

    def test(scope: Scope) -> bool:
        value = find(scope)
        if isinstance(value, str):
            if len(value) > CHARACTERS:
                scope.spend(len(value) // CHARACTERS)
            scope.spend_matching(len(value) * pattern.size)
            return pattern.search(value)
        return (
            False
            if value is None or value is ABSENT
            else _raise_type_error(selector, "matches", value, "")
        )

    return test


def is_empty(selector: Selector) -> Test:
    """`SELECTOR is empty`. An object is empty only if it is missing."""
    find = selector.reader()

    def test(scope: Scope) -> bool:
        value = find(scope)
        if isinstance(value, (int, float)):
            return _raise_type_error(selector, "is empty", value, "")
        if value is None or isinstance(value, Absent):
            return True
        return not isinstance(value, msgspec.Struct) and not value

    return test


def is_nil(selector: Selector) -> Test:
    """`SELECTOR is nil`: there is no such object, or no such key in a map."""
    find = selector.reader()

    def test(scope: Scope) -> bool:
        value = find(scope)
        return value is None or isinstance(value, Absent)

    return test


def each(selector: Selector, slots: list[int], inner: Test, weight: int, *, every: bool) -> Test:
    """Build `any`, or with `every`, `all`, over a list or map.

    slots: one for a list item or map key, or two for a key and value; 0 means unused. weight: the maximum comparisons
    per iteration.
    """
    find = selector.reader()

    def bindings(scope: Scope) -> Iterable[tuple[Any, ...]]:
        value = find(scope)
        if value is None or value is ABSENT:
            return ()
        if isinstance(value, Mapping):
            return value.items() if len(slots) == 2 else zip(value)
        if not _is_list(value):
            _raise_type_error(selector, "all" if every else "any", value, "")
        return enumerate(value) if len(slots) == 2 else zip(value)

    def test(scope: Scope) -> bool:
        for binding in bindings(scope):
            scope.spend(weight)
            for slot, value in zip(slots, binding, strict=True):
                if slot:
                    scope.values[slot] = value
            if inner(scope) is not every:
                return not every
        return every

    return test
