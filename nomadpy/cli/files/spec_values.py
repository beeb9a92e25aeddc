"""Convert the values in volume specifications. Functions raise CliError with `name`, the file's name."""

import contextlib
from typing import Any

from nomadpy.api_client.errors import CliError
from nomadpy.config.byte_sizes import parse_size
from nomadpy.local.text_input import Number

Spec = dict[str, Any]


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
    if isinstance(value, str):
        with contextlib.suppress(ValueError):
            return parse_size(value)
    raise CliError(f'{name}: {key} must be a size such as "10GiB", not {value!r}')
