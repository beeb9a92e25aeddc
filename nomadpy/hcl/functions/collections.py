"""Collection functions for lists, sets, maps, and objects."""

import itertools
import math
from decimal import Decimal
from typing import Any

from nomadpy.hcl.functions.signature import (
    ANY_LIST,
    ANY_SET,
    TEXT_LIST,
    ArgumentError,
    Function,
    FunctionError,
    Parameter,
    number,
    text,
    whole,
)
from nomadpy.hcl.values import (
    ANY,
    ListOf,
    MapOf,
    SetOf,
    convert,
    equal,
    frozen,
    kind_of,
    set_of,
    type_of,
    unified,
)

MAX_RANGE = 1024


def _require_list(value: Any, position: int = 0, name: str = "list") -> tuple[Any, ...]:
    if not isinstance(value, tuple):
        raise ArgumentError(
            f'Invalid value for "{name}" parameter: a list, set or tuple is required, but have {kind_of(value)}.',
            position,
        )
    return value


def _require_map(value: Any, position: int = 0, name: str = "inputMap") -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ArgumentError(
            f'Invalid value for "{name}" parameter: a map or an object is required, but have {kind_of(value)}.',
            position,
        )
    return value


def _length(value: Any) -> Decimal:
    if not isinstance(value, (tuple, MapOf)):
        raise FunctionError("collection must be a list, a map or a tuple")
    return Decimal(len(value))


def _element(value: Any, index: Decimal) -> Any:
    items, at = _require_list(value), whole(index, "index")
    if not items:
        raise FunctionError("cannot use element function with an empty list")
    return items[at % len(items)]


def _index(value: Any, key: Any) -> Any:
    """The element at a key, as `value[key]`."""
    if isinstance(value, dict):
        if not isinstance(key, str):
            raise FunctionError("key for map must be string")
        if key not in value:
            raise FunctionError(
                "the given key does not identify an element in this collection value"
            )
        return value[key]
    if not isinstance(value, tuple) or isinstance(value, SetOf):
        raise FunctionError("collection must be a list, a map or a tuple")
    if not isinstance(key, Decimal):
        kind = "list" if isinstance(value, ListOf) else "tuple"
        raise FunctionError(f"key for {kind} must be number")
    at = whole(key, "key")
    if not 0 <= at < len(value):
        raise FunctionError("the given key does not identify an element in this collection value")
    return value[at]


def _contains(value: Any, needle: Any) -> bool:
    return any(equal(item, needle) for item in _require_list(value))


def _keys(value: Any) -> tuple[str, ...]:
    kind = ListOf if isinstance(_require_map(value), MapOf) else tuple
    return kind(sorted(value))


def _values(value: Any) -> tuple[Any, ...]:
    kind = ListOf if isinstance(_require_map(value), MapOf) else tuple
    return kind(value[key] for key in sorted(value))


def _lookup(value: Any, key: str, default: Any) -> Any:
    return _require_map(value).get(key, default)


def _merge(*values: Any) -> dict[str, Any]:
    maps = [_require_map(value, at, "maps") for at, value in enumerate(values) if value is not None]
    merged = {key: item for mapping in maps for key, item in mapping.items()}
    return MapOf(merged) if maps and all(isinstance(mapping, MapOf) for mapping in maps) else merged


def _concat(*values: Any) -> tuple[Any, ...]:
    if not values:
        raise FunctionError("at least one argument is required")
    lists = [_require_list(value, at, "seqs") for at, value in enumerate(values)]
    items = tuple(itertools.chain(*lists))
    return _as_list(items) if all(isinstance(sequence, ListOf) for sequence in lists) else items


def _as_list(items: tuple[Any, ...]) -> tuple[Any, ...]:
    """The items converted to their common type; unchanged if they have none."""
    common = unified([type_of(item) for item in items])
    return items if common is None else ListOf(convert(item, common) for item in items)


def _flatten(value: Any) -> tuple[Any, ...]:
    out: list[Any] = []
    for item in _require_list(value):
        if isinstance(item, tuple):
            out += _flatten(item)
        else:
            out.append(item)
    return tuple(out)


def _distinct(value: tuple[Any, ...]) -> ListOf:
    first: dict[Any, Any] = {}
    for item in value:
        first.setdefault(frozen(item), item)
    return ListOf(first.values())


def _slice(value: Any, start: Decimal, end: Decimal) -> tuple[Any, ...]:
    items, first, last = _require_list(value), whole(start, "start_index"), whole(end, "end_index")
    if not 0 <= first <= last <= len(items):
        raise FunctionError(
            f"the start index {first} must not be greater than the end index "
            f"{last}, and both must be within the length {len(items)}"
        )
    return type(items)(items[first:last])


def _chunks(value: tuple[Any, ...], size: Decimal) -> ListOf:
    width = whole(size, "size")
    if width < 0:
        raise FunctionError("the size argument must be positive")
    if not value:
        return ListOf()
    width = width or len(value)
    return ListOf(ListOf(value[at : at + width]) for at in range(0, len(value), width))


