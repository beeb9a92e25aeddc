"""Commands that read a text file stop at a limit."""

import pytest

from nomadpy.cli.main import main


@pytest.mark.parametrize("command", ["job run", "job validate", "acl policy apply readers"])
def test_an_endless_file_is_rejected(command, capsys):
    assert main([*command.split(), "/dev/zero"]) == 1
    assert "/dev/zero is larger than 256 MiB" in capsys.readouterr().err
