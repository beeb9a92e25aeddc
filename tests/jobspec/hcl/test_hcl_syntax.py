"""The job file parser accepts exactly what Go's HCL parser accepts."""

import json
import random
from pathlib import Path

import pygohcl
import pytest

from nomadpy.hcl.body_parser import parse_body
from nomadpy.hcl.diagnostics import DiagnosticError
from nomadpy.hcl.evaluate import Evaluator

LINES = (Path(__file__).parents[1] / "hcl/jobs.jsonl").read_text().splitlines()
TEXTS = [
    text for text in (json.loads(line)["hcl"] for line in LINES) if text.startswith(("job", "loc"))
]
PIECES = ["", *'{}"[(=,.*$\\#x1 \n', "${", "%{ if", "~}", "<<E\n"]


def _accepted(text: str) -> bool:
    try:
        parse_body(text)
    except DiagnosticError:
        return False
    return True


def _accepted_by_go(text: str) -> bool:
    try:
        pygohcl.loads(text)
    except pygohcl.HCLParseError:
        return False
    except ValueError, pygohcl.HCLInternalError:
        pass  # parsed, but not convertible to Python values
    return True


def _compare(seeds: range) -> None:
    for seed in seeds:
        rng = random.Random(seed)
        text = rng.choice(TEXTS)
        for _ in range(rng.randint(0, 2)):
            at = rng.randrange(len(text) + 1)
            text = text[:at] + rng.choice(PIECES) + text[at + rng.randint(0, 2) :]
        assert _accepted(text) == _accepted_by_go(text), (seed, text)


def test_corrupt_job_files_match_the_go_parser() -> None:
    _compare(range(500))


@pytest.mark.parametrize(
    "text",
    [
        'job "a\\tb" {}',
        'job "a${b}" {}',
        'a = { b = "c", d =\n5 }',
        "a = { b\n= 1 }",
        "a = { b = 1\n, c = 2 }",
        "a = { b = 1,\n\n c = 2 }",
        "a = { b = (1 +\n2) }",
    ],
)
def test_fuzz_regressions_match_the_go_parser(text: str) -> None:
    assert _accepted(text) == _accepted_by_go(text)


@pytest.mark.long
def test_many_corrupt_job_files_match_the_go_parser() -> None:
    _compare(range(500, 100_000))


_HEREDOC = [
    *"ab\t \n\n",
    "  ",
    "\n    ",
    "\n  ",
    '${"x"}',
    '${~ "y"}',
    '${"z" ~}',
    '${~ "w" ~}',
    "$${",
    "\\n",
]


def test_heredocs_have_the_indent_and_line_breaks_that_go_gives_them() -> None:
    for seed in range(1000):
        rng = random.Random(seed)
        inner = "".join(rng.choices(_HEREDOC, k=rng.randint(1, 9)))
        text = f"a = <<{rng.choice(('', '-'))}EOT\n{inner}\n  EOT\n"
        value = Evaluator(text, {}, {}).value(parse_body(text).attributes["a"].value)
        assert value == pygohcl.loads(text)["a"], (seed, text)
