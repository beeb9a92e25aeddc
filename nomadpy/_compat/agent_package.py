"""Let third-party drivers import `nomadpy.agent` under its former name, `agent`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType

import nomadpy.agent
from nomadpy._compat.modules import alias_spec

_FORMER = "agent"
_PACKAGE_FILE = Path(nomadpy.agent.__file__).resolve()


class AgentAlias(MetaPathFinder):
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
            if other is not None and Path(other.origin or "").resolve() != _PACKAGE_FILE:
                return None
        elif sys.modules.get(_FORMER) is not nomadpy.agent:
            return None
        return alias_spec(fullname, f"nomadpy.{fullname}")


def accept_former_name() -> None:
    """Install the alias in this process. Idempotent."""
    if not any(isinstance(finder, AgentAlias) for finder in sys.meta_path):
        sys.meta_path.insert(0, AgentAlias())
