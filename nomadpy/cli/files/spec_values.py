"""Convert the values in volume specifications. Functions raise CliError with `name`, the file's name."""

from __future__ import annotations

import math
import re
from typing import Any

from nomadpy.api_client.errors import CliError
from nomadpy.local.text_input import Number

Spec = dict[str, Any]

_SIZE = re.compile(r"(\d+(?:\.\d+)?)\s*([kmgtp]?)(i?)b?", re.IGNORECASE)
_POWER = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5}


def named(block: Any, fields: dict[str, str], name: str, what: str) -> Spec:
    """Return a block's strings under their wire names, which `fields` gives."""
    values = {}
    for key, value in as_map(block, name, what).items():
        if key not in fields:
            raise CliError(
                f"{name}: unknown field {key!r} in {what}. Valid fields: {', '.join(fields)}"
            )
        values[fields[key]] = as_text(value, name, f"{what}.{key}")
    return values


def as_blocks(value: Any, name: str, what: str) -> list[Any]:
    """Return one block or a list of blocks as a list."""
    if isinstance(value, list):
        return value
    return [as_map(value, name, what)]


def as_map(value: Any, name: str, what: str) -> Spec:
    """Return a block's fields."""
    if not isinstance(value, dict):
        raise CliError(f"{name}: {what} must be a block")
    return value


def as_text(value: Any, name: str, key: str) -> str:
    """Return a string, number or boolean as text."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str | int | float):
        return str(value)
    raise CliError(f"{name}: {key} must be a string")


def as_bytes(value: Any, name: str, key: str) -> int:
    """Read a byte count or a size with a unit. 1GiB is 2**30 bytes, and 1GB and 1G are 10**9."""
    value = value.number if isinstance(value, Number) else value
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    size = size_in_bytes(value) if isinstance(value, str) else None
    if size is None:
        raise CliError(f'{name}: {key} must be a size such as "10GiB", not {value!r}')
    return size


def size_in_bytes(text: str) -> int | None:
    """Convert a size with a unit to bytes, or return None if it is invalid. 1GiB is 2**30, and 1GB and 1G are 10**9."""
    match = _SIZE.fullmatch(text.strip())
    if match is None:
        return None
    number, unit, binary = match.groups()
    size = float(number) * (1024 if binary else 1000) ** _POWER[unit.lower()]
    return int(size) if math.isfinite(size) else None
