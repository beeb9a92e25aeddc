"""Keep functions and classes available where a release had them, if their module still exists.

modules.py covers modules that have moved.
"""

import warnings
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType

from nomadpy._compat import FORMER, keep_former_attributes

_ROUTES = "nomadpy.api.routes."


class FormerAttributes:
    """An import finder for the modules in FORMER that no longer exist."""

    @staticmethod
    def find_spec(name: str, path: object, _target: object = None) -> ModuleSpec | None:  # noqa: ARG004
        if not name.startswith("nomadpy.") or name.removeprefix("nomadpy.") not in FORMER:
            return None
        # A package, because its former submodules can be imported too.
        return ModuleSpec(name, _EmptyLoader(), is_package=True)


class _EmptyLoader(Loader):
    def exec_module(self, module: ModuleType) -> None:
        keep_former_attributes(module.__name__)


def resolve(module: str, name: str) -> object:
    """Return a former attribute, with a warning. Raises AttributeError."""
    for target, names in FORMER.get(module.removeprefix("nomadpy."), {}).items():
        for old, _, new in (pair.partition("=") for pair in names.split()):
            if old == name:
                path = f"nomadpy.{target}"
                _warn(f"{module}.{name} has moved to {path}.{new or old}")
                return getattr(import_module(path), new or old)
    if module.startswith(_ROUTES) and not name.startswith("_"):
        handlers = import_module("nomadpy._compat.route_handlers")
        if route := handlers.find_former_route(module, name):
            _warn(f"{module}.{name} is now the handler of {route.path} in {module}.ROUTES")
            return route.handler
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _warn(message: str) -> None:
    warnings.warn(message, DeprecationWarning, stacklevel=4)
