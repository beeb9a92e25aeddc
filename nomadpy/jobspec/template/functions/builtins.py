"""Go's built-in functions, where the template library treats missing values differently from Go."""

from collections.abc import Callable, Mapping
from typing import Any

from nomadpy.jobspec.template.engine import INVALID, UNTYPED_NIL, format_value, sprintf
from nomadpy.jobspec.template.functions.values import StringMap, is_nil
from nomadpy.jobspec.template.inputs import TemplateError


class NoData(str):
    """A template's initial data: falsy, with no fields."""

    __slots__ = ()

    def __str__(self) -> str:
        return "<no value>"

    def __gotemplate_lookup__(self, name: str) -> Any:
        raise KeyError(name)


def equal(first: Any, second: Any, *others: Any) -> bool:
    """A missing value equals only another missing value, and comparing with one is not an error."""
    return any(_equal(first, other) for other in (second, *others))


def not_equal(first: Any, second: Any) -> bool:
    return not _equal(first, second)


def index(container: Any, *keys: Any) -> Any:
    for key in keys:
        if isinstance(container, StringMap):
            container = container.get(key, container.zero)
        elif isinstance(container, Mapping):
            container = container.get(key)
        elif isinstance(container, list | tuple | str | bytes):
            items = (
                container.encode(errors="surrogateescape")
                if isinstance(container, str)
                else container
            )
            if _kind(key) != "int":
                raise TemplateError(f"cannot index a list or string with a {_kind(key)}")
            if not 0 <= key < len(items):
                raise TemplateError(f"index {key} is out of range")
            container = items[key]
        else:
            raise TemplateError(f"cannot index a value of type {_kind(container)}")
    return container


def printf(layout: Any, *values: Any) -> str:
    return sprintf(
        layout,
        *(UNTYPED_NIL if is_nil(value) or isinstance(value, NoData) else value for value in values),
    ).replace("(<nil>=<nil>)", "(<nil>)")


def print_values(*values: Any) -> str:
    """Go separates two values with a space when neither is a string."""
    parts, before = [], INVALID
    for value in values:
        if before is not INVALID and not isinstance(before, str) and not isinstance(value, str):
            parts.append(" ")
        parts.append(_printed(value))
        before = value
    return "".join(parts)


def print_line(*values: Any) -> str:
    return " ".join(map(_printed, values)) + "\n"


def _printed(value: Any) -> str:
    return "<nil>" if is_nil(value) else format_value(value)


def _equal(first: Any, second: Any) -> bool:
    if is_nil(first) or is_nil(second):
        return is_nil(first) and is_nil(second)
    kinds = _kind(first), _kind(second)
    if kinds[0] != kinds[1]:
        raise TemplateError(f"incompatible types for comparison: {kinds[0]} and {kinds[1]}")
    if kinds[0] in ("list", "map"):
        raise TemplateError(f"a {kinds[0]} cannot be compared")
    return bool(first == second)


_KINDS = (
    (bool, "bool"),
    (int, "int"),
    (float, "float"),
    (str, "string"),
    (Mapping, "map"),
    (list | tuple, "list"),
)


def _kind(value: Any) -> str:
    if is_nil(value):
        return "nil"
    return next((name for kind, name in _KINDS if isinstance(value, kind)), type(value).__name__)


FUNCTIONS: dict[str, Callable[..., Any]] = {
    "eq": equal,
    "ne": not_equal,
    "index": index,
    "print": print_values,
    "printf": printf,
    "println": print_line,
    "spew_sprintf": printf,
}
