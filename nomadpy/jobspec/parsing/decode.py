"""Decode a JSON request body into plain values in wire case, following Go's rules.

Keys are case-insensitive, unknown keys are dropped, null means absent, durations are nanoseconds or Go duration
strings, and []byte is base64. Key presence is preserved because a missing count differs from a count of 0. See
canonicalize.py for defaults and validation/job.py for validation.
"""

import base64
import contextlib
import types
import typing
from collections.abc import Callable
from functools import cache
from typing import Any, Union, get_args, get_origin

import msgspec

from nomadpy.hcl.durations import parse_duration
from nomadpy.hcl.text_files import read_text
from nomadpy.jobspec.parsing.json_errors import syntax_error
from nomadpy.jobspec.parsing.json_size import check_values
from nomadpy.models.jobs.task_blocks import LogConfig
from nomadpy.runtime.errors import InvalidRequestError

MAX_DEPTH = 100
"""The maximum nesting depth of a free-form map, such as a driver's config."""
MAX_BLOCKS = 10_000
"""The maximum length of a list of blocks.

Job limits may be lower (limits.py); this bounds the work done before they apply.
"""

_INT_MIN, _INT_MAX = -(1 << 63), (1 << 64) - 1

# Fields that Go's client decodes as unsigned, in addition to all those that end in "Index".
_UNSIGNED = frozenset({("RequestedDevice", "Count"), ("Job", "Version")})

# Keys that requests may carry though the stored form has no field for them; canonicalize.py consumes them.
REQUEST_ONLY: dict[type, dict[str, Any]] = {LogConfig: {"Enabled": bool}}

_Decoder = Callable[[Any, str, str], Any]
"""Decodes a value, given the name of its enclosing Go struct and its path from the root."""


def decode_body(body: bytes, kind: type[msgspec.Struct]) -> dict[str, Any]:
    """Parse a JSON request body and decode it as `kind`.

    Raises InvalidRequestError (400) for an empty body, invalid JSON, excessive nesting, or values of the wrong type.
    """
    return decode(load_json(body), kind)


def load_json(body: bytes) -> Any:
    """Parse JSON, accepting the byte-order marks and UTF-16 that Windows produces.

    Raises InvalidRequestError (400), never RecursionError.
    """
    if not body:
        raise InvalidRequestError("Request body is empty")
    check_values(body)
    try:
        return msgspec.json.decode(body)
    except RecursionError:
        raise InvalidRequestError("json: exceeded max depth") from None
    except msgspec.ValidationError as cause:
        raise InvalidRequestError(f"json: {cause}") from None
    except msgspec.DecodeError, UnicodeDecodeError:
        text = body.decode("utf-8", "replace")
        with contextlib.suppress(ValueError):
            text = read_text(body)
            if (utf8 := text.encode()) != body:
                return load_json(utf8)
        raise InvalidRequestError(syntax_error(text)) from None


def decode(raw: object, kind: type[msgspec.Struct], *, path: str = "") -> dict[str, Any]:
    """Recursively convert parsed JSON to a dict whose keys are the wire names of `kind`.

    path: the location of `raw` in the request, for error messages: decode(body["Job"], Job, path="Job"). Raises
    InvalidRequestError (400) naming the field, as Go's encoding/json does.
    """
    if raw is None:
        return {}
    out: dict[str, Any] = _struct_decoder(kind)(raw, kind.__name__, path)
    return out


