"""Keep the Python names of earlier releases working.

Current modules import only the two hooks below. The rest of this package loads when a program uses a former name.
"""

from __future__ import annotations

import functools
import sys
from importlib import import_module
from importlib.machinery import PathFinder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, TypeVar

    Function = TypeVar("Function", bound=Callable[..., Any])


def keep_former_attributes(module: str) -> None:
    """Let a module resolve the names that attributes.py or route_handlers.tsv list for it."""
    namespace = vars(sys.modules[module])

    def resolve(name: str) -> object:
        # `from package import submodule` probes for the attribute before it imports.
        if name.startswith("_") or PathFinder.find_spec(name, namespace.get("__path__", [])):
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return import_module("nomadpy._compat.attributes").resolve(module, name)

    # A plain `def __getattr__` in the module would make type checkers accept every name.
    namespace["__getattr__"] = resolve


def former_keywords(**renamed: str) -> Callable[[Function], Function]:
    """Let a function accept its former parameter names, given as OLD="NEW"."""

    def translate(keywords: dict[str, Any]) -> dict[str, Any]:
        translated = {renamed.get(name, name): value for name, value in keywords.items()}
        if len(translated) < len(keywords):
            raise TypeError("an argument was passed under both its former and its current name")
        return translated

    def decorate(function: Any) -> Any:
        def call(*args: Any, **keywords: Any) -> Any:
            return function(*args, **translate(keywords))

        async def call_async(*args: Any, **keywords: Any) -> Any:
            return await function(*args, **translate(keywords))

        is_async = (
            function.__code__.co_flags & 0x80
        )  # inspect.CO_COROUTINE; inspect is slow to import
        return functools.wraps(function)(call_async if is_async else call)

    return decorate
