"""The command overview and the examples in help text."""

import re
import shlex

from nomadpy.cli.core.command_list import COMMON, GROUPS
from nomadpy.cli.core.flags import parse
from nomadpy.cli.registry import COMMANDS, find
from tests.support.cli.faking import run


def load(name):
    entry = COMMANDS[name]
    return entry.load()


def test_the_overview_describes_every_top_level_command_once_in_aligned_columns(capsys):
    out = run(capsys, "-help")[1]
    rows = re.findall(r"^    ((\S+) {2,})[A-Z].+$", out, re.MULTILINE)
    expected = {name.split()[0] for name in COMMANDS} | set(COMMON)
    assert sorted(name for _, name in rows) == sorted(expected)
    assert len({len(column) for column, _ in rows}) == 1


def test_the_overview_starts_with_up_and_gives_every_feature_a_section(capsys):
    out = run(capsys, "-help")[1]
    assert re.search(r"^    (\S+)", out, re.MULTILINE)[1] == "up"
    others = re.findall(r"^    (\S+)", out.partition("Other commands:")[2], re.MULTILINE)
    assert others == ["completion", "version"]


def test_exactly_the_command_groups_have_a_group_description():
    assert set(GROUPS) == {name.split()[0] for name in COMMANDS} - set(COMMANDS)


def test_the_help_of_every_common_command_has_an_example(capsys):
    for name in COMMON:
        assert "Examples:\n\n  nomadpy " in run(capsys, name, "-help")[1], name


def test_every_example_parses_with_the_flags_and_argument_count_of_its_command():
    for name in COMMANDS:
        command = load(name)
        for example in command.examples:
            program, *line = shlex.split(example)
            entry, rest = find(line)
            assert (program, entry) == ("nomadpy", name), example
            _, operands = parse(command.all_flags, rest, flags_end_after=command.flags_end_after)
            min_operands, max_operands = command.operands
            assert len(operands) >= min_operands, example
            assert max_operands is None or len(operands) <= max_operands, example