@cache
def _struct_decoder(kind: type[msgspec.Struct]) -> _Decoder:
    """Build the decoder of one struct; fields are resolved at the first use, since structs may be recursive."""
    hints = typing.get_type_hints(kind, include_extras=True)
    table: dict[str, tuple[str, _Decoder]] = {}
    names = zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True)
    for python_name, wire in names:
        table[wire] = (wire, _decoder(hints[python_name]))
        if hints[python_name] is int and (
            (kind.__name__, wire) in _UNSIGNED or wire.endswith("Index")
        ):
            table[wire] = (wire, _uint64)
    for wire, hint in REQUEST_ONLY.get(kind, {}).items():
        table[wire] = (wire, _decoder(hint))
    folded = {wire.lower(): entry for wire, entry in table.items()}
    name = kind.__name__

    def decode_struct(value: Any, holder: str, path: str) -> dict[str, Any]:
        if type(value) is not dict:
            raise _mismatch(value, holder, path, _go_package(name))
        out: dict[str, Any] = {}
        for key, item in value.items():
            entry = table.get(key) or folded.get(key.lower())
            if entry is None or item is None:
                continue
            wire, decoder = entry
            if item == "" and decoder is _duration:
                # Go's client sends an unset duration as an empty string.
                continue
            out[wire] = decoder(item, name, f"{path}.{wire}" if path else wire)
        return out

    return decode_struct


def is_duration(hint: Any) -> bool:
    """Whether a type annotation is `Duration` or `Duration | None`."""
    if get_origin(hint) in (Union, types.UnionType):
        return any(is_duration(arg) for arg in get_args(hint))
    metas = getattr(hint, "__metadata__", ())
    return any(
        (getattr(m, "extra_json_schema", None) or {}).get("x-go") == "duration" for m in metas
    )


def _decoder(hint: Any) -> _Decoder:
    """Return the decoder for a model's type annotation."""
    origin = get_origin(hint)
    if origin is typing.Annotated:
        return _duration if is_duration(hint) else _decoder(get_args(hint)[0])
    if origin in (Union, types.UnionType):
        (inner,) = (arg for arg in get_args(hint) if arg is not type(None))
        return _decoder(inner)
    if origin is typing.Literal:
        # The value itself is checked when the result becomes a struct.
        return _decoder(type(get_args(hint)[0]))
    if origin is list or (origin is tuple and get_args(hint)[1:] == (...,)):
        return _list_decoder(get_args(hint)[0])
    if origin is dict:
        return _map_decoder(get_args(hint)[1])
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        struct: type[msgspec.Struct] = hint
        return lambda value, holder, path: _struct_decoder(struct)(value, holder, path)
    return _SCALARS[hint]


def _list_decoder(item_hint: Any) -> _Decoder:
    item = _decoder(item_hint)
    go_type = f"[]{_go_type(item_hint)}"
    # A null in a list of structs would be a nil pointer, which is never intended. In a list of scalars, it is Go's
    # zero value.
    zero = _ZEROS.get(item_hint)
    blocks = go_type.startswith("[]*")

    def decode_list(value: Any, holder: str, path: str) -> list[Any]:
        if type(value) is not list:
            raise _mismatch(value, holder, path, go_type)
        if blocks and len(value) > MAX_BLOCKS:
            raise InvalidRequestError(
                f"{holder}.{path} has {len(value)} items, more than the limit of {MAX_BLOCKS}"
            )
        return [
            item(element, holder, path) if element is not None else zero
            for element in value
            if element is not None or zero is not None
        ]

    return decode_list


def _map_decoder(value_hint: Any) -> _Decoder:
    if value_hint is Any:
        return _free_map
    item = _decoder(value_hint)
    go_type = f"map[string]{_go_type(value_hint)}"
    zero = _ZEROS.get(value_hint)

    def decode_map(value: Any, holder: str, path: str) -> dict[str, Any]:
        if type(value) is not dict:
            raise _mismatch(value, holder, path, go_type)
        return {
            key: item(element, holder, path) if element is not None else zero
            for key, element in value.items()
            if element is not None or zero is not None
        }

    return decode_map


def _free_map(value: Any, holder: str, path: str) -> dict[str, Any]:
    if type(value) is not dict:
        raise _mismatch(value, holder, path, "map[string]interface {}")
    return {key: _free(item, MAX_DEPTH - 1) for key, item in value.items()}


