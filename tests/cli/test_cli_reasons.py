"""Commands explain task failures, what keeps running after Ctrl-C, and what is about to be drained."""

import io
import json
import pathlib
from typing import Any

import pytest

from nomadpy.api_client.monitoring.task_failure import reason
from tests.support.cli.faking import fake_agent, recorded, run

EVAL = "3cd0e4da-fb23-4a8a-530e-3a0629b66d6a"
FAILURE_REASON = "failed to launch command: executable file '/no/such' not found"


def event(kind: str, at: int, text: str = "", **kwargs: Any) -> dict[str, Any]:
    return {"Type": kind, "Time": at, "DisplayMessage": text, **kwargs}


FAILED = {
    "State": "dead",
    "Failed": True,
    "Events": [
        event("Received", 1, "Task received by client"),
        event("Task Setup", 2, "Building Task Directory"),
        event("Driver Failure", 3, FAILURE_REASON),
        event("Not Restarting", 4, "Policy allows no restarts"),
    ],
}


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (FAILED, FAILURE_REASON),
        (
            {
                "Events": [
                    event("Driver Failure", 1, FAILURE_REASON),
                    event("Restarting", 2, "in 15s"),
                ]
            },
            FAILURE_REASON,
        ),
        ({"Events": [event("Driver Failure", 1, FAILURE_REASON), event("Started", 2)]}, ""),
        ({"Events": [event("Started", 1), event("Terminated", 2, "Exit Code: 0", ExitCode=0)]}, ""),
        (
            {
                "Failed": True,
                "Events": [event("Started", 1), event("Terminated", 2, "Exit Code: 3", ExitCode=3)],
            },
            "exited with code 3",
        ),
        (
            {
                "Failed": True,
                "Events": [
                    event("Started", 1),
                    event("Killing", 2, Details={"kill_reason": "its disk is full"}),
                    event("Terminated", 3, "Exit Code: 137, Signal: 9", ExitCode=137, Signal=9),
                ],
            },
            "was killed: its disk is full",
        ),
        (
            {
                "Failed": True,
                "Events": [
                    event("Started", 1),
                    event("Sibling Task Failed", 2, "Task's sibling failed"),
                    event("Terminated", 3, "Exit Code: 130", ExitCode=130),
                ],
            },
            "",
        ),
        ({"Events": [event("Received", 1)]}, ""),
        ({}, ""),
    ],
)
def test_the_event_with_the_failure_reason_is_selected(
    state: dict[str, Any], expected: str
) -> None:
    assert reason(state) == expected


@pytest.fixture
def job_file(tmp_path: pathlib.Path) -> str:
    task = {"Name": "task", "Driver": "raw_exec"}
    path = tmp_path / "web.json"
    path.write_text(json.dumps({"ID": "web", "TaskGroups": [{"Name": "group", "Tasks": [task]}]}))
    return str(path)


def follow_routes() -> dict[str, Any]:
    done = recorded("jobs", "eval-read")
    failed = recorded("jobs", "deployment") | {"Status": "failed", "StatusDescription": "no"}
    stub = {**recorded("jobs", "allocations")[0], "TaskStates": {"task": FAILED}}
    return {
        "PUT /v1/jobs": recorded("jobs", "register"),
        f"GET /v1/evaluation/{EVAL}": done,
        f"GET /v1/evaluation/{EVAL}/allocations": [],
        f"GET /v1/deployment/{done['DeploymentID']}": failed,
        f"GET /v1/deployment/allocations/{done['DeploymentID']}": [stub],
        "GET /v1/jobs": recorded("jobs", "list"),
        "GET /v1/job/web/allocations": [stub],
        f"GET /v1/allocation/{stub['ID']}": {**stub, "Job": None},
        f"GET /v1/client/fs/logs/{stub['ID']}": (404, 'task "task" not started yet'),
        "GET /v1/job/web/explain": {
            **dict.fromkeys(("EvalID", "WaitingEval"), ""),
            **{"JobID": "web", "JobType": "service", "JobVersion": 0, "Namespace": "default"},
            "Groups": [],
        },
    }


def test_run_explain_and_logs_explain_why_a_task_does_not_start(
    job_file: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(follow_routes(), monkeypatch):
        status, out, _ = run(capsys, "job", "run", job_file)
        assert (status, out.count(FAILURE_REASON)) == (1, 1)
        assert FAILURE_REASON in run(capsys, "job", "explain", "web")[1]
        assert FAILURE_REASON not in run(capsys, "job", "explain", "-json", "web")[1]
        status, _, err = run(capsys, "logs", "-job", "web")
        assert (status, FAILURE_REASON in err) == (1, True)


def test_an_interrupted_run_reports_that_the_job_continues(
    job_file: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(*_: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("nomadpy.cli.progress.follow.Follower._follow_deployment", interrupted)
    with fake_agent(follow_routes(), monkeypatch):
        status, _, err = run(capsys, "job", "run", job_file)
    assert status == 130
    assert "The job is not affected" in err
    assert "nomadpy job status web" in err


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize(
    ("typed", "flags", "reply", "sent"),
    [
        (8, (), "n\n", False),
        (8, (), "", False),
        (8, (), "y\n", True),
        (8, ("-yes",), "", True),
        (36, (), "", True),
    ],
)
def test_draining_a_node_by_prefix_prompts_on_a_terminal(
    typed: int,
    flags: tuple[str, ...],
    reply: str,
    sent: bool,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    nodes = recorded("nodes", "list")
    node = nodes[0]["ID"]
    routes = {"GET /v1/nodes": nodes, f"PUT /v1/node/{node}/drain": recorded("nodes", "drain")}
    monkeypatch.setattr("sys.stdin", Terminal(reply))
    with fake_agent(routes, monkeypatch) as agent:
        status, out, _ = run(capsys, "node", "drain", "-enable", "-detach", *flags, node[:typed])
        assert status == 0
        assert bool(agent.requests_to(f"PUT /v1/node/{node}/drain")) == sent
        assert ("Are you sure" in out) == (typed < 36 and not flags)


def test_the_plan_of_a_new_job_is_a_few_lines(
    job_file: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent({"PUT /v1/job/web/plan": recorded("jobs", "plan-new")}, monkeypatch):
        out = run(capsys, "plan", job_file)[1]
        assert out.split("\n\n")[0].splitlines() == [
            '+ Job: "web"',
            '+ Task Group: "group" (2 create)',
            '  + Task: "task" (forces create)',
        ]
        assert "+ Priority" in run(capsys, "plan", "-verbose", job_file)[1]


def test_a_missing_job_does_not_prevent_stopping_the_others(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    stub = recorded("jobs", "list")[0]

    def search(query: dict[str, str], _: Any) -> Any:
        return [] if query["prefix"] == "none" else [stub | {"ID": query["prefix"]}]

    stopped = {f"DELETE /v1/job/{name}": {"EvalID": ""} for name in ("a", "b")}
    with fake_agent({"GET /v1/jobs": search} | stopped, monkeypatch) as agent:
        status, _, err = run(capsys, "job", "stop", "a", "none", "b")
        assert (status, '"none" found' in err) == (1, True)
        assert [name for name, _, _ in agent.requests if name.startswith("DELETE")] == list(stopped)


def test_help_works_as_a_subcommand(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(capsys, "help") == run(capsys, "-help")
    assert run(capsys, "help", "job") == run(capsys, "job", "-help")
    assert run(capsys, "help", "job", "run") == run(capsys, "job", "run", "-help")
