"""Every `nomadpy ...` command that a message suggests is one that the CLI accepts."""

import ast
import re
from pathlib import Path

import pytest

import nomadpy
from nomadpy.api_client.errors import UsageError
from nomadpy.cli.core.flags import parse
from nomadpy.cli.registry import COMMANDS, find

COMPUTED = "\0"
"""Stands for an expression, which can produce any number of words."""
QUOTED = re.compile(r"`nomadpy ([^`]+)`")
TO_PASTE = re.compile(r"(?::\s+|\n  +)nomadpy ((?:(?!  |[.,;] | [(|]).)+)")
MAY_SUGGEST = re.compile(r'(`|: |  |")nomadpy |format_command\(')
DESTROYS_DATA = re.compile(
    r"var put|var purge|system gc|volume (claim )?delete|.* -(force|purge|no-merge)\b(?!-)"
)
REVIEWED = {
    ("agent/drivers/isolation/dynamic_users.py", "system gc"),
    ("backups/ownership.py", "backup enable"),
    ("cli/commands/variable_items.py", "var purge"),
    ("cli/commands/acl/policy.py", "acl role update"),
    ("provisioning/local/init_steps.py", "volume recover"),
    ("stacks/building/image_sources.py", "job stop"),
    ("cli/commands/up.py", "volume delete"),
    ("stacks/operations/removal.py", "job stop"),
    ("stacks/seeding.py", "volume delete"),
    ("daemon/main.py", "node cleanup"),
    ("provisioning/host/data_move.py", "node cleanup"),
    ("doctor/disks.py", "system gc"),
    ("scheduler/explain/obstacles.py", "volume claim delete"),
    ("server/cluster/cluster_settings/store.py", "cluster set"),
    ("server/storage/csi/decide.py", "volume detach"),
    ("server/storage/csi/views.py", "volume delete"),
    ("server/storage/csi/volumes.py", "volume delete"),
    ("server/applications/releases/record.py", "var purge"),
    ("server/cluster/trust/revocation_rules.py", "node revoke"),
    ("stacks/record.py", "var purge"),
}
"""Suggestions that can lose data. The message must say what is lost, or when that is safe."""


def text_of(node):
    if isinstance(node, ast.JoinedStr):
        return "".join(map(text_of, node.values))
    if isinstance(node, ast.List):
        return " ".join(map(text_of, node.elts))
    return str(node.value) if isinstance(node, ast.Constant) else COMPUTED


def suggestions(node):
    """Yield each command line, and whether it is meant to be complete."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return
    if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "format_command":
        yield " ".join(map(text_of, node.args[1:])), True
    if isinstance(node, ast.Constant | ast.JoinedStr):
        yield from ((line, False) for line in QUOTED.findall(text_of(node)))
        yield from ((line, True) for line in TO_PASTE.findall(text_of(node)))
    for child in ast.iter_child_nodes(node):
        if not (isinstance(node, ast.JoinedStr) and isinstance(child, ast.Constant)):
            yield from suggestions(child)


def problem(line, is_complete):
    words = re.sub(rf"(?<=[a-z]){COMPUTED}", f" {COMPUTED}", line).split()
    name, arguments = find(words)
    if words[0] in ("-autocomplete-install", "[-version]"):
        return ""
    if not name or words[:2] == ["alerts", COMPUTED]:
        group = line.partition(COMPUTED)[0].removesuffix("-help").split()
        is_group = any(known.split()[: len(group)] == group for known in COMMANDS)
        return "" if is_group else "unknown command"
    if "-help" in arguments:
        return ""
    command = COMMANDS[name].load()
    arguments = [word.replace(f"-{COMPUTED}", "1").replace(COMPUTED, "1") for word in arguments]
    try:
        _, operands = parse(command.all_flags, arguments, flags_end_after=command.flags_end_after)
    except UsageError as error:
        return "" if "needs an argument" in str(error) and not is_complete else str(error)
    minimum, maximum = command.operands
    if is_complete and COMPUTED not in line and len(operands) < minimum:
        return "too few arguments"
    if maximum is not None and len(operands) - line.count(COMPUTED) > maximum:
        return "too many arguments"
    return ""


@pytest.fixture(scope="module")
def suggested():
    package = Path(nomadpy.__file__).parent
    return [
        (str(file.relative_to(package)), *suggestion)
        for file in sorted({*package.rglob("*.py"), *(package / "agent").rglob("*.py")})
        if MAY_SUGGEST.search(source := file.read_text())
        for suggestion in suggestions(ast.parse(source))
    ]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ('"see `nomadpy node list`"', "unknown command"),
        ('f"To retry, run: nomadpy job run -retry {path}"', "not defined: -retry"),
        ('"To create it, run: nomadpy acl policy apply"', "too few"),
        ('"run `nomadpy system gc now`"', "too many"),
        ('format_command(settings, "job stop", ["-delete", name])', "not defined: -delete"),
    ],
)
def test_the_check_recognizes_a_broken_suggestion(source, expected):
    (suggestion,) = suggestions(ast.parse(f"print({source})"))
    assert expected in problem(*suggestion)


@pytest.mark.slow
def test_every_suggested_command_parses(suggested):
    assert len(suggested) > 300
    errors = [
        f"{file}: {line!r}: {error}"
        for file, line, is_complete in suggested
        if (error := problem(line, is_complete))
    ]
    assert not errors, "\n".join(errors)


def test_every_destructive_suggestion_has_been_reviewed(suggested):
    destructive = {
        (file, find(line.replace(COMPUTED, " ").split())[0])
        for file, line, _ in suggested
        if DESTROYS_DATA.match(line)
    }
    assert destructive == REVIEWED