def _free(value: Any, remaining: int) -> Any:
    """Decode any value. Numbers beyond 64 bits are preserved as strings."""
    if remaining == 0:
        raise InvalidRequestError("json: exceeded max depth")
    if type(value) is dict:
        return {key: _free(item, remaining - 1) for key, item in value.items()}
    if type(value) is list:
        return [_free(item, remaining - 1) for item in value]
    if type(value) is int and not _INT_MIN <= value <= _INT_MAX:
        return str(value)
    return value


def _string(value: Any, holder: str, path: str) -> str:
    if type(value) is not str:
        raise _mismatch(value, holder, path, "string")
    return value


def _bool(value: Any, holder: str, path: str) -> bool:
    if type(value) is not bool:
        raise _mismatch(value, holder, path, "bool")
    return value


def _int(value: Any, holder: str, path: str) -> int:
    if type(value) is not int or not _INT_MIN <= value < 1 << 63:
        raise _mismatch(value, holder, path, "int")
    return value


def _uint64(value: Any, holder: str, path: str) -> int:
    if type(value) is not int or not 0 <= value <= _INT_MAX:
        raise _mismatch(value, holder, path, "uint64")
    return value


def _float(value: Any, holder: str, path: str) -> float:
    if type(value) not in (int, float):
        raise _mismatch(value, holder, path, "float64")
    try:
        return float(value)
    except OverflowError:
        raise _mismatch(value, holder, path, "float64") from None


def _duration(value: Any, holder: str, path: str) -> int:
    if type(value) is str:
        try:
            return parse_duration(value)
        except ValueError as cause:
            raise InvalidRequestError(f"{holder}.{path}: {cause}") from cause
    if type(value) is not int or not _INT_MIN <= value < 1 << 63:
        raise _mismatch(value, holder, path, "time.Duration")
    return value


def _bytes(value: Any, holder: str, path: str) -> bytes:
    if type(value) is not str:
        raise _mismatch(value, holder, path, "[]uint8")
    try:
        return base64.b64decode("".join(value.split()), validate=True)
    except ValueError as cause:  # also raised for non-ASCII text
        raise InvalidRequestError(f"illegal base64 data in {holder}.{path}: {cause}") from cause


def _any(value: Any, _holder: str, _path: str) -> Any:
    return _free(value, MAX_DEPTH)


_SCALARS: dict[Any, _Decoder] = {
    str: _string,
    bool: _bool,
    int: _int,
    float: _float,
    bytes: _bytes,
    Any: _any,
}
_ZEROS: dict[Any, Any] = {str: "", int: 0, float: 0.0, bool: False}
_GO_NAMES: dict[Any, str] = {
    str: "string",
    int: "int",
    float: "float64",
    bool: "bool",
    Any: "interface {}",
}
_GO_NUMBERS = ("int", "uint64", "float64", "time.Duration")


def _go_type(hint: Any) -> str:
    if hint in _GO_NAMES:
        return _GO_NAMES[hint]
    origin = get_origin(hint)
    if origin in (Union, types.UnionType):
        return _go_type(next(arg for arg in get_args(hint) if arg is not type(None)))
    if origin is list:
        return f"[]{_go_type(get_args(hint)[0])}"
    if isinstance(hint, type):
        return f"*{_go_package(hint.__name__)}"
    return "interface {}"


def _go_package(name: str) -> str:
    return f"api.{name}"


def _mismatch(value: Any, holder: str, path: str, go_type: str) -> InvalidRequestError:
    description = _describe(value)
    if description == "number" and go_type in _GO_NUMBERS:
        description = f"number {value}"
    if not path:
        return InvalidRequestError(
            f"json: cannot unmarshal {description} into Go value of type {go_type}"
        )
    return InvalidRequestError(
        f"json: cannot unmarshal {description} into Go struct field {holder}.{path} of type {go_type}"
    )


def _describe(value: Any) -> str:
    if type(value) is bool:
        return "bool"
    if type(value) is str:
        return "string"
    if type(value) is list:
        return "array"
    if type(value) is dict:
        return "object"
    return "number"
