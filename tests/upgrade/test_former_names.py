"""Programs that import a module by its name in an earlier release still work."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import msgspec
import pytest

from nomadpy._compat import FORMER
from nomadpy._compat.modules import moved_modules
from nomadpy._compat.route_handlers import former_handlers
from nomadpy.agent.drivers import config_schema
from nomadpy.api.routing import Router
from tests.support.docs.doc_blocks import ROOT

# Internal modules that were deleted, rewritten or split into packages.
WITHOUT_SUCCESSOR = {
    "nomadpy.agent.hooks.unsupported",
    "nomadpy.agent.runner.hooks",
    "nomadpy.api.eager",
}

CHECK = """
import importlib
from nomadpy._compat.modules import moved_modules
for old, (new, renamed) in moved_modules().items():
    module = importlib.import_module(old)
    assert module is importlib.import_module(new), old
    assert module.__name__ == new, old
    assert all(hasattr(module, name) for name in renamed), old
"""


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True)


@pytest.mark.slow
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


@pytest.mark.parametrize("release", ["7652b5c", "0b19932c"])
def test_every_module_of_a_release_exists_or_has_a_former_name(release):
    listing = subprocess.run(
        ["git", "ls-tree", "-r", "--name-only", release, "nomadpy", "agent"],
        cwd=ROOT,
        capture_output=True,
        text=True,
    )
    if listing.returncode:
        pytest.skip("an archive or a shallow clone has no history")
    files = [Path(name) for name in listing.stdout.splitlines() if name.endswith(".py")]
    assert len(files) > 300
    gone = {
        "nomadpy." + ".".join(file.with_suffix("").parts).removeprefix("nomadpy.")
        for file in files
        if file.stem != "__init__"
        and not (ROOT / file).exists()
        and not (ROOT / file.with_suffix("") / "__init__.py").exists()
    }
    packages = {f"nomadpy.{name}" for name in FORMER}
    assert gone - moved_modules().keys() - packages - WITHOUT_SUCCESSOR == set()


@pytest.mark.parametrize("module", FORMER)
def test_a_former_attribute_warns_and_is_the_current_object(module):
    for target, names in FORMER[module].items():
        for old, _, new in (pair.partition("=") for pair in names.split()):
            with pytest.warns(DeprecationWarning, match=f"has moved to nomadpy.{target}"):
                value = getattr(import_module(f"nomadpy.{module}"), old)
            assert value is getattr(import_module(f"nomadpy.{target}"), new or old)
    assert not hasattr(import_module(f"nomadpy.{module}"), "never_existed")


def test_every_former_route_handler_is_the_one_that_serves_its_route():
    assert len(former_handlers()) > 70
    for (name, handler), (method, path) in former_handlers().items():
        module = import_module(name)
        with pytest.warns(DeprecationWarning, match="is now the handler of") as caught:
            value = getattr(module, handler)
        assert caught[0].filename == __file__
        assert Router(module.ROUTES).find(path).by_method[method].handler is value
        assert not hasattr(module, "never_existed")


def test_a_driver_can_check_its_config_with_the_former_function_name():
    class Config(msgspec.Struct):
        seconds: int

    assert config_schema.faults({}, Config) == ["seconds is required"]


@pytest.mark.parametrize(
    "former", ["_provisioning.host.files", "agent._fencing.lease_file", "workers._notifications"]
)
def test_a_path_that_had_an_underscore_is_the_same_module_as_its_plain_name(former):
    old, new = f"nomadpy.{former}", f"nomadpy.{former}".replace("._", ".")
    done = python("-c", f"import {old}, {new}; assert {old} is {new}; print({old}.__name__)")
    assert done.stdout == f"{new}\n", done.stderr


def test_the_bytecode_directory_of_a_former_package_does_not_hide_its_alias(tmp_path):
    (tmp_path / "_postgres/__pycache__").mkdir(parents=True)
    stale = f"import nomadpy; nomadpy.__path__.append({str(tmp_path)!r})"
    done = python("-c", f"{stale}; from nomadpy._postgres import job; print(job.__name__)")
    assert done.stdout == "nomadpy.postgres.job\n", done.stderr
