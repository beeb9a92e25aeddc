"""Requests and output of `event stream` and `monitor`."""

import base64
import json

import pytest

from nomadpy.cli.commands import events
from tests.support.cli.faking import fake_agent, run, sequence

ALLOC = "13c4ee07-f6d4-41e9-1b9f-1d30425b194f"
NODE = "0c001132-fd58-fba8-dd75-e4c956b63ee7"


def frame(index: int, *keys: str) -> bytes:
    entries = [
        {
            "Topic": "Allocation",
            "Type": "PlanResult",
            "Key": key,
            "Namespace": "red",
            "Index": index,
            "Payload": {
                "Allocation": {
                    "Name": "web.group[0]",
                    "ClientStatus": "pending\x1b",
                    "ModifyIndex": 7,
                    "ModifyTime": 1_766_059_200 * 1_000_000_000,
                }
            },
        }
        for key in keys
    ]
    return json.dumps({"Index": index, "Events": entries}).encode() + b"\n"


OVERFLOW_MESSAGE = b"this subscriber fell behind\n"


def test_events_print_one_per_line_until_a_server_error(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    missed = b'{"Index":5,"Events":[],"MissedUntil":5}\n'
    body = b"{}\n" + missed + frame(7, ALLOC) + OVERFLOW_MESSAGE
    with fake_agent({"GET /v1/event/stream": (200, body)}, monkeypatch) as agent:
        status, out, err = run(capsys, "event", "stream", "-index=3", "Allocation:web")
        assert agent.requests_to("GET /v1/event/stream")[0][0] == {
            "topic": "Allocation:web",
            "index": "3",
        }
    assert out == (
        "2025-12-18T12:00:00Z  7  PlanResult  Allocation red/13c4ee07  name=web.group[0] status=pending\\u001b\n"
    )
    assert err.splitlines() == [
        "Events up to index 5 are no longer available.",
        "Event stream closed: this subscriber fell behind",
    ]
    assert status == 1


def test_events_show_the_time_of_their_change_or_none(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def event(topic: str, index: int, **payload: object) -> dict[str, object]:
        kind = "JobRegistered" if topic == "Job" else "NodeRegistration"
        fields = {"ModifyIndex": index, **payload}
        return {"Topic": topic, "Type": kind, "Key": "k", "Index": 9, "Payload": {topic: fields}}

    noon = 1_766_059_200
    registered = event("Job", 9, JobModifyIndex=9, SubmitTime=noon * 10**9)
    job_ended = event("Job", 9, JobModifyIndex=5, SubmitTime=noon * 10**9)
    node_registered = event("Node", 9, CreateIndex=9, StatusUpdatedAt=noon)
    node_again = event("Node", 9, CreateIndex=1, StatusUpdatedAt=noon)
    deleted = event("Evaluation", 8, ModifyTime=noon * 10**9)
    policy = event("ACLAuthMethod", 9, ModifyTime="2025-12-18T12:00:00.5Z")
    frames = [[registered], [job_ended], [node_registered], [node_again], [deleted], [policy]]
    frames.append([job_ended, registered])  # One Raft entry has one timestamp.
    body = b"".join(json.dumps({"Index": 9, "Events": batch}).encode() + b"\n" for batch in frames)
    with fake_agent({"GET /v1/event/stream": (200, body + OVERFLOW_MESSAGE)}, monkeypatch):
        out = run(capsys, "event", "stream")[1]
    at = "2025-12-18T12:00:00Z"
    assert [line.split()[0] for line in out.splitlines()] == [at, "-", at, "-", "-", at, at, at]


def test_a_broken_json_stream_resumes_after_the_last_event(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(events, "RETRY_S", 0.01)
    replies = sequence(
        (200, b"{}\n" + frame(7, "a")),
        (500, "No cluster leader"),
        (200, frame(9, "b") + OVERFLOW_MESSAGE),
    )
    with fake_agent({"GET /v1/event/stream": replies}, monkeypatch) as agent:
        _, out, err = run(capsys, "event", "stream", "-json")
        assert [query["index"] for query, _ in agent.requests_to("GET /v1/event/stream")] == [
            "0",
            "8",
            "8",
        ]
    assert [json.loads(line)["Key"] for line in out.splitlines()] == ["a", "b"]
    assert "resuming from index 8" in err


def test_a_rejected_stream_exits_immediately(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent({"GET /v1/event/stream": (403, "Permission denied")}, monkeypatch) as agent:
        status, _, err = run(capsys, "event", "stream")
        assert (status, len(agent.requests)) == (1, 1)
    assert "Permission denied" in err


def test_monitor_resolves_a_node_id_prefix(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    text = base64.b64encode(b"a line\n").decode()
    routes = {
        "GET /v1/nodes": [{"ID": NODE, "Name": "n1"}],
        "GET /v1/agent/monitor": (200, '{"Data":"' + text + '"}{}'),
    }
    flags = ["-node-id=0c00", "-log-level=debug", "-json", "-log-include-location"]
    with fake_agent(routes, monkeypatch) as agent:
        assert run(capsys, "monitor", *flags)[0] == 0
        assert agent.requests_to("GET /v1/agent/monitor")[0][0] == {
            "node_id": NODE,
            "log_level": "debug",
            "log_json": "true",
            "log_include_location": "true",
        }
        assert run(capsys, "monitor", "-server-id=leader")[0] == 0
        assert agent.requests[-1][1] == {"server_id": "leader"}
        assert run(capsys, "monitor", "-server-id=a", "-node-id=b")[0] == 1
