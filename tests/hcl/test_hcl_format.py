"""HCL formatting, compared with the real `nomad fmt`."""

import json
from pathlib import Path

import pytest

from nomadpy.hcl.diagnostics import DiagnosticError
from nomadpy.hcl.expression_parser import parse_expression
from nomadpy.hcl.format import format_text

DIRECTORY = Path(__file__).parents[1] / "jobspec/hcl"


@pytest.mark.parametrize("line", (DIRECTORY / "fmt.jsonl").read_text().splitlines())
def test_a_file_has_the_recorded_layout(line: str) -> None:
    case = json.loads(line)
    if "error" in case:
        with pytest.raises(DiagnosticError):
            format_text(case["hcl"])
    else:
        assert format_text(case["hcl"]) == case["formatted"]


def test_formatting_is_idempotent_and_preserves_meaning() -> None:
    for line in (DIRECTORY / "expressions.jsonl").read_text().splitlines():
        text = json.loads(line)["expression"].replace("\\n", "\n").strip()
        try:
            formatted = format_text(f"x = {text}\n")
        except DiagnosticError:
            continue
        assert format_text(formatted) == formatted
        parse_expression(formatted.removeprefix("x = "))
    for line in (DIRECTORY / "jobs.jsonl").read_text().splitlines():
        text = json.loads(line)["hcl"]
        try:
            formatted = format_text(text)
        except DiagnosticError:
            continue
        assert "".join(formatted.split()) == "".join(text.split())
        assert format_text(formatted) == formatted
