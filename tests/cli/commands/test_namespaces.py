"""`namespace ...` and `node pool ...`: specification files, requests and output."""

import json
import pathlib
from typing import Any

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.node import pool as node_pool
from nomadpy.local.specs import schemas
from nomadpy.local.specs.spec_file import read_spec
from tests.support.cli.faking import fake_agent, recorded, run

TEAM = recorded("namespaces", "read")
SPEC = """
name        = "prod-eng"
description = "Production"
quota       = "eng"
meta {
  owner = "eng"
  level = 3
}
capabilities {
  enabled_task_drivers  = ["docker"]
  disabled_network_modes = ["host"]
}
node_pool_config {
  default = "prod"
  allowed = ["prod*"]
}
"""
POOL: dict[str, Any] = {
    "Name": "gpu",
    "Description": "",
    "Meta": {"a": "b"},
    "NodeIdentityTTL": 86_400_000_000_000,
    "SchedulerConfiguration": {
        "SchedulerAlgorithm": "spread",
        "MemoryOversubscriptionEnabled": None,
    },
}


def write_file(directory: pathlib.Path, text: str) -> str:
    path = directory / "spec.hcl"
    path.write_text(text)
    return str(path)


def test_a_namespace_specification_is_sent_in_api_form(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent({"PUT /v1/namespace": (200, "")}, monkeypatch) as agent:
        status, out, _ = run(capsys, "namespace", "apply", write_file(tmp_path, SPEC))
        assert (status, out) == (0, 'Successfully applied namespace "prod-eng"!\n')
        ((_, body),) = agent.requests_to("PUT /v1/namespace")
    assert body == {
        "Name": "prod-eng",
        "Description": "Production",
        "Quota": "eng",
        "Meta": {"owner": "eng", "level": "3"},
        "Capabilities": {"EnabledTaskDrivers": ["docker"], "DisabledNetworkModes": ["host"]},
        "NodePoolConfiguration": {"Default": "prod", "Allowed": ["prod*"]},
    }


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('nam = "x"', 'unknown key "nam": Did you mean "name"?\n  1 | nam = "x"\n    | ^^^'),
        ("name = 3", "name must be a quoted string"),
        ('name = "a"\nname = "b"', "spec.hcl:2,1: name is set more than once"),
        ('capabilities { enabled_task_drivers = "docker" }', "must be a list of strings"),
        ("capabilities = {}", "capabilities must be a block"),
        ('capabilities "x" {}', "a capabilities block must have the form capabilities { ... }"),
        ("name = upper(x)", "spec.hcl:1"),
    ],
)
def test_specification_errors_include_their_position(
    tmp_path: pathlib.Path, text: str, message: str
) -> None:
    with pytest.raises(CliError, match=r"spec\.hcl") as caught:
        read_spec(write_file(tmp_path, text), schemas.NAMESPACE)
    assert message in str(caught.value)


