"""`job status` for periodic, parameterized and pending jobs."""

import json
import pathlib
from typing import Any

import pytest

from nomadpy.cli.commands.job import parent as job_parent
from nomadpy.cli.commands.job.rows import status_of
from nomadpy.cli.core import output
from tests.support.cli.faking import fake_agent, recorded, run

NOON = 1_766_059_200 * 1_000_000_000  # 2025-12-18T12:00:00Z


def routes(name: str, read: str, children: str, **kwargs: Any) -> dict[str, Any]:
    launched = recorded("dispatch", children)
    parent = {**launched[0], "ID": name, "ParentID": "", "Status": "running"}
    counts = {**recorded("dispatch", "summary")["Children"]}
    return {
        "GET /v1/jobs": lambda query, _: launched if query["prefix"].endswith("/") else [parent],
        f"GET /v1/job/{name}": {**recorded("dispatch", read), **kwargs},
        f"GET /v1/job/{name}/summary": {"Summary": {}, "Children": counts},
        f"GET /v1/job/{name}/evaluations": [],
    }


@pytest.fixture(autouse=True)
def noon(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (output, job_parent):
        monkeypatch.setattr(module, "now_ns", lambda: NOON)


def test_a_periodic_job_shows_its_next_launch_and_the_launched_jobs(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(routes("nightly", "periodic-read", "periodic-children"), monkeypatch):
        out = run(capsys, "job", "status", "nightly")[1]
    assert "Next Periodic Launch = 2025-12-19T02:00:00Z (14h from now)\n" in out
    (child,) = recorded("dispatch", "periodic-children")
    launched = out.partition("Previously Launched Jobs\n")[2].splitlines()
    assert launched[1].split()[:2] == [child["ID"], child["Status"]]
    assert "No allocations placed" not in out


def test_a_parameterized_job_shows_what_a_dispatch_needs_and_the_dispatched_jobs(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(routes("etl", "read", "children"), monkeypatch):
        out = run(capsys, "job", "status", "etl")[1]
    assert "Parameterized = true\n" in out
    assert (
        "Payload           = optional\nRequired Metadata = day\nOptional Metadata = force\n" in out
    )
    assert "Pending  Running  Dead\n0        0        1\n" in out
    (child,) = recorded("dispatch", "children")
    dispatched = out.partition("Dispatched Jobs\n")[2].splitlines()
    assert dispatched[1].split()[:2] == [child["ID"], "dead"]


def test_a_dispatched_job_is_not_parameterized_and_shows_its_allocations(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    responses = routes("etl", "read", "children", Dispatched=True)
    responses |= {"GET /v1/job/etl/deployment": None, "GET /v1/job/etl/allocations": []}
    with fake_agent(responses, monkeypatch):
        out = run(capsys, "job", "status", "etl")[1]
    assert "Parameterized = false\n" in out
    assert "No allocations placed" in out


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"Stop": True}, "none (job stopped)"),
        ({"Periodic": {"Enabled": False, "Spec": "@daily"}}, "none (schedule disabled)"),
        ({"Periodic": {"Enabled": True, "Spec": "0 0 1 1 * 2001"}}, "none (no future launches)"),
        ({"Periodic": {"Enabled": True, "Spec": "@never"}}, "unknown: "),
    ],
)
def test_a_schedule_without_a_next_launch_explains_why(fields: dict[str, Any], words: str) -> None:
    job = {"Periodic": {"Enabled": True, "Spec": "@daily"}, **fields}
    assert job_parent.next_launch(job).startswith(words)


def test_running_a_periodic_job_reports_when_it_is_launched(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    path = tmp_path / "nightly.json"
    path.write_text(json.dumps({"ID": "nightly", "Periodic": {"Spec": "0 3 * * *"}}))
    responses = {
        "PUT /v1/jobs": recorded("dispatch", "periodic-register"),
        "GET /v1/job/nightly": recorded("dispatch", "periodic-read"),
    }
    with fake_agent(responses, monkeypatch) as agent:
        status, out, _ = run(capsys, "job", "run", str(path))
        assert status == 0
        assert "Approximate next launch time: 2025-12-19T02:00:00Z (14h from now)\n" in out
        # A token can have permission to submit jobs but not to read them.
        agent.routes["GET /v1/job/nightly"] = (403, "Permission denied")
        assert run(capsys, "job", "run", str(path))[:2] == (0, "Job registration successful\n")


@pytest.mark.parametrize(
    ("kind", "counts", "expected"),
    [
        ("service", {"Queued": 1}, "pending"),
        ("service", {"Queued": 1, "Running": 1}, "running"),
        ("service", {"Queued": 0}, "running"),
        ("system", {"Queued": 1}, "running"),
    ],
)
def test_an_unplaced_service_is_pending(kind: str, counts: dict[str, int], expected: str) -> None:
    stub = {"Type": kind, "Status": "running", "Stop": False}
    assert status_of({**stub, "JobSummary": {"Summary": {"web": counts}}}) == expected
