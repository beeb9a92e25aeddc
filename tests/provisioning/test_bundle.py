"""Hosts get this copy of nomadpy and the locked dependencies, and never PyPI's unrelated package of the same name."""

import re
import subprocess

import pytest
from packaging.requirements import Requirement

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.bundle import Bundle
from tests.support import locked_requirements
from tests.support.locked_requirements import ROOT

BY_NAME = re.compile(
    r"""\b(?:(?:pip[3x]?|uv tool|uv) (?:install|download|wheel|add)|pipx run|uvx)\b[^`\n;&|<]*? ['"]?nomadpy(?![\w/-]|\.\w)"""
)


def test_the_requirements_match_the_lock_file():
    is_current = locked_requirements.FILE.read_text() == locked_requirements.exported()
    assert is_current, "uv.lock has changed: run ./run apidocs"


@pytest.mark.parametrize(
    "command",
    ["pip install nomadpy", "pip install --find-links wheels 'nomadpy[tracing]'", "uvx nomadpy==1"],
)
def test_the_check_recognizes_an_installation_by_name(command):
    assert BY_NAME.search(command)


@pytest.mark.slow
def test_no_document_script_or_message_installs_nomadpy_by_name():
    search = ["git", "grep", "-IE", r"\b(pip[3x]?|uvx?) ", "--", ":!tests/provisioning"]
    lines = subprocess.check_output(search, cwd=ROOT, text=True).splitlines()
    assert [line for line in lines if BY_NAME.search(line)] == []


@pytest.fixture
def source(tmp_path):
    (tmp_path / "nomadpy").mkdir()
    (tmp_path / "nomadpy/requirements.txt").write_text(locked_requirements.FILE.read_text())
    return tmp_path


def test_the_directory_name_depends_on_shipped_files_only(source):
    def name_with(file):
        (source / "nomadpy" / file).parent.mkdir(parents=True, exist_ok=True)
        (source / "nomadpy" / file).touch()
        return Bundle(root=source).name

    ignored = {name_with(file) for file in (".env", "__pycache__/a.pyc", "ui/node_modules/a.js")}
    assert len(ignored) == 1
    assert len({*ignored, name_with("a.py"), name_with("ui/dist/index.html")}) == 3


def test_offline_hosts_get_pinned_dependencies_and_no_other_nomadpy(source):
    (source / "nomadpy-9-py3-none-any.whl").touch()
    with pytest.raises(CliError, match="no wheels of dependencies"):
        Bundle(str(source), source)
    (source / "idna-3-py3-none-any.whl").touch()
    bundle = Bundle(str(source), source)
    files = dict(bundle.files())
    assert list(files) == [bundle.wheel, "requirements.txt", "idna-3-py3-none-any.whl"]
    pins = [Requirement(line) for line in files["requirements.txt"].decode().splitlines()[1:]]
    assert {str(pin.specifier)[:2] for pin in pins} == {"=="}
    assert {pin.name for pin in pins} & {"aiohttp", "nomadpy"} == {"aiohttp"}


def test_unusable_wheels_are_rejected_before_anything_is_uploaded(source):
    (source / "a.whl").symlink_to("target")
    with pytest.raises(CliError, match=r"a\.whl is not a readable file"):
        Bundle(str(source), source)
    with (source / "target").open("w") as file:
        file.truncate((100 << 20) + 1)
    with pytest.raises(CliError, match=r"a\.whl is larger than 100 MiB"):
        Bundle(str(source), source)
    for number in range(500):
        (source / f"{number}.whl").touch()
    with pytest.raises(CliError, match="more than 500 wheels"):
        Bundle(str(source), source)
