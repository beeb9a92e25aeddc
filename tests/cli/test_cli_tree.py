"""Every Nomad command and flag is either implemented or listed in not_offered.py with a reason."""

import pathlib

import pytest

from nomadpy.cli.core.command import Command
from nomadpy.cli.core.unsupported import FLAGS, REASONS, flag_reason, reason
from nomadpy.cli.registry import ALIASES, COMMANDS
from tests.support.cli.faking import run

# Each row has the command, its kind (alias, Enterprise or neither), and its flags or alias target.
TREE = [
    line.split("\t")
    for line in (pathlib.Path(__file__).parent / "nomad_commands.tsv").read_text().splitlines()
]


def command_of(name: str) -> Command:
    entry = COMMANDS[ALIASES.get(name, name)]
    command = entry.load()
    assert isinstance(command, Command)
    return command


def test_every_nomad_command_and_flag_is_implemented_or_has_a_reason() -> None:
    missing = []
    for name, kind, rest in TREE:
        if kind == "alias":
            if ALIASES.get(name) != rest:
                missing.append(f"alias {name} of {rest}")
        elif ALIASES.get(name, name) not in COMMANDS:
            if not reason(name.split()):
                missing.append(name)
        else:
            supported = {flag.name for flag in command_of(name).all_flags}
            unsupported = [flag for flag in rest.split() if flag not in supported]
            missing += [f"{name} -{flag}" for flag in unsupported if not flag_reason(name, flag)]
    assert missing == []


def test_nothing_implemented_is_listed_as_unsupported() -> None:
    known = {name: rest.split() for name, _, rest in TREE}
    for name in REASONS:
        assert any(f"{other} ".startswith(f"{name} ") for other in known)
        assert name not in COMMANDS
    for name, flags in FLAGS.items():
        supported = {flag.name for flag in command_of(name).all_flags}
        for flag in flags:
            begin = flag.rstrip("*")
            assert any(other.startswith(begin) for other in known[name]), (name, flag)
            assert flag not in supported, (name, flag)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (["job", "run", "-vault-namespace=x", "f"], "It is available only in Nomad Enterprise."),
        (["agent", "-consul-token", "x"], "in the configuration file"),
        (["operator", "raft", "logs"], "list-peers"),
    ],
)
def test_unsupported_commands_and_flags_print_the_reason(
    line: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    status, _, err = run(capsys, *line)
    assert status != 0
    assert words in err
    assert "did you mean" not in err


def test_every_command_that_prints_data_supports_json() -> None:
    """Commands without -json perform writes, print task output or files, or have their own format flag."""
    reading = ("list", "info", "status", "inspect", "read", "health", "members", "events", "stats")
    missing = {
        name
        for name in COMMANDS
        if name.split()[-1].removesuffix("s") in {word.removesuffix("s") for word in reading}
        and not {"json", "out", "t"} & {flag.name for flag in command_of(name).all_flags}
    }
    assert missing == {"status"}  # It delegates to another command.


def test_an_unsupported_subcommand_is_named_in_full(capsys):
    status, _, err = run(capsys, "operator", "raft", "logs")
    assert status == 1
    assert "`nomadpy operator raft logs` is not supported" in err
