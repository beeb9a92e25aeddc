"""Requests and output of `operator gossip keyring`, `setup vault -check`, `alloc pause` and `monitor export`."""

import base64
import json

import pytest

from tests.support.cli.faking import fake_agent, recorded, run

KEY = "HS5lJ+XuTlYKWaeGYyG+/A=="


def test_a_gossip_key_has_32_bytes_and_is_new_each_time(capsys: pytest.CaptureFixture[str]) -> None:
    keys = [run(capsys, "operator", "gossip", "keyring", "generate")[1] for _ in range(2)]
    assert len(set(keys)) == 2
    assert len(base64.b64decode(keys[0], validate=False)) == 32


def test_gossip_keys_are_listed_and_changed_or_the_refusal_is_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    rejection = "1/1 nodes reported failure: there is no gossip"
    responses = {
        "GET /v1/agent/keyring/list": {"Keys": {KEY: 3}, "NumNodes": 3, "Messages": {}},
        "PUT /v1/agent/keyring/use": {"Keys": {}, "NumNodes": 3, "Messages": {}},
        "PUT /v1/agent/keyring/install": (500, rejection),
    }
    with fake_agent(responses, monkeypatch) as agent:
        assert f"{KEY}  3/3" in run(capsys, "operator", "gossip", "keyring", "list")[1]
        assert "in use" in run(capsys, "operator", "gossip", "keyring", "use", KEY)[1]
        assert agent.requests[-1][2] == {"Key": KEY}
        status, _, error = run(capsys, "operator", "gossip", "keyring", "install", KEY)
        assert (status, rejection in error) == (1, True)


def test_setup_vault_checks_jobs_without_a_vault_and_needs_one_for_the_rest(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    row = {"ID": "web", "Namespace": "default", "Type": "service", "Status": "running"}
    report = {"JobsWithoutVaultIdentity": [row], "OutdatedNodes": [], "VaultTokens": []}
    responses = {"GET /v1/operator/upgrade-check/vault-workload-identity": report}
    with fake_agent(responses, monkeypatch) as agent:
        assert "web" in run(capsys, "setup", "vault", "-check")[1]
        monkeypatch.delenv("VAULT_ADDR", raising=False)
        status, _, error = run(capsys, "setup", "vault")
        assert (status, "VAULT_ADDR" in error, len(agent.requests)) == (1, True, 1)


def test_alloc_pause_sends_the_state_and_shows_the_refusal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    alloc = recorded("allocations", "read")
    path = f"/v1/client/allocation/{alloc['ID']}/pause"
    responses = {
        "GET /v1/allocations": [alloc],
        f"GET /v1/allocation/{alloc['ID']}": alloc,
        f"PUT {path}": (500, "Enterprise only"),
        f"GET {path}": {"ScheduleState": "run"},
    }
    with fake_agent(responses, monkeypatch) as agent:
        status, _, error = run(capsys, "alloc", "pause", "-state", "run", alloc["ID"], "task")
        assert (status, "Enterprise only" in error) == (1, True)
        assert agent.requests[-1][2] == {"Task": "task", "ScheduleState": "run"}
        assert run(capsys, "alloc", "pause", "-status", alloc["ID"])[1] == "run\n"


def test_monitor_export_prints_the_file_of_the_named_server_or_why_there_is_none(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    parts = [{"Data": base64.b64encode(part).decode()} for part in (b"one\n", b"two\n")]
    body = "".join(json.dumps(part) for part in parts)
    path = "GET /v1/agent/monitor/export"
    with fake_agent({path: (200, body)}, monkeypatch) as agent:
        out = run(capsys, "monitor", "export", "-on-disk=true", "-server-id", "leader")[1]
        assert out == "one\ntwo\n"
        assert agent.requests[-1][1] == {"on_disk": "true", "server_id": "leader"}
        agent.routes[path] = (400, "this agent has no log file")
        status, _, error = run(capsys, "monitor", "export", "-on-disk")
        assert (status, "has no log file" in error) == (1, True)
