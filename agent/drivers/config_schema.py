"""Decode a task's untyped config map into a struct, reporting every error.

An HCL block arrives as a list of maps, even if there is only one. Scalars are coerced to the field's type in both
directions: "5" is accepted as a number, and 5, 1.5 and true are accepted as strings.
"""

import functools
import math
import types
from decimal import Decimal
from typing import Any, Union, get_args, get_origin, get_type_hints

import msgspec

from nomadpy.hcl.durations import parse_duration
from nomadpy.runtime.units import SECOND


def problems(config: dict[str, Any], schema: type[msgspec.Struct]) -> list[str]:
    """Return a message for each unknown, missing or mistyped key in `config`; [] if `decode` will succeed."""
    hints = _hints(schema)
    errors = [f"unknown key {key!r}" for key in sorted(config) if key not in hints]
    required = _required_keys(schema)
    for key, hint in hints.items():
        value = config.get(key)
        if value is None:
            if key in required:
                errors.append(f"{key} is required")
            continue
        try:
            _convert(value, hint)
        except msgspec.ValidationError as error:
            errors.append(f"{key}: {_sentence(str(error))}")
    return errors


def decode[T: msgspec.Struct](config: dict[str, Any], schema: type[T]) -> T:
    """Return the typed config, treating None as unset. Raises ValueError listing every error."""
    if errors := problems(config, schema):
        raise ValueError("; ".join(errors))
    hints = _hints(schema)
    names = {field.encode_name: field.name for field in _fields(schema)}
    return schema(**{names[k]: _convert(v, hints[k]) for k, v in config.items() if v is not None})


def seconds(duration: str | float, what: str) -> float:
    """Parse a Go duration string or a number of seconds. Raises ValueError, naming `what`."""
    if not isinstance(duration, str):
        return float(duration)
    try:
        return parse_duration(duration) / SECOND
    except ValueError as error:
        raise ValueError(f"{what}: {error}") from error


@functools.cache
def _hints(schema: type[msgspec.Struct]) -> dict[str, Any]:
    """Types by config key, which differs from the field's name where that would be a Python keyword."""
    hints = get_type_hints(schema)
    return {field.encode_name: hints[field.name] for field in _fields(schema)}


@functools.cache
def _fields(schema: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    return msgspec.structs.fields(schema)


@functools.cache
def _required_keys(schema: type[msgspec.Struct]) -> frozenset[str]:
    return frozenset(field.encode_name for field in _fields(schema) if field.required)


def _convert(value: Any, kind: Any) -> Any:
    return msgspec.convert(_coerce(value, kind), kind, strict=False)


def _coerce(value: Any, kind: Any) -> Any:
    """Reshape blocks to match `kind`: merge a list of maps, or wrap a map in a list."""
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        merged = _merged(value)
        if isinstance(merged, dict):
            hints = _hints(kind)
            return {k: _coerce(v, hints.get(k)) for k, v in merged.items() if v is not None}
        return merged
    if kind is str:
        return _text(value)
    origin = get_origin(kind)
    if origin is dict:
        merged = _merged(value)
        inner = get_args(kind)[1]
        if not isinstance(merged, dict):
            return merged
        return {key: _coerce(item, inner) for key, item in merged.items()}
    if origin is list:
        (inner,) = get_args(kind)
        items = value if isinstance(value, list) else [value]
        return [_coerce(item, inner) for item in items]
    if origin in (Union, types.UnionType):
        choices = [choice for choice in get_args(kind) if choice is not type(None)]
        return _coerce(value, choices[0]) if len(choices) == 1 else value
    return value


def _text(value: Any) -> Any:
    """Format a scalar as Nomad does: 5, 1.5, true. Null becomes "". Lists and maps are unchanged."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return str(value)
    if isinstance(value, float) and math.isfinite(value):
        formatted = format(Decimal(repr(value)), "f")
        return formatted.rstrip("0").rstrip(".") if "." in formatted else formatted
    return value


def _merged(value: Any) -> Any:
    if isinstance(value, list) and all(isinstance(part, dict) for part in value):
        return {key: item for part in value for key, item in part.items()}
    return value


def _sentence(text: str) -> str:
    return text[:1].lower() + text[1:]
