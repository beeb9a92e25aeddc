"""Tokens, environment variables and JSON specifications from hand-edited files."""

import os
import threading
from pathlib import Path

import pytest

from nomadpy.provisioning.local import files
from tests.support.cli.faking import fake_agent, run

Capture = pytest.CaptureFixture[str]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_variables_from_windows_files_work(
    encoding: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"GET /v1/jobs": []}, monkeypatch) as agent:
        # A shell drops the zero bytes.
        monkeypatch.setenv("NOMAD_TOKEN", os.fsdecode("abc\r".encode(encoding).replace(b"\0", b"")))
        monkeypatch.setenv("NOMAD_NAMESPACE", "shop\r")
        assert run(capsys, "job", "status")[0] == 0
    assert (agent.tokens[0], agent.requests[0][1]["namespace"]) == ("abc", "shop")


def test_a_misspelled_limit_in_json_is_rejected(
    tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "quota.json"
    file.write_text(
        '{"name": "q", "ModifyIndex": 7, "Limits": [{"RegionLimit": {"cpu": 5, "Memory": 9, "NUMA": null}}]}'
    )
    with fake_agent({"PUT /v1/quota": None}, monkeypatch) as agent:
        status, _, err = run(capsys, "quota", "apply", str(file))
    assert (status, agent.requests) == (1, [])
    assert 'unknown key "Memory". Valid keys: CPU, Cores, MemoryMB' in err


def test_the_keys_of_a_node_pool_match_in_any_case(
    tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "pool.json"
    file.write_text('{"name": "gpu", "meta": {"name": "x"}}')
    with fake_agent({"PUT /v1/node/pools": None}, monkeypatch) as agent:
        assert run(capsys, "node", "pool", "apply", str(file))[2] == ""
    assert agent.requests[0][2] == {"Name": "gpu", "Meta": {"name": "x"}}


def test_json_with_a_trailing_comma_is_not_taken_for_configuration(
    tmp_path: Path, capsys: Capture
) -> None:
    file = tmp_path / "quota.json"
    file.write_text('{"Name": "q", "Limits": [],}')
    err = run(capsys, "config", "validate", str(file))[2]
    assert "is not a valid quota" in err
    assert "is not valid JSON" in err


def test_two_commands_can_replace_a_file_at_the_same_time(tmp_path, monkeypatch):
    path, fsync = tmp_path / "ca.pem", os.fsync

    def overtake(_descriptor):
        monkeypatch.setattr(os, "fsync", fsync)
        with monkeypatch.context() as other_process:
            other_process.setattr(threading, "get_native_id", lambda: 0)
            files.write(path, "theirs")

    monkeypatch.setattr(os, "fsync", overtake)
    files.write(path, "ours")
    assert (path.read_text(), list(tmp_path.glob(".ca.pem*"))) == ("ours", [])
