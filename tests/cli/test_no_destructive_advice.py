"""No message tells the operator to delete a directory or database that holds state or user data."""

import ast
import re
from pathlib import Path

import pytest

import nomadpy

ADVICE = re.compile(
    r"\brm -\w*r|\b(?<!an )(delete|remove|empty|wipe|erase|clear) (its |the |this |that |their |your )?"
    r"([\w/]+ )?(data[ _]dir|raft director|state[ _]dir|alloc[ _]dir|director(y|ies) it|\S*client\.db)"
    r"|\b(?<!cannot )(delete|remove|empty|wipe|erase|clear) [^:;]{0,60}\{[^}]*(data_dir|state_dir|alloc_dir|raft)",
    re.IGNORECASE,
)


ADVICE_WORDS = re.compile(
    r"rm -|(delete|remove|empty|wipe|erase|clear) .{0,120}(.dir|raft|client\.db)", re.DOTALL
)
"""Skips the parsing of files that cannot match."""


def messages(tree):
    """Yield the string literals of a module, except docstrings."""
    docstrings = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            yield ast.unparse(node)
        elif isinstance(node, ast.Constant) and id(node) not in docstrings:
            yield str(node.value)


@pytest.mark.parametrize(
    "source",
    [
        'f"stop its agent, then remove {machine.config_file} and {machine.data_dir}."',
        '"delete client/client.db in its data_dir"',
        '"empty its raft directory and let it join again"',
        '"run rm -rf /var/lib/nomadpy"',
    ],
)
def test_the_check_recognizes_destructive_advice(source):
    assert any(map(ADVICE.search, messages(ast.parse(f"print({source})"))))


@pytest.mark.slow
def test_no_message_suggests_deleting_data():
    package = Path(nomadpy.__file__).parent
    violations = [
        f"{file}: {text}"
        for file in {*package.rglob("*.py"), *(package / "agent").rglob("*.py")}
        if ADVICE_WORDS.search((source := file.read_text()).lower())
        for text in messages(ast.parse(source))
        if ADVICE.search(text)
    ]
    assert violations == []
