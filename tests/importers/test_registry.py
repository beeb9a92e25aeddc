"""The registry of import formats."""

import subprocess
import sys

import pytest

from nomadpy.importers.registry import FORMATS, Format


def test_every_format_can_be_loaded_and_another_can_be_added(monkeypatch):
    monkeypatch.setitem(FORMATS, "custom", custom := Format(list, {}, "job"))
    assert all(callable(row.read) and row.runs for row in FORMATS.values())
    assert FORMATS["custom"] is custom


@pytest.mark.real_time
def test_up_does_not_import_the_other_formats():
    script = "import sys, nomadpy.cli.commands.up; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True)
    assert not [name for name in FORMATS if name != "compose" and f"importers.{name}" in loaded]
