"""User-supplied names cannot control the terminal, break a line or crash a command."""

import io
import json
import logging
import sys
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.cli.core.output import pairs, say, say_json, table
from nomadpy.runtime import logs
from nomadpy.runtime.printable import one_line, printable
from tests.support.cli.faking import fake_agent, recorded, run

NAME = "job\x1b[31m\r\u202e\n2026-01-01T00:00:00.000Z [ERROR] forged\x9b"
ESCAPED = "job\\u001b[31m\\r\\u202e\\n2026-01-01T00:00:00.000Z [ERROR] forged\\u009b"


@given(st.text())
def test_escaping_removes_control_characters_and_preserves_json(text: str) -> None:
    escaped = printable(text)
    assert not set(escaped) & set("\x00\x07\x08\r\x1b\x7f\x9b\u200f\u202e\u2028\u2066")
    assert escaped.count("\n") == text.count("\n")
    assert "\n" not in one_line(text)
    assert json.loads(printable(json.dumps(text, ensure_ascii=False))) == text


def test_a_cell_is_always_one_line() -> None:
    assert table("Name", [[NAME]]).splitlines()[1] == ESCAPED
    assert pairs([("Name", NAME)]) == f"Name = {ESCAPED}"


def test_names_are_escaped_in_lists_and_errors(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    stub = recorded("jobs", "list")[0] | {"ID": NAME}
    routes: dict[str, Any] = {"GET /v1/jobs": [stub], "GET /v1/nodes": (500, NAME)}
    routes |= {f"GET /v1/{kind}": [] for kind in ("allocations", "deployments", "evaluations")}
    with fake_agent(routes, monkeypatch):
        assert ESCAPED in run(capsys, "job", "status")[1]
        assert json.loads(run(capsys, "job", "status", "-json")[1])[0]["ID"] == NAME
        status, _, err = run(capsys, "node", "status")
        assert (status, "\x1b" in err, "\\u001b[31m" in err) == (1, False, True)


def test_non_ascii_is_escaped_on_a_terminal_without_unicode(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    out = io.TextIOWrapper(io.BytesIO(), encoding="ascii")
    monkeypatch.setattr(sys, "stdout", out)
    say("café")
    say_json({"name": "計画 😀"})
    out.seek(0)
    first, rest = out.read().split("\n", 1)
    assert first == "caf\\u00e9"
    assert json.loads(rest) == {"name": "計画 😀"}


def test_logged_text_cannot_forge_a_line() -> None:
    try:
        raise ValueError(NAME)
    except ValueError:
        failure = sys.exc_info()
    record = logging.LogRecord("nomadpy.x", logging.INFO, "", 0, "said %s", (NAME,), failure)
    record.fields = {"job": NAME, "name": "café"}
    first, *rest = logs.TextFormatter().format(record).split("\n")
    assert first.endswith(f'said {ESCAPED}: job="{ESCAPED}" name=café')
    assert rest
    assert all(line.startswith("  ") and "\x1b" not in line for line in rest)
