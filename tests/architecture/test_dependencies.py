"""What `pip install` needs: every import is declared, and nothing has to be compiled."""

import importlib.metadata
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.tags import mac_platforms
from packaging.utils import canonicalize_name

from nomadpy.provisioning.host.layers import PYTHON
from tests.support.locked_requirements import locked_packages, usable_wheels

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


@pytest.mark.parametrize(
    "platform", ["linux-x86_64", "linux-aarch64", "darwin-x86_64", "darwin-arm64"]
)
def test_installing_needs_no_compiler(platform):
    system, machine = platform.split("-")
    platforms = [f"manylinux_2_{minor}_{machine}" for minor in range(5, GLIBC_MINOR + 1)]
    platforms.append(f"manylinux2014_{machine}")
    if system == "darwin":
        platforms = list(mac_platforms((15, 0), machine))
    packages = locked_packages(machine, system)
    without_wheel = {name for name in packages if not usable_wheels(packages[name], platforms)}
    assert without_wheel == PURE_PYTHON_SDISTS


def test_the_hashes_of_gotpl_are_pinned():
    """It has one author, so a lock update must not bring in other files unnoticed."""
    gotpl = locked_packages("x86_64")["gotpl"]
    assert f"gotpl=={gotpl['version']}" in PROJECT["dependencies"]
    assert [file["hash"] for file in (gotpl["sdist"], *gotpl["wheels"])] == [
        "sha256:96db2210287ac6fb7748f20eb61e440d91fafc83263f607680493dffd4bc24b3",
        "sha256:a98f1e8d3af98f74f987b71964b33cf2ad1be22f80d6fee9add9c40ef333523d",
    ]


def test_the_metadata_the_checkout_and_the_manual_state_the_python_of_the_hosts():
    allowed = SpecifierSet(PROJECT["requires-python"])
    assert [f"3.{minor}" for minor in range(100) if f"3.{minor}.1" in allowed] == [PYTHON]
    assert (ROOT / ".python-version").read_text().strip() == PYTHON
    for page in ("README.md", "docs/guide/install.md", "docs/reference/installation.md"):
        assert f"Python {PYTHON}" in (ROOT / page).read_text()
