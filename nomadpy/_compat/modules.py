"""Keep modules importable under the names that they had in a release.

modules.tsv has one row per former module: its old name, its current name, and any renamed
attributes as OLD=NEW or OLD=MODULE:NEW. Module names are relative to `nomadpy`.
"""

import functools
import sys
import warnings
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name
from types import CodeType, ModuleType

from nomadpy._compat import adapt
from nomadpy._compat.attributes import FormerAttributes


@functools.cache
def moved_modules() -> dict[str, tuple[str, dict[str, str]]]:
    """Map each former module name to its current name and its renamed attributes."""
    rows = map(str.split, Path(__file__).with_suffix(".tsv").read_text("utf-8").splitlines())
    return {
        f"nomadpy.{old}": (f"nomadpy.{new}", dict(pair.split("=") for pair in renamed))
        for old, new, *renamed in rows
    }


class AliasLoader:
    """An import loader that substitutes the module `target`."""

    def __init__(self, target: str, renamed: dict[str, str]) -> None:
        self._target = target
        self._renamed = renamed

    def create_module(self, _spec: ModuleSpec) -> None:
        """Use the default module as a placeholder."""

    def exec_module(self, placeholder: ModuleType) -> None:
        module = sys.modules[placeholder.__name__] = import_module(self._target)
        for old, new in self._renamed.items():
            path = f"nomadpy.{new}" if ":" in new else f"{self._target}:{new}"
            setattr(module, old, resolve_name(path))
        adapt(placeholder.__name__, module)

    def get_code(self, _name: str) -> CodeType | None:
        """Support `python -m`, which an agent that is still running after an upgrade uses."""
        return find_spec(self._target).loader.get_code(self._target)  # type: ignore[union-attr,no-any-return]


def alias_spec(name: str, target: str, renamed: dict[str, str] | None = None) -> ModuleSpec:
    """Return a spec that imports `target` under another name."""
    return ModuleSpec(name, AliasLoader(target, renamed or {}))  # type: ignore[arg-type]


def find_former_module(name: str) -> ModuleSpec | None:
    """Return the spec for a former module or package, or None if there never was one."""
    if spec := FormerAttributes.find_spec(name, None):
        return spec
    moved = moved_modules()
    if name in moved:
        target, renamed = moved[name]
        status = "is deprecated" if "._compat." in target else f"has moved to {target}"
        warnings.warn(f"{name} {status}", DeprecationWarning, stacklevel=3)
        return alias_spec(name, target, renamed)
    if any(old.startswith(f"{name}.") for old in moved):
        # An empty package, so that its modules are aliased too instead of being loaded twice.
        return ModuleSpec(name, None, is_package=True)
    parent, _, last = name.rpartition(".")
    package = getattr(sys.modules.get(parent), "__name__", parent)
    # Release 2b104404 marked its new modules and packages with an underscore.
    target = f"{package}.{last.removeprefix('_')}"
    if target != name and find_spec(target):
        warnings.warn(f"{name} has moved to {target}", DeprecationWarning, stacklevel=3)
        return alias_spec(name, target)
    return None
