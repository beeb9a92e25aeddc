"""HCL values, their types, and conversions between them.

null is None; bools, strings, and maps of one type use Python's types; a number is a Decimal with up to 154 digits.
A tuple ([1, "a"]) is a `tuple` and an object ({a = 1}) is a `dict`. Functions and conversions produce lists, sets,
and maps.
"""

import decimal
from decimal import Decimal
from typing import Any, NamedTuple

NUMBERS = decimal.Context(
    prec=154,  # 512 bits
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-9_999,
    Emax=9_999,
    traps=[decimal.InvalidOperation],
)
"""The arithmetic context. Huge results become infinite, so numbers cannot grow without bound."""


class ListOf(tuple[Any, ...]):
    """A list: all elements have one type."""

    __slots__ = ()


class SetOf(tuple[Any, ...]):
    """A set: sorted, with no duplicates."""

    __slots__ = ()


class MapOf(dict[str, Any]):
    """A map: all values have one type."""

    __slots__ = ()


class Type(NamedTuple):
    """A type constraint. kind: string, number, bool, any, list, set, map, tuple, object."""

    kind: str
    element: Type | None = None
    items: tuple[Type, ...] = ()
    fields: tuple[tuple[str, Type], ...] = ()
    optional: frozenset[str] = frozenset()


ANY = Type("any")
STRING = Type("string")
NUMBER = Type("number")
BOOL = Type("bool")
_ARTICLES = {"any": "any type", "bool": "a bool", "number": "a number", "string": "a string"}


class ConversionError(ValueError):
    """A value cannot be converted to a type. The message is a clause that completes a sentence."""


def kind_of(value: Any) -> str:
    """Return the name of a value's type, for error messages."""
    if value is None:
        return "dynamic"
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, Decimal):
        return "number"
    if isinstance(value, str):
        return "string"
    if isinstance(value, ListOf):
        return "list of " + (kind_of(value[0]) if value else "dynamic")
    if isinstance(value, SetOf):
        return "set of " + (kind_of(value[0]) if value else "dynamic")
    if isinstance(value, tuple):
        return "tuple"
    if isinstance(value, MapOf):
        return "map of " + (kind_of(next(iter(value.values()))) if value else "dynamic")
    return "object"


def type_of(value: Any) -> Type:
    """Return the type of a value. Null has the type `any`."""
    if value is None:
        return ANY
    if isinstance(value, (bool, Decimal, str)):
        return Type(kind_of(value))
    if isinstance(value, (ListOf, SetOf)):
        kind = "list" if isinstance(value, ListOf) else "set"
        return Type(kind, unified([type_of(item) for item in value]) or ANY)
    if isinstance(value, tuple):
        return Type("tuple", items=tuple(type_of(item) for item in value))
    if isinstance(value, MapOf):
        return Type("map", unified([type_of(item) for item in value.values()]) or ANY)
    return Type("object", fields=tuple((key, type_of(value[key])) for key in sorted(value)))


def unified(types: list[Type]) -> Type | None:
    """Return the type that all the given types convert to, or None."""
    known = list(dict.fromkeys(type_ for type_ in types if type_ != ANY))
    if not known:
        return ANY
    if len(known) == 1:
        return known[0]
    kinds = {type_.kind for type_ in known}
    if kinds <= {"string", "number", "bool"}:
        return STRING if "string" in kinds else None
    if kinds <= {"list", "tuple", "set"}:
        inner: list[Type] = []
        for type_ in known:
            inner.extend(type_.items if type_.kind == "tuple" else [type_.element or ANY])
        element = unified(inner)
        return Type("set" if kinds == {"set"} else "list", element) if element else None
    if kinds <= {"map", "object"}:
        inner = []
        for type_ in known:
            inner.extend(
                [field_type for _, field_type in type_.fields]
                if type_.kind == "object"
                else [type_.element or ANY]
            )
        element = unified(inner)
        return Type("map", element) if element else None
    return None


def convert(value: Any, wanted: Type) -> Any:
    """Return the value as that type. Raises ConversionError."""
    kind = wanted.kind
    if value is None or kind == "any":
        return value
    if kind == "string":
        if isinstance(value, str):
            return value
        if isinstance(value, (bool, Decimal)):
            return to_text(value)
    elif kind == "number":
        if isinstance(value, Decimal):
            return value
        if isinstance(value, str) and (number := _number(value)) is not None:
            return number
    elif kind == "bool":
        if isinstance(value, bool):
            return value
        if isinstance(value, str) and value in _FLAGS:
            return _FLAGS[value]
    elif isinstance(value, tuple):
        return _sequence(value, wanted)
    elif isinstance(value, dict):
        return _mapping(value, wanted)
    raise ConversionError(f"{_ARTICLES.get(kind, kind)} is required")


