"""Hosts get this copy of nomadpy and the locked dependencies, and never PyPI's unrelated package of the same name."""

import io
import re
import subprocess
import tarfile

import pytest

from nomadpy.provisioning.software.bundle import Bundle
from tests.support import locked_requirements
from tests.support.locked_requirements import ROOT

BY_NAME = re.compile(
    r"""\b(?:(?:pip[3x]?|uv tool|uv) (?:install|download|wheel|add)|pipx run|uvx)\b[^`\n;&|<]*? ['"]?nomadpy(?![\w/-]|\.\w)"""
)


def test_the_requirements_match_the_lock_file():
    is_current = all(
        path.read_text() == text for path, text in locked_requirements.exported().items()
    )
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


def test_hosts_get_pysyncobj_from_this_installation(source):
    with tarfile.open(fileobj=io.BytesIO(Bundle(root=source).archive())) as archive:
        assert {"nomadpy/requirements.txt", "pysyncobj/syncobj.py"} <= set(archive.getnames())


def test_a_saved_archive_has_bytecode_and_is_used_only_for_the_same_files(source):
    def has_bytecode():
        with tarfile.open(fileobj=io.BytesIO(Bundle(str(source), source).archive())) as archive:
            return any(name.endswith(".pyc") for name in archive.getnames())

    Bundle(root=source).save(source)
    assert has_bytecode()
    (source / "nomadpy/changed.py").touch()
    assert not has_bytecode()
