"""A task argument that the -task flag overrides produces a warning."""

import pytest

from nomadpy.cli.commands.alloc.task_name import task_name
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options


@pytest.mark.parametrize(
    ("flag", "argument", "warns"),
    [("web", "db", True), ("web", "web", False), ("web", "", False), ("", "web", False)],
)
def test_only_a_conflict_warns(capsys, flag, argument, warns):
    assert task_name(Call(Options({"task": flag}), []), argument) == "web"
    assert ("ignoring the argument" in capsys.readouterr().err) is warns