def _coalesce(*values: Any) -> Any:
    common = unified([type_of(value) for value in values])
    if common is None:
        raise FunctionError("all arguments must have the same type")
    for value in values:
        if value is not None:
            return convert(value, common)
    raise FunctionError("no non-null arguments")


def _coalesce_list(*values: Any) -> Any:
    for at, value in enumerate(values):
        if value is not None and _require_list(value, at, "vals"):
            return value
    raise FunctionError("no non-null arguments")


def _zipmap(keys: tuple[str, ...], values: Any) -> dict[str, Any]:
    if len(keys) != len(_require_list(values, 1, "values")):
        raise FunctionError(
            f"number of keys ({len(keys)}) does not match number of values ({len(values)})"
        )
    if None in keys:
        raise FunctionError("a key must not be null")
    merged = dict(zip(keys, values, strict=True))
    return MapOf(merged) if isinstance(values, ListOf) else merged


def _range(*values: Decimal) -> ListOf:
    if not 1 <= len(values) <= 3:
        raise FunctionError("must have one, two, or three arguments")
    start, end = (Decimal(0), values[0]) if len(values) == 1 else values[:2]
    step = values[2] if len(values) == 3 else Decimal(1 if end >= start else -1)
    if step == 0 or (end - start) * step < 0:
        raise FunctionError("the step must move from the start value toward the end value")
    out: list[Decimal] = []
    while (start < end) if step > 0 else (start > end):
        if len(out) == MAX_RANGE:
            raise FunctionError(
                f"more than {MAX_RANGE} values were generated; "
                "either decrease the difference between start and end or use a smaller step"
            )
        out.append(start)
        start += step
    return ListOf(out)


def _set_union(*sets: SetOf) -> SetOf:
    return _as_set([item for members in sets for item in members])


def _set_intersection(first: SetOf, *others: SetOf) -> SetOf:
    other_sets = [{frozen(item) for item in other} for other in others]
    return _as_set([item for item in first if all(frozen(item) in other for other in other_sets)])


def _as_set(items: list[Any]) -> SetOf:
    common = unified([type_of(item) for item in items])
    if common is None:
        raise FunctionError("all sets must have the same element type")
    return set_of([convert(item, common) for item in items])


def _set_product(*values: Any, limit: int) -> tuple[Any, ...]:
    if len(values) < 2:
        raise FunctionError("at least two arguments are required")
    lists = [_require_list(value, at, "sets") for at, value in enumerate(values)]
    if math.prod(map(len, lists)) * len(lists) > limit // 64:
        raise FunctionError("the result is too long")
    product = itertools.product(*map(_as_list, lists))
    if all(isinstance(collection, SetOf) for collection in lists):
        return set_of(list(product))
    return ListOf(product)


def _sort(value: tuple[Any, ...]) -> ListOf:
    if None in value:
        raise FunctionError("given list element is null; a null string cannot be sorted")
    return ListOf(sorted(value))


FUNCTIONS = [
    Function("length", _length, (Parameter("collection"),)),
    Function("element", _element, (Parameter("list"), number("index"))),
    Function("index", _index, (Parameter("collection"), Parameter("key"))),
    Function("contains", _contains, (Parameter("list"), Parameter("value"))),
    Function("keys", _keys, (Parameter("inputMap"),)),
    Function("values", _values, (Parameter("mapping"),)),
    Function(
        "lookup", _lookup, (Parameter("inputMap"), text("key"), Parameter("default", nullable=True))
    ),
    Function("merge", _merge, rest=Parameter("maps", nullable=True)),
    Function("concat", _concat, rest=Parameter("seqs")),
    Function("flatten", _flatten, (Parameter("list"),)),
    Function("distinct", _distinct, (Parameter("list", ANY_LIST),)),
    Function("slice", _slice, (Parameter("list"), number("start_index"), number("end_index"))),
    Function("sort", _sort, (Parameter("list", TEXT_LIST),)),
    Function("chunklist", _chunks, (Parameter("list", ANY_LIST), number("size"))),
    Function(
        "compact",
        lambda value: ListOf(item for item in value if item),
        (Parameter("list", TEXT_LIST),),
    ),
    Function("coalesce", _coalesce, rest=Parameter("vals", ANY, nullable=True)),
    Function("coalescelist", _coalesce_list, rest=Parameter("vals", nullable=True)),
    Function("zipmap", _zipmap, (Parameter("keys", TEXT_LIST), Parameter("values"))),
    Function("range", _range, rest=number("params")),
    Function(
        "setunion", _set_union, (Parameter("first_set", ANY_SET),), Parameter("other_sets", ANY_SET)
    ),
    Function(
        "setintersection",
        _set_intersection,
        (Parameter("first_set", ANY_SET),),
        Parameter("other_sets", ANY_SET),
    ),
    Function("setproduct", _set_product, rest=Parameter("sets"), bounded=True),
]