_FLAGS = {"true": True, "1": True, "false": False, "0": False}


def _number(text: str) -> Decimal | None:
    if not text or text[0] in "+ \t" or "_" in text or not text.isascii() or len(text) > 400:
        return None
    try:
        number = Decimal(text.strip("\n"))
    except decimal.InvalidOperation:
        return None
    return NUMBERS.plus(number) if number.is_finite() else None


def _sequence(value: tuple[Any, ...], target_type: Type) -> Any:
    if target_type.kind == "tuple":
        if len(value) != len(target_type.items):
            raise ConversionError("tuple required")
        return tuple(
            convert(item, item_type)
            for item, item_type in zip(value, target_type.items, strict=True)
        )
    if target_type.kind not in ("list", "set"):
        raise ConversionError(f"{_ARTICLES.get(target_type.kind, target_type.kind)} is required")
    element = target_type.element or ANY
    if element == ANY:
        common_type = unified([type_of(item) for item in value])
        if common_type is None:
            raise ConversionError("all elements must have the same type")
        element = common_type
    items = [convert(item, element) for item in value]
    return ListOf(items) if target_type.kind == "list" else set_of(items)


def _mapping(value: dict[str, Any], target_type: Type) -> Any:
    if target_type.kind == "object":
        out = {}
        for name, field_type in target_type.fields:
            if name in value:
                out[name] = convert(value[name], field_type)
            elif name in target_type.optional:
                out[name] = None
            else:
                raise ConversionError(f'attribute "{name}" is required')
        return out
    if target_type.kind != "map":
        raise ConversionError(f"{_ARTICLES.get(target_type.kind, target_type.kind)} is required")
    element = target_type.element or ANY
    if element == ANY:
        common_type = unified([type_of(item) for item in value.values()])
        if common_type is None:
            raise ConversionError("all map elements must have the same type")
        element = common_type
    return MapOf({key: convert(item, element) for key, item in value.items()})


def to_text(value: bool | Decimal | str) -> str:
    """Convert a bool, number or string to a string."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return value
    if not value.is_finite():
        return "-Inf" if value < 0 else "Inf"
    text = format(value, "f")
    if "." in text:
        text = text.rstrip("0").rstrip(".")
    return "0" if text in ("-0", "") else text


def frozen(value: Any) -> Any:
    """A key that is equal for equal values of the same type."""
    if isinstance(value, tuple):
        return ("items", *map(frozen, value))
    if isinstance(value, dict):
        return ("fields", *((key, frozen(value[key])) for key in sorted(value)))
    return (kind_of(value), value)


def equal(left: Any, right: Any) -> bool:
    """Implement `==`. Values of different types are never equal."""
    return bool(frozen(left) == frozen(right))


def set_of(items: list[Any]) -> SetOf:
    """Return a set of these items, in HCL order."""
    unique = {frozen(item): item for item in items}
    return SetOf(unique[key] for key in sorted(unique, key=_rank))


def _rank(key: Any) -> Any:
    kind, rest = key[0], key[1:]
    if kind in ("string", "number", "bool"):
        return (kind, rest[0])
    return (kind, repr(rest))


def plain(value: Any) -> Any:
    """Convert a value to JSON types. Raises ValueError for an infinite number."""
    if isinstance(value, Decimal):
        if not value.is_finite():
            raise ValueError("cannot serialize infinity as JSON")
        integral = value.to_integral_value()
        return int(integral) if integral == value else float(value)
    if isinstance(value, tuple):
        return [plain(item) for item in value]
    if isinstance(value, dict):
        return {key: plain(item) for key, item in value.items()}
    return value


def from_plain(value: Any) -> Any:
    """Convert a JSON or YAML value, with Decimal or int numbers, to an HCL value."""
    if isinstance(value, bool) or value is None or isinstance(value, (str, Decimal)):
        return value
    if isinstance(value, int):
        return NUMBERS.create_decimal(value)
    if isinstance(value, float):
        return NUMBERS.create_decimal(repr(value))
    if isinstance(value, dict):
        return {str(key): from_plain(item) for key, item in value.items()}
    return tuple(from_plain(item) for item in value)
