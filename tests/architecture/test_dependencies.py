"""What `pip install` needs: every import is declared, and nothing has to be compiled."""

import importlib.metadata
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.markers import Marker
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.tags import compatible_tags, cpython_tags, mac_platforms
from packaging.utils import canonicalize_name, parse_wheel_filename

from nomadpy.runtime.python_versions import RANGE, SUPPORTED

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
PURE_PYTHON_SDISTS = {"pysyncobj"}
GLIBC_MINOR = 35  # Ubuntu 22.04


@pytest.mark.slow
def test_every_imported_package_is_a_declared_dependency(import_graph):
    optional = [line for extra in PROJECT["optional-dependencies"].values() for line in extra]
    declared = {
        canonicalize_name(Requirement(line).name) for line in PROJECT["dependencies"] + optional
    }
    distributions = importlib.metadata.packages_distributions()
    imported = {
        name.partition(".")[0]
        for module in import_graph.modules
        if module != "nomadpy.ui.build"
        for name in import_graph.find_modules_directly_imported_by(module)
    }
    third_party = imported - sys.stdlib_module_names - {"nomadpy", "agent"}
    assert "aiohttp" in third_party
    undeclared = {
        name
        for name in third_party
        if declared.isdisjoint(map(canonicalize_name, distributions.get(name, [name])))
    }
    assert undeclared == set()


def locked_dependencies(version, machine, system="linux"):
    entries = tomllib.loads((ROOT / "uv.lock").read_text())["package"]
    # A dependency names a version only if several are locked.
    packages = {
        (entry["name"], key): entry for entry in entries for key in (None, entry.get("version"))
    }
    environment = {
        "python_version": "{}.{}".format(*version),
        "python_full_version": "{}.{}.0".format(*version),
        "platform_machine": machine,
        "sys_platform": system,
    }
    project = packages["nomadpy", None]
    resolved, pending = {}, [*project["dependencies"], *project["optional-dependencies"]["tracing"]]
    while pending:
        dependency = pending.pop()
        if "marker" in dependency and not Marker(dependency["marker"]).evaluate(environment):
            continue
        if dependency["name"] not in resolved:
            package = packages[dependency["name"], dependency.get("version")]
            resolved[dependency["name"]] = package
            pending += package.get("dependencies", [])
    return resolved


@pytest.mark.parametrize(
    "platform", ["linux-x86_64", "linux-aarch64", "darwin-x86_64", "darwin-arm64"]
)
@pytest.mark.parametrize("version", SUPPORTED, ids=lambda version: "{}.{}".format(*version))
def test_installing_needs_no_compiler(version, platform):
    system, machine = platform.split("-")
    platforms = [f"manylinux_2_{minor}_{machine}" for minor in range(5, GLIBC_MINOR + 1)]
    platforms.append(f"manylinux2014_{machine}")
    if system == "darwin":
        platforms = list(mac_platforms((15, 0), machine))
    abi = "cp{}{}".format(*version)
    usable = {*cpython_tags(version, [abi], platforms), *compatible_tags(version, abi, platforms)}
    without_wheel = {
        name
        for name, package in locked_dependencies(version, machine, system).items()
        if not any(
            usable & parse_wheel_filename(wheel["url"].rpartition("/")[2])[3]
            for wheel in package.get("wheels", [])
        )
    }
    assert without_wheel == PURE_PYTHON_SDISTS


def test_the_hashes_of_gotpl_are_pinned():
    """It has one author, so a lock update must not bring in other files unnoticed."""
    gotpl = locked_dependencies(SUPPORTED[0], "x86_64")["gotpl"]
    assert f"gotpl=={gotpl['version']}" in PROJECT["dependencies"]
    assert [file["hash"] for file in (gotpl["sdist"], *gotpl["wheels"])] == [
        "sha256:96db2210287ac6fb7748f20eb61e440d91fafc83263f607680493dffd4bc24b3",
        "sha256:a98f1e8d3af98f74f987b71964b33cf2ad1be22f80d6fee9add9c40ef333523d",
    ]


def test_the_metadata_and_the_manual_state_the_supported_pythons():
    allowed = SpecifierSet(PROJECT["requires-python"])
    assert tuple((3, minor) for minor in range(100) if f"3.{minor}.1" in allowed) == SUPPORTED
    for page in ("README.md", "docs/guide/install.md", "docs/reference/installation.md"):
        assert f"Python {RANGE}" in (ROOT / page).read_text()
