"""Template functions for JSON, YAML, TOML, lists, and maps."""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal
from typing import Any, NoReturn

from nomadpy.jobspec.template.functions import yaml_text
from nomadpy.jobspec.template.functions.values import Fields, JsonNumber, is_nil
from nomadpy.jobspec.template.inputs import TemplateError

MAX_DEPTH = 200

_BARE_KEY = re.compile(r"[A-Za-z0-9_-]+")
# The first alternative skips strings.
_SMALL_NUMBER = re.compile(r'"(?:[^"\\]|\\.)*"|([0-9.]+)e-0([0-9])')
_HTML = str.maketrans(
    {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
)
_LINES = str.maketrans({"\u2028": "\\u2028", "\u2029": "\\u2029"})


# -- reading --------------------------------------------------------------------------------------


def parse_json(text: str) -> Any:
    """Parse JSON. As in Go, all numbers become floats."""
    if not text:
        return {}
    try:
        return json.loads(text, parse_int=float, parse_constant=_reject_constant)
    except (ValueError, RecursionError) as cause:
        raise TemplateError(f"parseJSON: {_error_position(cause)}") from cause


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a valid JSON value")


def parse_yaml(text: str) -> Any:
    return yaml_text.load(text) if text else {}


def _error_position(cause: Exception) -> str:
    if isinstance(cause, json.JSONDecodeError):
        return f"invalid JSON at line {cause.lineno}, column {cause.colno}"
    return "the input is not valid JSON"


# -- writing --------------------------------------------------------------------------------------


def to_json(value: Any) -> str:
    return _json(value).translate(_HTML)


def to_json_pretty(value: Any) -> str:
    return _json(value, indent=2).translate(_HTML)


def to_unescaped_json(value: Any) -> str:
    return _json(value).translate(_LINES)


def to_unescaped_json_pretty(value: Any) -> str:
    return _json(value, indent=2).translate(_LINES)


def to_yaml(value: Any) -> str:
    return yaml_text.dump(plain(value, as_key=_yaml_key))


def _yaml_key(key: Any) -> Any:
    """Unlike JSON and TOML, YAML has keys that are not strings."""
    return key if key is None or isinstance(key, bool | int | float) else str(key)


def to_toml(value: Any) -> str:
    data = plain(value)
    if not isinstance(data, dict):
        raise TemplateError("toTOML: expected a map")
    return "\n".join(_toml_table(data, (), "")).strip("\n")


def plain(value: Any, depth: int = 0, as_key: Callable[[Any], Any] = str) -> Any:
    """Convert to built-in Python types. Whole floats become integers, to match Go's output."""
    if depth > MAX_DEPTH:
        raise TemplateError(f"a value is nested more than {MAX_DEPTH} levels deep")
    if isinstance(value, Mapping):
        return {as_key(key): plain(item, depth + 1, as_key) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [plain(item, depth + 1, as_key) for item in value]
    if isinstance(value, JsonNumber):
        return json.loads(value)
    if isinstance(value, str):
        return str(value)
    if isinstance(value, float) and value.is_integer() and abs(value) < 1e21:
        return int(value)
    if is_nil(value):
        return None
    if isinstance(value, bool | int | float):
        return value
    return str(value)


def with_numbers(encode: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wrap an encoder that would write the numbers in Vault's responses as strings."""

    def converted(value: Any, depth: int) -> Any:
        if isinstance(value, JsonNumber):
            return json.loads(value)
        if depth < MAX_DEPTH and type(value) in (dict, Fields):
            return {key: converted(item, depth + 1) for key, item in value.items()}
        if depth < MAX_DEPTH and type(value) is list:
            return [converted(item, depth + 1) for item in value]
        return value

    return lambda value: encode(converted(value, 0))


def _json(value: Any, indent: int | None = None) -> str:
    separators = (",", ": ") if indent else (",", ":")
    try:
        text = json.dumps(
            plain(value),
            indent=indent,
            separators=separators,
            sort_keys=True,
            ensure_ascii=False,
            allow_nan=False,
        )
    except ValueError as cause:
        raise TemplateError("toJSON: cannot encode NaN or infinity") from cause
    return _SMALL_NUMBER.sub(_in_go_notation, text) if "e-0" in text else text


def _in_go_notation(match: re.Match[str]) -> str:
    """Go switches to an exponent later than Python, and does not pad it."""
    if match[1] is None:
        return match[0]
    return f"{Decimal(match[0]):f}" if int(match[2]) <= 6 else f"{match[1]}e-{match[2]}"


def _toml_table(table: dict[str, Any], path: tuple[str, ...], margin: str) -> list[str]:
    lines, subtables = [], []
    for key, value in sorted(table.items()):
        if isinstance(value, dict) or _is_tables(value):
            subtables.append((key, value))
        elif value is not None:
            lines.append(f"{margin}{_toml_key(key)} = {_toml_value(value)}")
    for key, value in subtables:
        below = (*path, _toml_key(key))
        name, inner = ".".join(below), margin + "  "
        for item in value if isinstance(value, list) else [value]:
            header = f"[[{name}]]" if isinstance(value, list) else f"[{name}]"
            gap = [""] if isinstance(value, list) or not path else []
            lines += [*gap, f"{margin}{header}", *_toml_table(item, below, inner)]
    return lines


def _is_tables(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(item, dict) for item in value)


def _toml_key(key: str) -> str:
    return key if _BARE_KEY.fullmatch(key) else json.dumps(key, ensure_ascii=False)


def _toml_value(value: Any) -> str:
    if isinstance(value, list):
        return f"[{', '.join(_toml_value(item) for item in value)}]"
    if isinstance(value, dict):
        inner = ", ".join(f"{_toml_key(k)} = {_toml_value(v)}" for k, v in sorted(value.items()))
        return f"{{{inner}}}"
    if value is None:
        raise TemplateError("toTOML: TOML lists cannot contain null")
    return json.dumps(value, ensure_ascii=False)


# -- lists and maps -------------------------------------------------------------------------------


def is_in(container: Any, value: Any) -> bool:
    """Return whether a list contains the value, or a string contains the substring.

    Numbers of different types are not equal.
    """
    if isinstance(container, str):
        return isinstance(value, str) and value in container
    if isinstance(container, list | tuple):
        return any(_kind(item) == _kind(value) and item == value for item in container)
    return False


def contains(value: Any, container: Any) -> bool:
    return is_in(container, value)


def contains_all(values: Any, container: Any) -> bool:
    return all(is_in(container, item) for item in _list("containsAll", values))


def contains_any(values: Any, container: Any) -> bool:
    return any(is_in(container, item) for item in _list("containsAny", values))


def contains_none(values: Any, container: Any) -> bool:
    return not contains_any(values, container)


def contains_not_all(values: Any, container: Any) -> bool:
    return not contains_all(values, container)


def merge_map(first: Any, second: Any) -> dict[str, Any]:
    """Return the first map, with missing or empty values filled in from the second."""
    return _merged(_map("mergeMap", first), _map("mergeMap", second), overrides=False)


def merge_map_with_override(first: Any, second: Any) -> dict[str, Any]:
    """Return the first map, overridden by every value in the second, including zero values."""
    name = "mergeMapWithOverride"
    return _merged(_map(name, first), _map(name, second), overrides=True)


def explode_map(value: Any) -> dict[str, Any]:
    """Convert `{"a/b": 1}` to `{"a": {"b": 1}}`."""
    return nest("explodeMap", sorted(_map("explodeMap", value).items()))


def nest(function: str, pairs: Iterable[tuple[Any, Any]]) -> dict[str, Any]:
    """Return nested maps with one level for each segment of a key. function: its name, for errors."""
    nested: dict[str, Any] = {}
    for key, item in pairs:
        *parents, last = str(key).split("/")
        current = nested
        for part in parents:
            current = current.setdefault(part, {})
            if not isinstance(current, dict):
                raise TemplateError(f"{function}: one key is a path prefix of another")
        if last:
            current[last] = item
    return nested


def _merged(
    first: Mapping[str, Any], second: Mapping[str, Any], *, overrides: bool
) -> dict[str, Any]:
    merged = dict(first)
    for key, value in second.items():
        existing = merged.get(key)
        if isinstance(existing, Mapping) and isinstance(value, Mapping):
            merged[key] = _merged(existing, value, overrides=overrides)
        elif overrides or (not existing and value is not None):
            merged[key] = value
    return merged


def _kind(value: Any) -> str:
    if isinstance(value, str):
        return "text"
    return "" if value is None else type(value).__name__


def _list(name: str, value: Any) -> list[Any]:
    if not isinstance(value, list | tuple):
        raise TemplateError(f"{name}: expected a list")
    return list(value)


def _map(name: str, value: Any) -> Mapping[str, Any]:
    if not isinstance(value, Mapping):
        raise TemplateError(f"{name}: expected a map")
    return value


# -- debugging ------------------------------------------------------------------------------------


def dumped(*values: Any) -> str:
    """Format values with their types and sizes, one per line."""
    return "".join(f"{_dump(value, '')}\n" for value in values)


def _dump(value: Any, margin: str) -> str:
    inner = margin + " "
    if isinstance(value, str):
        return f"(string) (len={len(value.encode(errors='replace'))}) {json.dumps(value, ensure_ascii=False)}"
    if isinstance(value, Mapping):
        rows = [
            f"{inner}{_dump(key, inner)}: {_dump(item, inner)}"
            for key, item in sorted(value.items())
        ]
        return _dump_rows(f"(map[string]interface {{}}) (len={len(value)})", rows, margin)
    if isinstance(value, list | tuple):
        rows = [f"{inner}{_dump(item, inner)}" for item in value]
        return _dump_rows(f"([]interface {{}}) (len={len(value)})", rows, margin)
    if value is None:
        return "(interface {}) <nil>"
    name = {"float": "float64"}.get(type(value).__name__, type(value).__name__)
    return f"({name}) {json.dumps(plain(value))}"


def _dump_rows(head: str, rows: list[str], margin: str) -> str:
    return (
        head
        + " {\n"
        + "".join(f"{row},\n" for row in rows[:-1])
        + "".join(f"{row}\n" for row in rows[-1:])
        + margin
        + "}"
    )


FUNCTIONS: dict[str, Callable[..., Any]] = {
    "parseJSON": parse_json,
    "parseYAML": parse_yaml,
    "toJSON": to_json,
    "toJSONPretty": to_json_pretty,
    "toUnescapedJSON": to_unescaped_json,
    "toUnescapedJSONPretty": to_unescaped_json_pretty,
    "toYAML": to_yaml,
    "toTOML": to_toml,
    "in": is_in,
    "contains": contains,
    "containsAll": contains_all,
    "containsAny": contains_any,
    "containsNone": contains_none,
    "containsNotAll": contains_not_all,
    "mergeMap": merge_map,
    "mergeMapWithOverride": merge_map_with_override,
    "explodeMap": explode_map,
    "spew_dump": dumped,
    "spew_sdump": dumped,
}
