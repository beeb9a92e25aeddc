"""A file that cannot be looked at is never treated as missing."""

import contextlib
import os
import re
import tempfile
from pathlib import Path

import pytest

from nomadpy.config.load import load
from nomadpy.hcl.diagnostics import HclError, NamedText
from nomadpy.jobspec.hcl.job import parse_job
from nomadpy.local.file_functions import file_functions
from nomadpy.runtime.files.presence import exists, is_dir, is_file
from nomadpy.stacks.building import data_images, sources
from tests.support.docs.doc_blocks import ROOT

NOBODY = 65534
STANDALONE = (
    "nomadpy/provisioning/host/",
    "nomadpy/postgres/image/",
    "nomadpy/mapreduce/worker/",
    "nomadpy/version.py",
    "nomadpy/ui/build.py",
    "nomadpy/api/routes/openapi.py",
)
"""These run where nomadpy is not installed, or look only at nomadpy's own checkout."""


@pytest.fixture
def hidden():
    """A directory that has a file, inside one that may not be entered."""
    with tempfile.TemporaryDirectory() as top:
        directory = Path(top, "data")
        directory.mkdir()
        (directory / "a.hcl").touch()
        os.chmod(top, 0)
        yield directory


@contextlib.contextmanager
def unprivileged():
    user = os.geteuid()
    os.seteuid(user or NOBODY)
    try:
        yield
    finally:
        os.seteuid(user)


def test_only_a_path_that_leads_nowhere_is_missing(tmp_path, hidden):
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    for check, found in ((exists, ["", "file"]), (is_dir, [""]), (is_file, ["file"])):
        names = ("", "file", "file/below", "loop", "absent")
        assert [name for name in names if check(tmp_path / name)] == found
        with unprivileged(), pytest.raises(PermissionError):
            check(hidden)


@pytest.mark.parametrize("call", ['fileexists("a.hcl")', 'fileset(".", "*")'])
def test_a_job_file_cannot_depend_on_a_hidden_file(hidden, call):
    text = NamedText("j.hcl", f'job "j" {{\n meta {{ found = {call} }}\n}}')
    functions = {function.name: function for function in file_functions(str(hidden))}
    with unprivileged(), pytest.raises(HclError, match="Permission denied"):
        parse_job(text, functions=functions)


def test_a_hidden_configuration_is_not_called_missing(hidden):
    with unprivileged(), pytest.raises(PermissionError):
        load([str(hidden)], {})


def test_a_hidden_directory_is_not_deployed_as_an_empty_one(hidden):
    with unprivileged():
        assert sources._list_files(str(hidden)) is None
        assert "Permission denied" in data_images.scan(str(hidden)).problem


def test_the_source_does_not_call_path_exists():
    files = (path for top in ("nomadpy", "agent") for path in (ROOT / top).rglob("*.py"))
    names = [
        str(path.relative_to(ROOT))
        for path in files
        if re.search(rb"\.exists\(\)", path.read_bytes())
    ]
    assert [name for name in names if not name.startswith(STANDALONE)] == [], (
        "Use nomadpy.runtime.files.presence."
    )
