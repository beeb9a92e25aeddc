"""Decode blocks that the file reader keeps as plain maps, such as `consul`."""

import typing
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from nomadpy.config.model import Config
from nomadpy.config.read import read_plain
from nomadpy.hcl.suggest import did_you_mean


def setting_origin(config: Config, block: str, label: str, name: str = "") -> str:
    """Return where a setting of a `consul` or `vault` block was set, or else where the block is. See Config.origin."""
    return config.origin(f"{block}.{label}.{name.lower()}") or config.origin(f"{block}.{label}")


def decode_block[Block: msgspec.Struct](
    kind: type[Block], raw: Any, path: str, origin: Callable[[str], str] = lambda _: ""
) -> tuple[Block, list[str]]:
    """Return the block with its valid settings, and a message for each invalid one. Messages never contain values.

    origin: returns the prefix for messages about a setting.
    """
    if isinstance(raw, list) and raw:  # JSON files may wrap a block in a list.
        raw = raw[-1]
    if not isinstance(raw, Mapping):
        return kind(), [f"{path} must be a block"]
    hints = typing.get_type_hints(kind, include_extras=True)
    values: dict[str, Any] = {}
    problems: list[str] = []
    for key, value in raw.items():
        name = key.lower()
        if name not in hints:
            hint = did_you_mean(key, hints)
            problems.append(f"{origin(name)}{path} has no setting {key!r}. {hint}".rstrip())
        elif value is None or value == "":
            continue
        elif inner := _block_type(hints[name]):
            values[name], nested_errors = decode_block(inner, value, f"{path}.{name}")
            problems += [origin(name) + problem for problem in nested_errors]
        else:
            try:
                values[name] = read_plain(hints[name], value)
            except ValueError as problem:
                problems.append(f"{origin(name)}{path}.{name} must be {problem}")
    return kind(**values), problems


def _block_type(hint: Any) -> type[msgspec.Struct] | None:
    options = (hint, *typing.get_args(hint))
    return next((k for k in options if isinstance(k, type) and issubclass(k, msgspec.Struct)), None)
