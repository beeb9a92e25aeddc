"""`job dispatch` and `job periodic force`."""

import pathlib
from typing import Any

import pytest

from tests.support.cli.faking import fake_agent, recorded, run

STUB = recorded("jobs", "list")[0] | {"ID": "etl", "Name": "etl"}
RESPONSE = recorded("dispatch", "dispatch")
CHILD = RESPONSE["DispatchedJobID"]


def routes(**kwargs: Any) -> dict[str, Any]:
    return {
        "GET /v1/jobs": [STUB],
        "PUT /v1/job/etl/dispatch": RESPONSE,
        "PUT /v1/job/etl/periodic/force": recorded("dispatch", "periodic-force"),
        **kwargs,
    }


def test_a_dispatch_sends_payload_and_metadata(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    (tmp_path / "input").write_text("hello")
    flags = ("-meta=day=a=b", "-meta", "x=", "-idempotency-token=t1", "-detach")
    with fake_agent(routes(), monkeypatch) as agent:
        status, out, _ = run(capsys, "job", "dispatch", *flags, "etl", str(tmp_path / "input"))
    assert status == 0
    assert CHILD in out
    name, query, body = agent.requests[-1]
    assert name == "PUT /v1/job/etl/dispatch"
    assert query["idempotency_token"] == "t1"
    assert body["Payload"] == "aGVsbG8="
    assert body["Meta"] == {"day": "a=b", "x": ""}


def test_an_invalid_dispatch_is_not_sent(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    (tmp_path / "large").write_bytes(b"x" * 16385)
    with fake_agent(routes(), monkeypatch) as agent:
        assert (
            "payload limit of 16384"
            in run(capsys, "job", "dispatch", "etl", str(tmp_path / "large"))[2]
        )
        assert "must be key=value" in run(capsys, "job", "dispatch", "-meta=day", "etl")[2]
        assert "Cannot read" in run(capsys, "job", "dispatch", "etl", str(tmp_path / "no"))[2]
    assert {name for name, _, _ in agent.requests} == {"GET /v1/jobs"}


@pytest.mark.parametrize(("failed", "code"), [(0, 0), (2, 1)])
def test_wait_reports_the_jobs_outcome(
    failed: int, code: int, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    states = ["running", "dead"]
    counts = {"Failed": failed, "Lost": 0}
    extra_routes = {
        "PUT /v1/job/etl/dispatch": {**RESPONSE, "EvalID": ""},
        f"GET /v1/job/{CHILD.replace('/', '%2F')}": lambda *_: {
            "Status": states.pop(0),
            "ModifyIndex": 9,
        },
        f"GET /v1/job/{CHILD.replace('/', '%2F')}/summary": {"Summary": {"group": counts}},
    }
    with fake_agent(routes(**extra_routes), monkeypatch):
        status, out, _ = run(capsys, "job", "dispatch", "-wait", "etl")
    assert status == code
    assert "This idempotency token was already used" in out
    assert ("2 allocations failed" in out) is bool(failed)


def test_a_periodic_job_is_launched_immediately(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(routes(), monkeypatch):
        status, out, _ = run(capsys, "job", "periodic", "force", "-detach", "etl")
    assert status == 0
    assert recorded("dispatch", "periodic-force")["EvalID"] in out
