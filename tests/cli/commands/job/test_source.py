"""`job init`, `fmt` and `job inspect -hcl`."""

import json
import pathlib
import shlex
from typing import Any

import pytest

from nomadpy.cli.core.flags import Options
from nomadpy.cli.files.variable_flags import as_given
from nomadpy.hcl.format import format_text
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.jobspec.validation.job import validate, warnings
from nomadpy.local.hcl_job import Variables, parse
from nomadpy.models.jobs.job import Job
from tests.support.cli.faking import fake_agent, recorded, run

UNFORMATTED = 'job "x"{\ntype="batch"\n  priority   = 50\n}\n'
FORMATTED = 'job "x" {\n  type     = "batch"\n  priority = 50\n}\n'


@pytest.mark.parametrize("flags", [[], ["-short"]])
def test_the_example_is_formatted_and_valid(
    capsys: pytest.CaptureFixture[str], tmp_path: pathlib.Path, flags: list[str]
) -> None:
    path = tmp_path / "example.nomad.hcl"
    assert run(capsys, "job", "init", *flags, str(path))[0] == 0
    text = path.read_text()
    assert format_text(text) == text
    status, out, _ = run(capsys, "job", "run", "-output", str(path))
    assert status == 0
    job = canonicalize(decode(json.loads(out)["Job"], Job))
    assert (validate(job), warnings(job)) == ([], [])
    status, _, err = run(capsys, "job", "init", str(path))
    assert (status, path.read_text()) == (1, text)
    assert "already exists" in err


def test_files_are_formatted_in_place(
    capsys: pytest.CaptureFixture[str], tmp_path: pathlib.Path
) -> None:
    inner = tmp_path / "inner"
    inner.mkdir()
    paths = [tmp_path / "a.hcl", tmp_path / "notes.txt", inner / "b.nomad"]
    for path in paths:
        path.write_text(UNFORMATTED)
    status, out, _ = run(capsys, "fmt", "-check", str(tmp_path))
    assert (status, out, paths[0].read_text()) == (1, f"{paths[0]}\n", UNFORMATTED)
    assert run(capsys, "fmt", str(tmp_path))[:2] == (0, f"{paths[0]}\n")
    assert [path.read_text() for path in paths] == [FORMATTED, UNFORMATTED, UNFORMATTED]
    assert run(capsys, "fmt", "-recursive", str(tmp_path))[:2] == (0, f"{paths[2]}\n")
    assert run(capsys, "fmt", "-check", "-recursive", str(tmp_path))[:2] == (0, "")
    assert run(capsys, "fmt", "-write=false", str(paths[1]))[1] == FORMATTED


def test_an_invalid_file_is_left_unchanged(
    capsys: pytest.CaptureFixture[str], tmp_path: pathlib.Path
) -> None:
    path = tmp_path / "a.hcl"
    path.write_text('job "x" {\n')
    status, _, err = run(capsys, "fmt", str(path))
    assert (status, path.read_text()) == (1, 'job "x" {\n')
    assert f"{path}:1,9: Unclosed configuration block" in err


def test_the_source_of_a_job_is_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    routes: dict[str, Any] = {
        "GET /v1/jobs": recorded("jobs", "list"),
        "GET /v1/job/web": recorded("jobs", "read"),
        "GET /v1/job/web/submission": {"Source": FORMATTED, "Format": "hcl2"},
    }
    with fake_agent(routes, monkeypatch):
        assert run(capsys, "job", "inspect", "-hcl", "web")[:2] == (0, FORMATTED)


def test_the_variables_of_a_job_are_shown_so_that_it_can_be_run_again(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    path = tmp_path / "a.hcl"
    path.write_text(
        'variable "who" {}\nvariable "count" {}\nvariables {\n  where = "x"\n}\n'
        'job "j" {\n  meta = { a = "${var.who} ${var.where}" }\n'
        '  group "g" {\n    count = var.count\n    task "t" { driver = "raw_exec" }\n  }\n}\n'
    )
    values = tmp_path / "values.hcl"
    values.write_text("count = 3\n")
    monkeypatch.setenv("NOMAD_VAR_where", "here")
    monkeypatch.setenv("NOMAD_VAR_other", "unused")
    submitted = Variables({"who": "it's me"}, (str(values),))
    job, submission = parse(path.read_text(), str(path), submitted)
    assert submission["VariableFlags"] == {"who": "it's me", "where": "here"}

    routes: dict[str, Any] = {
        "GET /v1/jobs": recorded("jobs", "list"),
        "GET /v1/job/web": recorded("jobs", "read"),
        "GET /v1/job/web/submission": submission,
    }
    with fake_agent(routes, monkeypatch):
        status, plain, note = run(capsys, "job", "inspect", "-hcl", "web")
        assert (status, plain) == (0, path.read_text())
        assert "-with-vars" in note
        _, with_vars, _ = run(capsys, "job", "inspect", "-hcl", "-with-vars", "web")
        assert "can only be used with -hcl" in run(capsys, "job", "inspect", "-with-vars", "web")[2]
    flags = [line for line in with_vars.splitlines() if line.startswith("#   -var")]
    words = shlex.split(" ".join(line.removeprefix("#   ") for line in flags))
    reparsed = dict(word.split("=", 1) for word in words if word != "-var")
    monkeypatch.delenv("NOMAD_VAR_where")
    assert parse(with_vars, "b.hcl", Variables(reparsed, (str(values),)))[0] == job
    assert "#   count = 3\n" in with_vars


def test_a_suggested_command_keeps_hcl2_strict_off() -> None:
    options = Options({"var": ["a=1"], "hcl2-strict": False})
    assert as_given(options) == ["-var=a=1", "-hcl2-strict=false"]
