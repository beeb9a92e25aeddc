"""Requests and validation of `operator raft`, `operator autopilot set-config` and `operator snapshot`."""

import json
from pathlib import Path

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from tests.support.cli.faking import fake_agent, run

PEER = "/v1/operator/raft/peer"
TRANSFER = "/v1/operator/raft/transfer-leadership"
AUTOPILOT = "/v1/operator/autopilot/configuration"
CONFIG = {
    "CleanupDeadServers": True,
    "LastContactThreshold": "200ms",
    "MaxTrailingLogs": 250,
    "MinQuorum": 0,
    "ServerStabilizationTime": "10s",
    "ModifyIndex": 7,
}


def snapshot_file(directory: Path) -> Path:
    store = StateStore(SCHEMA)
    store.advance(41)
    path = directory / "state.snap"
    with path.open("wb") as file:
        meta = archive.Meta(id="2-41-0", index=41, term=2, by="s1.global")
        archive.write(file, meta, persist.write(store.snapshot()))
    return path


def test_a_peer_is_removed_by_its_id_or_its_address(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent({f"DELETE {PEER}": None}, monkeypatch) as agent:
        assert run(capsys, "operator", "raft", "remove-peer", "-peer-id=abc")[0] == 0
        assert run(capsys, "operator", "raft", "remove-peer", "-peer-address=h:1")[0] == 0
        assert [q for q, _ in agent.requests_to(f"DELETE {PEER}")] == [
            {"id": "abc"},
            {"address": "h:1"},
        ]
        for words in ([], ["-peer-id=a", "-peer-address=h:1"]):
            status, _, err = run(capsys, "operator", "raft", "remove-peer", *words)
            assert status != 0
            assert "Specify either -peer-id or -peer-address" in err


def test_leadership_is_transferred_to_the_named_server(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent({f"PUT {TRANSFER}": {"Noop": False}}, monkeypatch) as agent:
        status, out, _ = run(capsys, "operator", "raft", "transfer-leadership", "-peer-id=abc")
        assert status == 0
        assert "abc" in out
        assert agent.requests_to(f"PUT {TRANSFER}")[0][0] == {"id": "abc"}


def test_unspecified_autopilot_settings_are_kept(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    routes = {f"GET {AUTOPILOT}": CONFIG, f"PUT {AUTOPILOT}": True}
    with fake_agent(routes, monkeypatch) as agent:
        words = ("-cleanup-dead-servers=false", "-server-stabilization-time=5s", "-min-quorum=3")
        assert run(capsys, "operator", "autopilot", "set-config", *words)[0] == 0
        query, body = agent.requests_to(f"PUT {AUTOPILOT}")[0]
        assert query == {"cas": "7"}
        assert body == {
            **CONFIG,
            "CleanupDeadServers": False,
            "ServerStabilizationTime": "5s",
            "MinQuorum": 3,
        }
        bad = run(capsys, "operator", "autopilot", "set-config", "-cleanup-dead-servers=maybe")
        assert bad[0] != 0


def test_inspect_checks_the_entire_snapshot(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = snapshot_file(tmp_path)
    status, out, _ = run(capsys, "operator", "snapshot", "inspect", "-json", str(path))
    assert status == 0
    assert (json.loads(out)["Index"], json.loads(out)["Term"]) == (41, 2)
    damaged = bytearray(path.read_bytes())
    damaged[len(damaged) // 2] ^= 1
    path.write_bytes(damaged)
    for words in (["inspect"], ["restore"]):
        status, _, err = run(capsys, "operator", "snapshot", *words, str(path))
        assert status == 1
        assert "snapshot" in err
    assert run(capsys, "operator", "snapshot", "inspect", str(tmp_path / "none"))[0] == 1


def test_a_snapshot_is_never_saved_over_a_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = snapshot_file(tmp_path)
    status, _, err = run(capsys, "operator", "snapshot", "save", str(path))
    assert status == 1
    assert "already exists" in err
