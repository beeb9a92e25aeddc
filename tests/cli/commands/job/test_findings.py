"""`job validate`, `plan` and `run` name what will not work, with file and line; `validate` also without an agent."""

import json
import re

import pytest

from tests.support.cli.faking import fake_agent, run

JOB = """\
job "quiet" {
  group "g" {
    volume "v" {
      type            = "csi"
      source          = "v"
      access_mode     = "single-node-writer"
      attachment_mode = "file-system"
    }
    service {
      name = "quiet"
      tags = ["traefik.consulcatalog.connect=true"]
    }
    task "first" {
      driver = "exec2"
      env {
        # Formerly db.query.consul
        DB = "postgres://app:hunter2@db.query.consul/app"
      }
    }
    task "second" {
      driver = "docker"
      config {
        image  = "web"
        comand = "${NOMAD_TASK_DIR}/run"
      }
      template {
        data        = <<-EOT
          plain
          {{ connect "color" }}
          {{ env "attr.consul.datacenter" | tolower }}
        EOT
        destination = "local/color"
      }
    }
  }
}
"""
YAML = """\
ID: quiet
TaskGroups:
  - Name: g
    Tasks:
      - Name: t
        Driver: pot
        Templates:
          - DestPath: local/out
            EmbeddedTmpl: |
              plain
              {{ secret "kv/db" }}
"""


@pytest.fixture(autouse=True)
def _no_agent(tmp_path, monkeypatch):
    monkeypatch.setenv("NOMAD_ADDR", f"unix://{tmp_path}/none.sock")
    monkeypatch.chdir(tmp_path)


def validate(capsys, tmp_path, text, name="job.hcl", command="validate"):
    (tmp_path / name).write_text(text, newline="")
    return run(capsys, "job", command, name)


def by_line(err):
    findings = {}
    for line, message in re.findall(r"\* job\.\w+:(\d+): (.*)", err):
        findings[int(line)] = findings.get(int(line), "") + message
    return findings


@pytest.mark.parametrize("text", [JOB, "\ufeff" + JOB.replace("\n", "\r\n")], ids=["lf", "crlf"])
def test_without_an_agent_each_finding_has_its_line_and_a_fix(capsys, tmp_path, text):
    status, out, err = validate(capsys, tmp_path, text)
    assert (status, out) == (0, "Job validation successful\n")
    assert "Cluster checks were skipped" in err
    findings = by_line(err)
    assert sorted(findings) == [11, 14, 17, 24, 29, 30]
    assert "Connect certificates" in findings[11]
    assert 'driver = "exec"' in findings[14]
    assert "use NAME.service.consul" in findings[17]
    assert 'did you mean "command"?' in findings[24]
    assert "Connect-native" in findings[29]
    assert "did you mean 'toLower'?" in findings[30]
    assert "hunter2" not in err


def test_yaml_and_json_files_get_lines_too(capsys, tmp_path):
    findings = by_line(validate(capsys, tmp_path, YAML, "job.yaml")[2])
    assert sorted(findings) == [6, 11]
    assert "no vault block" in findings[11]
    job = {
        "Job": {"ID": "j", "TaskGroups": [{"Name": "g", "Tasks": [{"Name": "t", "Driver": "lxc"}]}]}
    }
    assert list(by_line(validate(capsys, tmp_path, json.dumps(job, indent=1), "job.json")[2])) == [
        10
    ]


def test_without_an_agent_an_invalid_job_fails_and_still_gets_its_warnings(capsys, tmp_path):
    text = JOB.replace('name = "quiet"', "connect { native = true }")
    status, out, err = validate(capsys, tmp_path, text)
    assert (status, out) == (1, "")
    assert "connect uses native" in err
    assert "Connect certificates" in by_line(err)[11]


def test_an_unknown_option_in_a_literal_config_is_an_error_with_its_line(capsys, tmp_path):
    status, _, err = validate(capsys, tmp_path, JOB.replace("${NOMAD_TASK_DIR}", ""))
    assert status == 1
    assert err.count("comand") == 1
    assert "comand" in by_line(err)[24]


@pytest.mark.parametrize(("command", "route"), [("run", "jobs"), ("plan", "job/quiet/plan")])
def test_the_warnings_of_the_servers_get_lines(capsys, tmp_path, monkeypatch, command, route):
    warning = 'group "g": task "second": no node has the attribute "attr.consul.datacenter"'
    reply = {"Warnings": f"1 warning:\n\n* {warning}", "JobModifyIndex": 0}
    with fake_agent({f"PUT /v1/{route}": reply}, monkeypatch):
        status, _, err = validate(capsys, tmp_path, JOB, command=command)
    assert (status, by_line(err)) == (0, {30: warning})
