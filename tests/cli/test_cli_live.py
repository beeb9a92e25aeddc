"""Live progress: a block redrawn in place and then a summary on a terminal, and plain lines otherwise."""

import io
import signal
import sys
from typing import Any
from unittest.mock import Mock

import pytest

from nomadpy.api_client.monitoring.task_failure import health_notes, task_failures
from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.terminal import LiveBlock, Span, painted, wants_color
from nomadpy.cli.progress.live_view import LiveView
from nomadpy.cli.progress.rollout import Rollout, clock_text, fetch_text
from tests.cli.commands.job.test_jobs import follow_routes, job_file  # noqa: F401
from tests.support.cli.faking import fake_agent, recorded, run, sequence
from tests.support.cli.screen import Screen, TerminalProcess

NOMADPY = (sys.executable, "-m", "nomadpy")


def alloc(status: str, *events: dict[str, str], desired: str = "run") -> dict[str, Any]:
    state = {"State": "pending" if status == "pending" else "running", "Events": list(events)}
    return {"DesiredStatus": desired, "ClientStatus": status, "TaskStates": {"t": state}}


def deployment(healthy: int, status: str = "running", **group: Any) -> dict[str, Any]:
    counts = {"DesiredTotal": 3, "DesiredCanaries": 0, "Promoted": False, "UnhealthyAllocs": 0}
    groups = {"web": {**counts, "HealthyAllocs": healthy, **group}}
    wait_reasons = {"web": f"{healthy} of 3 healthy; allocation ab not healthy yet"}
    return {"Status": status, "TaskGroups": groups, "WaitsFor": wait_reasons}


def render_text(rollout: Rollout, now_s: float) -> str:
    lines = rollout.lines(now_s, 100)
    return "\n".join("".join(span.text for span in line).rstrip() for line in lines)


def test_each_phase_has_its_own_timer() -> None:
    rollout = Rollout(0.0, "Job")
    rollout.evaluation({"Status": "pending"}, 0.0)
    assert "waiting for a scheduler" in render_text(rollout, 0.5)
    pull = {"Type": "Driver", "DriverMessage": "Downloading image redis:7: 1 MiB of 4 MiB"}
    rollout.allocations([alloc("pending", pull), alloc("running"), alloc("running")], 1.0, 3)
    rollout.deployment(deployment(0), 1.0)
    text = render_text(rollout, 3.0)
    assert "✓ placed    3 of 3" in text
    assert "• fetched   redis:7: 1 MiB of 4 MiB" in text
    assert "• started   2 of 3" in text
    assert 'group "web": allocation ab not healthy yet' in text
    assert text.count(" 2.0s") == 3
    rollout.allocations([alloc("running")] * 3, 4.0, 3)
    rollout.checks(1, 2, 4.0)
    rollout.deployment(deployment(3, "successful"), 9.0)
    rollout.end(9.0)
    rows = render_text(rollout, 99.0).splitlines()
    assert [row.split()[-1] for row in rows[1:]] == ["1.0s", "3.0s", "3.0s", "5.0s", "8.0s"]
    assert "not healthy yet" not in render_text(rollout, 99.0)


def test_a_canary_deployment_counts_canaries_first() -> None:
    rollout = Rollout(0.0, "Job")
    rollout.deployment(deployment(1, DesiredCanaries=1), 0.0)
    assert "healthy   1 of 1" in render_text(rollout, 1.0)


def test_unfinished_phases_are_not_marked_done() -> None:
    rollout = Rollout(0.0, "Job")
    rollout.allocations([alloc("pending")], 0.0)
    rollout.end(1.0)
    assert "✓ placed    1 of 1" in render_text(rollout, 2.0)
    assert "• started   0 of 1" in render_text(rollout, 2.0)


def test_placement_failures_stay_marked() -> None:
    rollout = Rollout(0.0, "Job")
    failed = {"Status": "complete", "FailedTGAllocs": {"web": {"CoalescedFailures": 2}}}
    rollout.evaluation(failed, 0.0)
    rollout.allocations([], 0.0)
    assert "✗ placed    no node available for 3 allocations" in render_text(rollout, 1.0)
    assert "x placed" in "".join(s.text for s in rollout.lines(1.0, 80, symbols=False)[1])


