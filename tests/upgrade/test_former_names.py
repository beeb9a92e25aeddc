"""Programs that import a module by its name in an earlier release still work."""

import subprocess
import sys

from nomadpy.former_names import moved_modules

CHECK = """
import importlib
from nomadpy.former_names import moved_modules
for old, (new, renamed) in moved_modules().items():
    module = importlib.import_module(old)
    assert module is importlib.import_module(new), old
    assert module.__name__ == new, old
    assert all(hasattr(module, name) for name in renamed), old
"""


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True)


def test_every_former_name_is_the_same_module_as_its_current_name():
    assert len(moved_modules()) > 400
    done = python("-c", CHECK)
    assert done.returncode == 0, done.stderr


def test_a_former_name_warns_with_the_new_one():
    done = python("-c", "from nomadpy.models.job import Job; print(Job.__module__)")
    assert done.stdout == "nomadpy.models.jobs.job\n"
    assert "nomadpy.models.job has moved to nomadpy.models.jobs.job" in done.stderr


def test_a_former_name_runs_as_a_program():
    """An agent that was started before an upgrade launches its helper processes this way."""
    done = python("-m", "nomadpy.faults.process")
    assert "nomadpy/faults/injector/process.py" in done.stderr


def test_a_name_that_never_existed_is_still_missing():
    assert "ModuleNotFoundError" in python("-c", "import nomadpy.chaos.nothing").stderr
