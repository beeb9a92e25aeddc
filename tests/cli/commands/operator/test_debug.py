"""`operator debug`: what is in the archive, and what is not."""

import base64
import json
import tarfile
import threading
from pathlib import Path
from typing import Any

import pytest

from nomadpy.cli.commands.operator import debug
from tests.support.cli.faking import fake_agent, run

NODE = "5013599c-3540-28a9-c33f-6a24c7d264f6"
ROUTES: dict[str, Any] = {
    "GET /v1/agent/members": {
        "Members": [
            {"Name": "s1.global", "Status": "alive"},
            {"Name": "../s2.global", "Status": "alive"},
            {"Name": "s3.global", "Status": "failed"},
        ]
    },
    "GET /v1/nodes": [
        {"ID": NODE, "Status": "ready", "NodeClass": "big"},
        {"ID": "6" + NODE[1:], "Status": "down", "NodeClass": "big"},
        {"ID": "7" + NODE[1:], "Status": "ready", "NodeClass": "small"},
    ],
    "GET /v1/agent/pprof/goroutine": (200, "process 7"),
    "GET /v1/agent/host": (403, "Permission denied"),
    "GET /v1/jobs": [],
    "GET /v1/namespaces": [{"Name": "default"}],
    "GET /v1/releases": [{"ID": "r1", "Stack": "shop", "Number": 4}],
    "GET /v1/release/r1/evidence": {"Observations": []},
    "GET /v1/event/stream": (200, '{"Index": 7}\n'),
    "GET /v1/agent/monitor": (200, json.dumps({"Data": base64.b64encode(b"a line").decode()})),
}


def test_the_archive_has_responses_and_lists_failed_requests(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    with fake_agent(ROUTES, monkeypatch) as agent:
        flags = ("-duration", "10ms", "-node-class", "big", "-event-topic=Job:*", "-stale")
        status, out, _ = run(capsys, "operator", "debug", *flags)
        assert (status, "Collecting from 3 agents" in out) == (0, True)
        assert agent.requests_to("GET /v1/jobs")[0][0] == {"namespace": "*", "stale": "true"}
        assert not any("/v1/job/" in path or "/v1/var" in path for path, _, _ in agent.requests)
    (archive,) = tmp_path.iterdir()
    assert archive.stat().st_mode & 0o777 == 0o600
    with tarfile.open(archive) as file:
        file.extractall(tmp_path / "x")
    (root,) = (tmp_path / "x").iterdir()
    assert sorted(path.name for path in (root / "server").iterdir()) == ["__s2.global", "s1.global"]
    assert (root / "client" / NODE / "goroutine.txt").read_text() == "process 7"
    assert (root / "client" / NODE / "monitor.log").read_text() == "a line"
    assert (root / "interval" / "0000" / "jobs.json").read_text() == "[]"
    assert (root / "cluster" / "events.ndjson").read_text() == '{"Index": 7}\n'
    assert "Observations" in (root / "releases" / "default" / "shop-4-r1.json").read_text()
    errors = (root / "errors.txt").read_text()
    assert (
        "/v1/agent/host {'server_id': 's1.global', 'stale': 'true'}: 403 Permission denied"
        in errors
    )


def test_agents_that_do_not_respond_are_queried_together_and_once(capsys, monkeypatch, tmp_path):
    all_asked = threading.Barrier(4)
    finished = threading.Event()

    def frozen(*_):
        all_asked.wait(30)
        finished.wait(30)
        return {}

    monkeypatch.setattr(debug, "_AGENT_TIMEOUT_S", 0.5)
    with fake_agent(ROUTES | {"GET /v1/agent/host": frozen}, monkeypatch) as agent:
        status, _, _ = run(capsys, "operator", "debug", "-duration=0s", f"-output={tmp_path}")
        finished.set()
        assert (status, all_asked.broken) == (0, False)
        assert len(agent.requests_to("GET /v1/agent/host")) == 4
        assert not agent.requests_to("GET /v1/agent/pprof/goroutine")
    assert list(tmp_path.glob("*/interval/0000/jobs.json"))


def test_output_can_be_a_directory_and_limited_to_one_agent(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with fake_agent(ROUTES, monkeypatch) as agent:
        flags = ("-duration=0s", "-server-id=s1", "-max-nodes=0", f"-output={tmp_path}")
        assert "Collecting from 1 agent for" in run(capsys, "debug", *flags)[1]
        assert agent.requests_to("GET /v1/agent/monitor") == []
    (root,) = tmp_path.iterdir()
    assert (root / "server" / "s1.global" / "goroutine.txt").exists()


def test_without_an_agent_there_is_no_archive(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    with fake_agent({}, monkeypatch):
        assert run(capsys, "operator", "debug")[0] == 1
        assert "must be a duration" in run(capsys, "operator", "debug", "-duration", "x")[2]
    assert list(tmp_path.iterdir()) == []