def test_a_task_that_failed_during_setup_has_neither_fetched_nor_started() -> None:
    pull = {"Type": "Driver", "DriverMessage": "Downloading image redis:8"}
    broken = alloc("failed", pull, {"Type": "Driver Failure", "DisplayMessage": "no such image"})
    broken["TaskStates"]["t"] |= {"State": "dead", "Failed": True}
    rollout = Rollout(0.0, "Job")
    rollout.allocations([alloc("pending", pull)] * 2, 0.0)
    rollout.allocations([broken] * 2, 1.0)
    assert "✗ started   0 of 2, 2 failed to start" in render_text(rollout, 2.0)
    assert "✓ fetched" not in render_text(rollout, 2.0)


def test_a_running_prestart_task_does_not_count_as_started() -> None:
    row = {**alloc("running"), "TaskGroup": "web"}
    row["TaskStates"]["main"] = {"State": "pending", "StartedAt": "0001-01-01T00:00:00Z"}
    rollout = Rollout(0.0, "Job")
    rollout.main_tasks = {"web": ["main"]}
    rollout.allocations([row], 0.0)
    assert "• started   0 of 1" in render_text(rollout, 1.0)


@pytest.mark.parametrize(
    ("status", "health_check", "line"),
    [
        ("failed", "checks", "• checks    0 of 1 passing"),
        ("running", "task_states", "• checks    0 of 1 passing"),
        ("running", "checks", "✓ checks    all passing"),
    ],
)
def test_checks_are_marked_as_passing_only_with_evidence(
    status: str, health_check: str, line: str
) -> None:
    group = {
        "Name": "web",
        "Tasks": [],
        "Services": [{"Checks": [{"Name": "alive"}]}],
        "Update": {"HealthCheck": health_check},
    }
    responses = {
        "/v1/job/c": {"TaskGroups": [group]},
        "/v1/client/allocation/a/checks": {"1": {"Status": "failure"}},
    }
    view = LiveView(Mock(get=lambda path, *_: responses[path]), color=False)
    view._begin = lambda: None
    current = deployment(0, DesiredTotal=1) | {
        "JobID": "c",
        "JobVersion": 0,
        "Namespace": "default",
    }
    row = {**alloc("running"), "ID": "a", "TaskGroup": "web"}
    view.deployment(current, [row])
    verdict = {"Healthy": status == "running"}
    view.deployment(current, [row | {"ClientStatus": status, "DeploymentStatus": verdict}])
    assert line in render_text(view._rollout, 1.0)


def test_a_check_that_fails_during_startup_is_not_a_task_failure() -> None:
    text = 'Check "alive" (connection refused) is failing'
    row = {**alloc("running", {"Type": "Task hook message", "DisplayMessage": text}), "ID": "a"}
    assert list(task_failures([row])) == []
    assert list(health_notes([row])) == [f'Allocation "a" is not healthy yet: {text}']


def test_only_a_pending_task_fetches() -> None:
    event = {"Type": "Downloading Artifacts"}
    assert fetch_text(alloc("pending", event)) == "artifacts"
    assert fetch_text(alloc("running", event)) == ""
    assert fetch_text(alloc("pending")) == ""


def test_clocks() -> None:
    assert [clock_text(s) for s in (0.04, 59.9, 75, 3700)] == ["0.0s", "59.9s", "1m15s", "1h1m40s"]


