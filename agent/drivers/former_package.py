"""Let third-party drivers import `nomadpy.agent` under its former name, `agent`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType

import nomadpy.agent

_FORMER = "agent"
_OURS = Path(nomadpy.agent.__file__).resolve()


class _Alias(Loader):
    """An import loader that returns the renamed module for its former name."""

    def __init__(self, name: str) -> None:
        self._module = import_module(f"nomadpy.{name}")
        self._spec = self._module.__spec__

    def create_module(self, spec: ModuleSpec) -> ModuleType:  # noqa: ARG002
        return self._module

    def exec_module(self, module: ModuleType) -> None:
        """The module already ran under its real name. Restore the attributes that the import system replaced."""
        module.__spec__ = self._spec


class _FormerName(MetaPathFinder):
    """An import finder for `agent` and its submodules, unless another package has that name."""

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None,  # noqa: ARG002
        target: ModuleType | None = None,  # noqa: ARG002
    ) -> ModuleSpec | None:
        if fullname.partition(".")[0] != _FORMER:
            return None
        if fullname == _FORMER:
            other = PathFinder.find_spec(_FORMER)
            if other is not None and Path(other.origin or "").resolve() != _OURS:
                return None
        elif sys.modules.get(_FORMER) is not nomadpy.agent:
            return None
        return ModuleSpec(fullname, _Alias(fullname), is_package=True)


def accept_former_name() -> None:
    """Install the alias in this process. Idempotent."""
    if not any(isinstance(one, _FormerName) for one in sys.meta_path):
        sys.meta_path.insert(0, _FormerName())
