"""Record a release's public Python names, and check that they still import and accept the same calls.

    python_names.py                       Print every incompatibility, and exit with 1 if there is one.
    PYTHONPATH=SOURCE python_names.py NAME    Record the release in SOURCE as recorded/NAME.names.xz.

A name is public if no part of it starts with an underscore, even if `__all__` omits it. Types, constants and behavior are not compared.
`xzgrep` reads a recording: each line has a name, its kind and its parameters.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import lzma
import os
import sys
import warnings
from collections.abc import Iterable, Iterator
from inspect import Parameter
from pathlib import Path
from types import ModuleType

import nomadpy

RECORDED = Path(__file__).parent / "recorded"
UNKNOWN = "?"
_PREFIXES = {
    Parameter.POSITIONAL_ONLY: "/",
    Parameter.POSITIONAL_OR_KEYWORD: "",
    Parameter.VAR_POSITIONAL: "*",
    Parameter.KEYWORD_ONLY: ":",
    Parameter.VAR_KEYWORD: "**",
}
"""Mark a recorded parameter's kind. An optional parameter ends in "="."""
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def describe(module: ModuleType, source: str) -> Iterator[str]:
    """Yield a line for the module, and for each function, class and method that it defines or lists in `__all__`."""
    yield f"{module.__name__} module {UNKNOWN}"
    defined = {node.name for node in ast.parse(source).body if isinstance(node, _DEFINITIONS)}
    exported = {name for name in getattr(module, "__all__", ()) if callable(getattr(module, name))}
    for name in _public(defined | exported):
        value = getattr(module, name)
        members = {name: value}
        if inspect.isclass(value):
            members |= {f"{name}.{m}": getattr(value, m) for m in _public(_methods(value))}
        for path, member in members.items():
            yield " ".join([f"{module.__name__}:{path}", _kind(member), *_parameters(member)])


def incompatibilities(lines: Iterable[str]) -> Iterator[str]:
    """Yield what would break a program that was written for the recorded names."""
    for line in lines:
        name, kind, *parameters = line.split()
        module, _, path = name.partition(":")
        try:
            value = importlib.import_module(module)
            for part in filter(None, path.split(".")):
                value = getattr(value, part)
        except (ImportError, AttributeError) as error:
            yield f"{name}: is missing ({error})"
            continue
        if kind != _kind(value):
            yield f"{name}: changed from {kind} to {_kind(value)}"
        elif parameters != [UNKNOWN]:
            yield from (f"{name}: {p}" for p in _call_problems(parameters, _parameters(value)))


def _public(names: Iterable[str]) -> list[str]:
    return sorted(name for name in names if not name.startswith("_"))


def _own_bases(cls: type) -> list[type]:
    """Leave out the standard library's classes, which differ between Python versions."""
    return [base for base in cls.__mro__ if base.__module__.startswith("nomadpy")]


def _methods(cls: type) -> set[str]:
    return {
        name
        for base in _own_bases(cls)
        for name, member in vars(base).items()
        if inspect.isroutine(member) or isinstance(member, property)
    }


def _kind(value: object) -> str:
    if inspect.ismodule(value):
        return "module"
    if inspect.isclass(value):
        return "class"
    if inspect.iscoroutinefunction(value):
        return "coroutine"
    return "function" if callable(value) else "attribute"


def _parameters(value: object) -> list[str]:
    if not callable(value) or inspect.isbuiltin(value):
        return [UNKNOWN]
    if inspect.isclass(value):
        is_record = hasattr(value, "__struct_fields__") or hasattr(value, "_fields")
        if not is_record and value.__init__ is object.__init__ and value.__new__ is object.__new__:
            return []
        if not is_record and not getattr(value.__init__, "__module__", "").startswith("nomadpy"):
            return [UNKNOWN]
    function = value.__init__ if inspect.isclass(value) else value
    former = [f":{name}=" for name in getattr(function, "former_keywords", ())]
    return [
        _PREFIXES[p.kind] + p.name + "=" * (p.default is not Parameter.empty)
        for p in inspect.signature(value).parameters.values()
    ] + former


def _call_problems(old: list[str], new: list[str]) -> Iterator[str]:
    current = {_name(p): p for p in new if not p.startswith("*")}
    positions = [_name(p) for p in new if p[0] not in "*:"]
    stars = {p.count("*") for p in new}
    for index, parameter in enumerate(old):
        name = _name(parameter)
        if parameter.startswith("*"):
            if parameter.count("*") not in stars:
                yield f"lost {parameter}"
            continue
        # Callers do not pass these by name.
        is_anonymous = parameter[0] in "/_" or name == "self"
        if is_anonymous and index < len(positions):
            name = positions[index]
        now = current.pop(name, None)
        if now is None or (now[0] == "/" and not is_anonymous):
            yield f"lost {name}"
        elif parameter[0] != ":" and positions[index : index + 1] != [name]:
            yield f"moved {name}"
        elif parameter.endswith("=") and not now.endswith("="):
            yield f"now requires {name}"
    yield from (f"now requires {name}" for name, p in current.items() if not p.endswith("="))


def _name(parameter: str) -> str:
    return parameter.strip("/:*=")


def _describe_package() -> Iterator[str]:
    root = Path(nomadpy.__file__).parent
    # nomadpy/agent is a symlink, and nomadpy/ui has only a build hook that is not in the wheel.
    for directory, _, files in sorted(os.walk(root, followlinks=True)):
        for file in (Path(directory, name) for name in sorted(files) if name.endswith(".py")):
            parts = file.relative_to(root.parent).with_suffix("").parts
            name = ".".join(parts).removesuffix(".__init__")
            if "._" not in name and parts[1] != "ui":
                yield from describe(importlib.import_module(name), file.read_text("utf-8"))


def main() -> int:
    warnings.simplefilter("ignore", DeprecationWarning)
    if len(sys.argv) > 1:
        text = "\n".join(_describe_package()) + "\n"
        (RECORDED / f"{sys.argv[1]}.names.xz").write_bytes(lzma.compress(text.encode()))
        print(f"Recorded {nomadpy.__path__[0]}")
        return 0
    texts = [lzma.decompress(file.read_bytes()).decode() for file in RECORDED.glob("*.names.xz")]
    lines = sorted({line for text in texts for line in text.splitlines()})
    problems = list(incompatibilities(lines))
    print(f"{len(lines)} names checked", *problems, sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