@pytest.mark.parametrize(
    ("flags", "variables", "color"),
    [
        ({}, {}, False),
        ({"force-color": True}, {}, True),
        ({}, {"NOMAD_CLI_FORCE_COLOR": "1"}, True),
        ({}, {"NOMAD_CLI_FORCE_COLOR": "1", "NO_COLOR": "1"}, False),
        ({"no-color": True, "force-color": True}, {}, False),
    ],
)
def test_color_flags_override_environment_variables(
    flags: dict[str, bool],
    variables: dict[str, str],
    color: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("NO_COLOR", raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert wants_color(Options(flags), io.StringIO()) == color


def test_lines_are_truncated_and_escaped() -> None:
    line = [Span("ab\x1b[2J", "red"), Span("日本語" * 9)]
    assert painted(line, 12, color=False) == "ab\\u001b[2J…"
    assert painted([Span("日本語")], 5, color=False) == "日本…"
    assert painted([Span("x", "red")], 5, color=True) == "\x1b[31mx\x1b[0m"


def test_a_block_is_redrawn_after_the_terminal_narrows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    size = (40, 24)
    monkeypatch.setattr("nomadpy.cli.core.terminal.size_of", lambda _stream: size)
    stream = io.StringIO()
    block = LiveBlock(lambda columns: [[Span("x" * 30)], [Span("y")]], color=False, stream=stream)
    block.above("before")
    size = (20, 24)
    block.close()
    # The two rows into which a terminal wraps the first line, and the second line.
    assert "\x1b[3A" in stream.getvalue()
    screen = Screen(40)
    screen.feed(stream.getvalue().partition("\x1b[3A")[0].replace("\n", "\r\n"))
    assert screen.text == f"before\n{'x' * 30}\ny"


def test_a_run_on_a_terminal_is_a_block_and_a_summary(
    job_file: str,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    routes = follow_routes()
    path = next(p for p in routes if "/deployment/" in p)
    done = recorded("jobs", "deployment")
    routes[path] = sequence({**done, "Status": "running"}, done)
    routes[f"GET /v1/deployment/allocations/{done['ID']}"] = recorded("jobs", "eval-allocations")
    routes["GET /v1/job/web"] = recorded("jobs", "read")
    with fake_agent(routes, monkeypatch):
        terminal = TerminalProcess(*NOMADPY, "job", "run", job_file, columns=60)
        text = terminal.until("")
        assert terminal.close() == 0
        lines = text.splitlines()
        assert lines[0].startswith('Job "web", version')
        assert [line.split()[1] for line in lines[1:-1]] == ["placed", "started", "healthy"]
        assert "deployed: 2 of 2 healthy after" in lines[-1]
        assert terminal.screen.has_color
        plain = TerminalProcess(*NOMADPY, "job", "run", "-verbose", "-no-color", job_file)
        assert "Monitoring evaluation" in plain.until("")
        assert (plain.close(), plain.screen.has_color) == (0, False)


def test_an_interrupt_reports_what_keeps_running(
    job_file: str,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    routes = follow_routes()
    path = next(p for p in routes if "/deployment/" in p)
    routes[path] = {**recorded("jobs", "deployment"), "Status": "running"}
    with fake_agent(routes, monkeypatch):
        terminal = TerminalProcess(*NOMADPY, "job", "run", job_file, columns=100)
        terminal.until("healthy")
        terminal.process.send_signal(signal.SIGINT)
        text = terminal.until("")
        assert terminal.close() == 130
    assert (
        "Stopped monitoring. The job is not affected. To check on it, run: nomadpy job status"
        in text
    )
    assert "nomadpy deployment status" in text


def test_a_drain_shows_what_is_left(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = recorded("nodes", "list")[0]
    path = f"/v1/node/{node['ID']}"
    rows = recorded("jobs", "eval-allocations")
    finished = [{**row, "ClientStatus": "complete"} for row in rows]
    routes = {
        "GET /v1/nodes": [node],
        f"PUT {path}/drain": recorded("nodes", "drain"),
        f"GET {path}": sequence({**node, "DrainStrategy": {"Deadline": 1}}, node),
        f"GET {path}/allocations": sequence(rows, rows, finished),
    }
    with fake_agent(routes, monkeypatch):
        terminal = TerminalProcess(*NOMADPY, "node", "drain", "-enable", "-yes", node["ID"])
        text = terminal.until("")
        assert terminal.close() == 0
        assert "2 of 2 allocations moved or stopped" in text
        assert "is complete after" in text
        out = run(capsys, "node", "drain", "-enable", "-monitor", node["ID"])[1]
    assert "Monitoring node" in out


def test_following_survives_a_brief_outage(
    job_file: str,  # noqa: F811
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nomadpy.api_client.monitoring.retrying_reads._PAUSE_S", 0)
    routes = follow_routes()
    path = next(p for p in routes if "/deployment/" in p)
    no_leader = (500, "No cluster leader")
    done = recorded("jobs", "deployment")
    routes[path] = sequence({**done, "Status": "running"}, no_leader, no_leader, (503, "x"), done)
    with fake_agent(routes, monkeypatch):
        status, out, _ = run(capsys, "job", "run", job_file)
        assert (status, out.count("Retrying for up to"), out.count("Reconnected to the agent")) == (
            0,
            1,
            1,
        )
        monkeypatch.setattr("nomadpy.api_client.monitoring.retrying_reads.AWAY_S", 0)
        routes[path] = no_leader
        status, _, err = run(capsys, "job", "run", job_file)
        assert (status, "nomadpy server members" in err) == (1, True)
        # A permanent error exits immediately.
        routes[path] = (403, "Permission denied")
        assert run(capsys, "job", "run", job_file)[0] == 1
