"""Job files in HCL on the command line."""

import json
import pathlib
from typing import Any

import pytest

from nomadpy.local.hcl_job import is_hcl
from tests.support.cli.faking import fake_agent, recorded, run

TEXT = """
# A comment comes first.
variable "count" {
  type = number
}
variable "message" {
  default = "hello"
}
job "web" {
  group "g" {
    count = var.count
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/echo"
        args    = [var.message, file("note.txt"), "${NOMAD_TASK_DIR}"]
      }
    }
  }
}
"""


@pytest.fixture
def path(tmp_path: pathlib.Path) -> str:
    (tmp_path / "note.txt").write_text("noted")
    (tmp_path / "web.nomad").write_text(TEXT)
    return str(tmp_path / "web.nomad")


def parsed(capsys: pytest.CaptureFixture[str], *line: str) -> dict[str, Any]:
    status, out, err = run(capsys, "job", "run", "-output", *line)
    assert (status, err) == (0, "")
    group: dict[str, Any] = json.loads(out)["Job"]["TaskGroups"][0]
    return group


def test_variables_come_from_flags_files_and_the_environment(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    path: str,
    tmp_path: pathlib.Path,
) -> None:
    var_file = tmp_path / "more.hcl"
    var_file.write_text('message = "from a file"\n')
    monkeypatch.setenv("NOMAD_VAR_count", "2")
    group = parsed(capsys, f"-var-file={var_file}", path)
    assert group["Count"] == 2
    assert group["Tasks"][0]["Config"]["args"] == ["from a file", "noted", "${NOMAD_TASK_DIR}"]
    assert parsed(capsys, "-var", "count=3", path)["Count"] == 3


def test_the_source_is_stored_with_the_job(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    with fake_agent({"PUT /v1/jobs": recorded("jobs", "register")}, monkeypatch) as agent:
        assert run(capsys, "job", "run", "-detach", "-var=count=1", path)[0] == 0
        body = agent.requests_to("PUT /v1/jobs")[0][1]
    assert body["Submission"] == {
        "Source": TEXT,
        "Format": "hcl2",
        "VariableFlags": {"count": "1"},
        "Variables": "",
    }


def test_errors_include_line_numbers(capsys: pytest.CaptureFixture[str], path: str) -> None:
    status, _, err = run(capsys, "job", "validate", "-var=cuont=1", path)
    assert status == 1
    assert 'A value was given for "cuont"' in err
    status, _, err = run(capsys, "job", "validate", path)
    assert 'Unset variable "count"' in err


def test_only_hcl_has_variables(capsys: pytest.CaptureFixture[str], tmp_path: pathlib.Path) -> None:
    yaml_file = tmp_path / "web.yaml"
    yaml_file.write_text("ID: web\n")
    status, _, err = run(capsys, "job", "validate", "-var=a=1", str(yaml_file))
    assert status == 1
    assert "variables are supported only in HCL job files" in err


def test_the_format_is_detected_after_any_amount_of_comments_and_indentation():
    header = " " * 200 + "\n" + "# ---- # a comment // with markers\n\n" * 200
    assert is_hcl("-", header + 'job "web" {}')
    assert not is_hcl("-", header + "ID: web")
    assert not is_hcl("-", '# Converted from job "web" {}\nID: web')