def test_flags_update_only_their_own_fields(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    routes = {"GET /v1/namespace/team-a": TEAM, "PUT /v1/namespace": (200, "")}
    with fake_agent(routes, monkeypatch) as agent:
        assert run(capsys, "namespace", "apply", "-quota", "small", "team-a")[0] == 0
        assert run(capsys, "namespace", "apply", "-description", "new", "team-b")[0] == 0
        (_, changed), (_, new) = agent.requests_to("PUT /v1/namespace")
    assert changed == {**TEAM, "Quota": "small"}
    assert new == {"Name": "team-b", "Description": "new"}


def test_a_namespace_is_shown_with_its_rules(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent({"GET /v1/namespaces": [TEAM]}, monkeypatch):
        status, out, _ = run(capsys, "namespace", "status", "team")
        assert status == 0
        assert "Task Drivers Forbidden = raw_exec" in out
        assert "owner = alice" in out
        assert json.loads(run(capsys, "namespace", "inspect", "team-a")[1]) == TEAM
        assert run(capsys, "namespace", "inspect", "-t", "{{.Name}}", "team-a")[1] == "team-a\n"


def test_an_unknown_namespace_is_an_error_that_explains_what_to_do(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent({"GET /v1/namespaces": []}, monkeypatch):
        status, _, err = run(capsys, "namespace", "status", "none")
        assert (status, "nomadpy namespace list" in err) == (1, True)


def test_an_empty_list_reports_an_unknown_namespace(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    names = ("default", "shop")
    routes = {
        "GET /v1/namespaces": [{"Name": name} for name in names],
        **{f"GET /v1/namespace/{name}": {"Name": name} for name in names},
        **{f"GET /v1/{kind}": [] for kind in ("jobs", "vars", "deployments", "evaluations")},
    }
    with fake_agent(routes, monkeypatch):
        lists = (
            ("job", "status"),
            ("var", "list", "-out=table"),
            ("deployment", "list"),
            ("eval", "list"),
        )
        for line in (*lists, ("job", "stop", "web")):
            status, out, err = run(capsys, *line, "-namespace=shpo")
            assert (status, out) == (1, "")
            assert err == 'Namespace "shpo" not found. Did you mean "shop"?\n'
        for known in ("shop", "default", "*"):
            line = ("job", "status", f"-namespace={known}")
            assert run(capsys, *line) == (0, "No running jobs\n", "")
        assert run(capsys, "job", "status", "-json", "-namespace=shpo")[:2] == (0, "[]\n")


def test_the_example_of_a_node_pool_can_be_applied(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    with fake_agent({"PUT /v1/node/pools": (200, "")}, monkeypatch) as agent:
        for flags, file in (((), "pool.nomad.hcl"), (("-out", "json"), "pool.nomad.json")):
            assert run(capsys, "node", "pool", "init", *flags)[0] == 0
            assert run(capsys, "node", "pool", "apply", file)[0] == 0
        assert [body for _, body in agent.requests_to("PUT /v1/node/pools")] == [
            node_pool.EXAMPLE_JSON
        ] * 2
        assert run(capsys, "node", "pool", "init")[0] == 1


def test_a_node_pool_is_shown_with_its_scheduler_settings(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    routes = {
        "GET /v1/node/pools": [POOL],
        "GET /v1/node/pool/gpu/nodes": [],
        "GET /v1/node/pool/gpu/jobs": recorded("jobs", "list"),
    }
    with fake_agent(routes, monkeypatch):
        out = run(capsys, "node", "pool", "info", "gpu")[1]
        assert "Scheduler Algorithm     = spread" in out
        assert "Node Identity TTL = 24h0m0s" in out
        assert run(capsys, "node", "pool", "nodes", "g")[1] == "No nodes\n"
        assert run(capsys, "node", "pool", "jobs", "gpu")[0] == 0


def test_port_and_host_name_rules_are_sent_and_shown(tmp_path, monkeypatch, capsys):
    spec = 'name = "a"\nport_config {\n allowed = [443, "8000-8999"]\n}\nhost_name_config {\n allowed = []\n}\n'
    rules = {
        "PortConfiguration": {"Allowed": ["443", "8000-8999"]},
        "HostNameConfiguration": {"Allowed": []},
    }
    unset = dict.fromkeys(("Meta", "Capabilities", "NodePoolConfiguration"))
    stored = {"Name": "a", "Description": "", "Quota": "", **unset, **rules}
    routes = {"PUT /v1/namespace": (200, ""), "GET /v1/namespaces": [stored]}
    with fake_agent(routes, monkeypatch) as agent:
        assert run(capsys, "namespace", "apply", write_file(tmp_path, spec))[0] == 0
        ((_, body),) = agent.requests_to("PUT /v1/namespace")
        _, out, _ = run(capsys, "namespace", "status", "a")
    assert body == {"Name": "a", **rules}
    assert "Ports Allowed = 443, 8000-8999 Host Names Allowed = <none>" in " ".join(out.split())
