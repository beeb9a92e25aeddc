"""Functions that pass a block through the code that uses it, and return what the next component or program receives."""

import asyncio
import contextlib
import inspect
import typing
from collections.abc import Callable
from typing import Any, NamedTuple
from unittest import mock

import msgspec


class Conversion(NamedTuple):
    path: str
    block: msgspec.Struct
    convert: Callable[[Any], Any]
    values: dict[str, Any]


CONVERSIONS: dict[str, Conversion] = {}
"""By the start of the field paths that they cover. The longest match applies."""


def converts(path: str, block: msgspec.Struct, only: str = "", /, **values: Any):
    """Register a function for the block at `path`.

    only: limits it to the fields whose names start like one of these words. values: for fields that reject a generated one.
    """

    def register(convert):
        for start in only.split() or [""]:
            CONVERSIONS[f"{path}.{start}"] = Conversion(path, block, convert, values)
        return convert

    return register


def arguments(module: Any, name: str, function: Callable[[], Any]) -> Any:
    """Run a function, and return the calls that it makes to a name in a module."""
    with mock.patch.object(module, name) as replacement:
        function()
    return replacement.call_args_list


class _ReachedError(BaseException):
    """Not an Exception, so that no error handler catches it."""


def first_call(owner: Any, name: str, function: Callable[[], Any]) -> Any:
    """Run a function or coroutine only until it calls an attribute of `owner`. Return that call, or None."""
    replacement = mock.Mock(side_effect=_ReachedError)
    with mock.patch.object(owner, name, replacement), contextlib.suppress(_ReachedError):
        if inspect.iscoroutine(result := function()):
            asyncio.run(result)
    return replacement.call_args


def changed(block: Any, names: list[str], value: Any = None) -> Any:
    """Return a copy with another value at a path of attributes. The default is a generated one."""
    if isinstance(block, dict):
        return {label: changed(inner, names, value) for label, inner in block.items()}
    if isinstance(block, list):
        return [changed(inner, names, value) for inner in block]
    name, *rest = names
    current = getattr(block, name)
    if rest:
        value = changed(current, rest, value)
    elif value is None:
        value = _other_value(current, typing.get_type_hints(type(block))[name])
    return msgspec.structs.replace(block, **{name: value})


def _other_value(current: Any, kind: Any) -> Any:
    if current is None:
        current = typing.get_args(kind)[0]()
    if isinstance(current, bool):
        return not current
    samples = {str: "sample", list: ["sample"], dict: {"key": "sample"}}
    return samples.get(type(current)) or current * 2 + 1
