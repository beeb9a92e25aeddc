"""Commands that start an agent explain that they need Linux."""

import sys

import pytest

from nomadpy.cli.main import main


@pytest.mark.parametrize("line", ["agent -dev", "demo", "cluster init -dry-run", "cluster join x"])
def test_on_macos_the_error_suggests_setup_over_ssh(line, monkeypatch, capsys):
    main([*line.split()[:2], "-help"])  # Import the command for the real platform.
    monkeypatch.setattr(sys, "platform", "darwin")
    assert main(line.split()) == 1
    assert "Agents run only on Linux" in capsys.readouterr().err
