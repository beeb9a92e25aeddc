"""`quota ...`: specification files, requests and output."""

import json
import pathlib
import re

import pytest

from nomadpy.acl.missing_permission import HEADER
from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.monitoring.placement import failure_lines
from nomadpy.cli.commands.quota import EXAMPLE_JSON
from tests.support.cli.faking import fake_agent, recorded, run

LIMIT = EXAMPLE_JSON["Limits"][0]
QUOTA = {**EXAMPLE_JSON, "Limits": [{**LIMIT, "Hash": "abc="}]}
USED = {
    "CPU": 500,
    "MemoryMB": 256,
    "Allocations": 2,
    "Devices": [{"Name": "nvidia/gpu", "Count": 1}],
    "Storage": {"VariablesMB": 3, "HostVolumesMB": 0},
}
ROUTES = {
    "GET /v1/quotas": [QUOTA],
    "GET /v1/quota/default-quota": QUOTA,
    "GET /v1/quota/usage/default-quota": {
        "Name": "default-quota",
        "Used": {"abc=": {"RegionLimit": USED}},
    },
    "GET /v1/namespaces": [
        {"Name": "a", "Quota": "default-quota", "Description": ""},
        {"Name": "b", "Quota": "", "Description": ""},
    ],
    "PUT /v1/quota": (200, ""),
}


def test_the_example_can_be_applied_in_both_forms(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    with fake_agent(ROUTES, monkeypatch) as agent:
        for flags, file in (((), "spec.hcl"), (("-json",), "spec.json")):
            assert run(capsys, "quota", "init", *flags)[0] == 0
            status, out, _ = run(capsys, "quota", "apply", *flags, file)
            assert (status, "default-quota" in out) == (0, True)
        assert [sent for _, sent in agent.requests_to("PUT /v1/quota")] == [EXAMPLE_JSON] * 2


def test_a_quota_is_shown_with_its_usage(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent(ROUTES, monkeypatch) as agent:
        _, out, _ = run(capsys, "quota", "status", "default")
        ((query, _),) = agent.requests_to("GET /v1/namespaces")
        assert query["filter"] == 'Quota == "default-quota"'
        rows = (re.split("  +", line) for line in out.splitlines())
        lines = {name: values for name, *values in rows}
        assert "Namespaces  = a" in out
        assert lines["CPU (MHz)"] == ["500", "2500"]
        assert lines["Cores"] == ["0", "inf"]
        assert lines["Device nvidia/gpu"] == ["1", "1"]
        assert lines["Host Volumes (MiB)"] == ["0", "102400"]
        inspected = json.loads(run(capsys, "quota", "inspect", "default-quota")[1])
        assert inspected["Spec"] == QUOTA
        assert list(inspected["Usages"]) == ["global"]


def test_sizes_have_units_and_errors_have_positions(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "quota.hcl"

    def apply(storage: str) -> tuple[int, str, str]:
        path.write_text(
            f'name = "q"\nlimit {{\n region = "global"\n region_limit {{ storage {{ {storage} }} }}\n}}'
        )
        return run(capsys, "quota", "apply", str(path))

    with fake_agent(ROUTES, monkeypatch) as agent:
        assert apply('variables = "1.5 GiB"')[0] == 0
        assert apply('variables = "-1"')[0] == 0
        sizes = [
            body["Limits"][0]["RegionLimit"]["Storage"]["VariablesMB"]
            for _, body in agent.requests_to("PUT /v1/quota")
        ]
        assert sizes == [1536, -1]
        status, _, err = apply('variables = "much"')
        assert status == 1
        assert "quota.hcl:4," in err
        assert 'variables must be a number of MiB, or a size such as "10 GiB"' in err


DENIED = (403, "Permission denied", {HEADER: 'lacks quota { policy = "read" }'})


def test_a_namespace_is_shown_without_quota_read_permission(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("NOMAD_TOKEN", "t")
    space = {**recorded("namespaces", "read"), "Quota": "default-quota"}
    routes = {"GET /v1/namespaces": [space], "GET /v1/quota/default-quota": DENIED}
    with fake_agent(routes, monkeypatch):
        status, out, err = run(capsys, "namespace", "status", space["Name"])
        assert (status, err) == (0, "")
        assert 'Quota Limits\nNot shown. Your token lacks quota { policy = "read" }.' in out


def test_only_permitted_quota_commands_are_suggested(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    limit = "default-quota: allocations exhausted (3 needed > 2 limit, 2 used)"
    metrics = {"NodesEvaluated": 1, "QuotaExhausted": [limit]}
    with fake_agent(ROUTES, monkeypatch) as agent:
        client = Client(Settings(address=agent.address))
        command = "nomadpy quota status default-quota"
        assert failure_lines(client, metrics)[1].endswith(f"To see quota usage, run: {command}")
        agent.routes["GET /v1/quota/default-quota"] = DENIED
        lines = failure_lines(client, metrics)
        assert limit in lines[0]
        assert 'your token needs quota { policy = "read" }' in lines[1]
        assert command not in lines[1]
