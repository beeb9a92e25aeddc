"""Every released module, function, class and method still imports and accepts its old arguments."""

import subprocess
import sys
from types import ModuleType

import pytest

from tests.upgrade import python_names

METHOD = "class C:\n def m(self, a): ..."
STRUCT = "import msgspec\nclass B(msgspec.Struct):\n {}: int\nclass S(B): ..."


@pytest.mark.slow
def test_every_released_name_still_works():
    done = subprocess.run([sys.executable, python_names.__file__], capture_output=True, text=True)
    advice = (
        'See "Move or rename a module" in CONTRIBUTING.md. New parameters go last, with defaults.'
    )
    assert done.returncode == 0, f"{done.stdout}{done.stderr}{advice}"
    assert int(done.stdout.split()[0]) > 12000


def test_a_recording_has_reexported_names_and_those_that_all_omits():
    source = "from json import loads\n__all__ = ['loads']\ndef omitted(): ..."
    module = ModuleType("m")
    exec(source, vars(module))
    names = [line.split()[0] for line in python_names.describe(module, source)]
    assert names == ["m", "m:loads", "m:omitted"]


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ("def f(a, *, b): ...", "def f(a=1, b=2, c=3): ...", ""),
        ("def f(a, /, _b): ...", "def f(x, y): ...", ""),
        ("def _f(): ...", "", ""),
        ("def f(): ...", "", "f: is missing"),
        ("def f(a): ...", "def f(b=1): ...", "lost a"),
        ("def f(a): ...", "def f(a, /): ...", "lost a"),
        ("def f(a): ...", "def f(*, a): ...", "moved a"),
        ("def f(a=1): ...", "def f(b=1, a=1): ...", "moved a"),
        ("def f(a=1): ...", "def f(a): ...", "now requires a"),
        ("def f(): ...", "def f(*, a): ...", "now requires a"),
        ("def f(**a): ...", "def f(*a): ...", "lost **a"),
        ("def f(): ...", "async def f(): ...", "from function to coroutine"),
        (METHOD, "class C: ...", "C.m: is missing"),
        (METHOD, METHOD.replace(", a", ""), "C.m: lost a"),
        (METHOD, METHOD + "\n def __init__(self, b): ...", "C: now requires b"),
        (STRUCT.format("a"), STRUCT.format("b"), "S: lost a"),
    ],
)
def test_only_changes_that_break_a_caller_are_reported(old, new, problem, monkeypatch):
    def load(source):
        module = ModuleType("nomadpy_sample")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(source, vars(module))
        return module

    recorded = list(python_names.describe(load(old), old))
    load(new)
    report = "\n".join(python_names.incompatibilities(recorded))
    assert problem in report if problem else not report


def test_a_missing_module_is_reported():
    (problem,) = python_names.incompatibilities(["nomadpy.removed module ?"])
    assert problem.startswith("nomadpy.removed: is missing")
