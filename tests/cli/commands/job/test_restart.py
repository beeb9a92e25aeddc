"""`job restart` and `job history`."""

from typing import Any

import pytest

from nomadpy.cli.commands.job.restart import _batch_size
from tests.support.cli.faking import fake_agent, recorded, run, sequence

STUB = recorded("jobs", "list")[0]
JOB = recorded("jobs", "read")
EVAL = "3cd0e4da-fb23-4a8a-530e-3a0629b66d6a"


def alloc(number: int, **fields: Any) -> dict[str, Any]:
    return {
        "ID": f"{number:08d}-0000-0000-0000-000000000000",
        "Name": f"web.group[{number}]",
        "Namespace": "default",
        "NodeID": "n",
        "NextAllocation": "",
        "CreateIndex": number,
        "TaskGroup": "group",
        "ClientStatus": "running",
        "DesiredStatus": "run",
        "TaskStates": {"task": {"State": "running", "StartedAt": "1", "Failed": False}},
        **fields,
    }


def routes(*allocs: dict[str, Any]) -> dict[str, Any]:
    responses: dict[str, Any] = {
        "GET /v1/jobs": [STUB],
        "GET /v1/job/web": JOB,
        "GET /v1/job/web/allocations": list(allocs),
    }
    for stub in allocs:
        # The second task exits before it is polled.
        state = "dead" if stub["ID"].startswith("00000002") else "running"
        restarted_states = {"task": {"State": state, "StartedAt": "2", "Failed": False}}
        pending = {"task": {"State": "pending", "StartedAt": "1", "Failed": False}}
        responses[f"PUT /v1/client/allocation/{stub['ID']}/restart"] = {"Index": 0}
        responses[f"GET /v1/allocation/{stub['ID']}"] = sequence(
            stub, stub, {**stub, "TaskStates": pending}, {**stub, "TaskStates": restarted_states}
        )
    return responses


def restarted(agent: Any) -> list[int]:
    return [
        int(name.split("/")[4][:8]) for name, _, _ in agent.requests if name.endswith("/restart")
    ]


def test_each_allocation_is_running_before_the_next_restarts(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    done = alloc(3, ClientStatus="complete")
    with fake_agent(routes(alloc(2), alloc(1), done), monkeypatch) as agent:
        status, out, _ = run(capsys, "job", "restart", "web")
    assert (status, restarted(agent)) == (0, [1, 2])
    names = [name for name, _, _ in agent.requests]
    second = names.index(f"PUT /v1/client/allocation/{alloc(2)['ID']}/restart")
    assert names[:second].count(f"GET /v1/allocation/{alloc(1)['ID']}") == 4
    assert "Restarting 2 allocations" in out
    assert "Finished job restart" in out


def test_a_failed_allocation_aborts_the_restart(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    broken = {
        f"GET /v1/allocation/{alloc(1)['ID']}": sequence(alloc(1), alloc(1, ClientStatus="failed"))
    }
    for flags, tried in ((("-on-error=fail",), [1]), (("-yes",), [1, 2])):
        responses = routes(alloc(1), alloc(2)) | broken
        with fake_agent(responses, monkeypatch) as agent:
            status, _, err = run(capsys, "job", "restart", *flags, "web")
        assert (status, restarted(agent)) == (1, tried)
        assert "did not come back up (status: failed)" in err


def test_replacing_waits_for_the_successor(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = alloc(1), alloc(5, Name="web.group[1]")
    stop = f"PUT /v1/allocation/{old['ID']}/stop"
    responses = routes(old) | {stop: {"EvalID": EVAL}}
    replaced = {**old, "NextAllocation": new["ID"]}
    other = alloc(6, Name="web.group[1]")  # a canary has the same name
    listed = sequence(
        [old], [old, other], [replaced, {**new, "ClientStatus": "pending"}], [replaced, new]
    )
    responses["GET /v1/job/web/allocations"] = listed
    responses[f"GET /v1/evaluation/{EVAL}"] = {"FailedTGAllocs": None}
    with fake_agent(responses, monkeypatch) as agent:
        line = ("job", "restart", "-reschedule", "-no-shutdown-delay", "web")
        assert run(capsys, *line)[0] == 0
        assert agent.requests_to(stop)[0][0] == {"no_shutdown_delay": "true"}
        agent.routes["GET /v1/job/web/allocations"] = [old]
        agent.routes[f"GET /v1/evaluation/{EVAL}"] = {"FailedTGAllocs": {"group": {}}}
        status, _, err = run(capsys, "job", "restart", "-reschedule", "-on-error=fail", "web")
    assert status == 1
    assert "For details, run: nomadpy job explain web\n" in err


def test_a_system_job_is_evaluated_again_when_its_allocation_has_finished(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    old, on_other_node = alloc(0), alloc(8, Name="web.group[0]", NodeID="other")
    finished, new = alloc(0, ClientStatus="complete"), alloc(9, Name="web.group[0]")
    evaluate = "PUT /v1/job/web/evaluate"
    responses = routes(old) | {
        "GET /v1/jobs": [{**STUB, "Type": "system"}],
        f"PUT /v1/allocation/{old['ID']}/stop": {"EvalID": EVAL},
        f"GET /v1/evaluation/{EVAL}": {"FailedTGAllocs": None},
        evaluate: {"EvalID": EVAL},
    }
    listed = sequence(
        [old], [old], [old, on_other_node], [finished, on_other_node], [finished, new]
    )
    responses["GET /v1/job/web/allocations"] = listed
    with fake_agent(responses, monkeypatch) as agent:
        assert run(capsys, "job", "restart", "-reschedule", "web")[0] == 0
        names = [name for name, _, _ in agent.requests]
    assert names.count(evaluate) == 1
    assert names[: names.index(evaluate)].count("GET /v1/job/web/allocations") == 4


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (("-group=db",), 'Job "web" has no group "db". Available groups: group'),
        (("-task=db",), 'Task "db" not found. Available tasks: task'),
        (("-task=task", "-all-tasks"), "-task cannot be used with"),
        (("-batch-size=0",), "-batch-size must be a positive number"),
        (("-batch-wait=soon",), "-batch-wait must be ask or a duration"),
        (("-on-error=go",), "-on-error must be ask or fail"),
    ],
)
def test_invalid_targets_are_reported_before_any_restart(
    flags: tuple[str, ...],
    words: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with fake_agent(routes(alloc(1)), monkeypatch) as agent:
        status, _, err = run(capsys, "job", "restart", *flags, "web")
    assert (status, restarted(agent)) == (1, [])
    assert words in err


def test_a_percentage_batch_size_is_rounded_up() -> None:
    assert [_batch_size("50%", count) for count in (1, 4, 5)] == [1, 2, 3]
    assert _batch_size("3", 10) == 3


def test_history_shows_how_versions_differ(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    field = {"Type": "Edited", "Name": "Count", "Old": "1", "New": "2", "Annotations": None}
    diff = {"Type": "Edited", "ID": "web", "Fields": [field], "Objects": None, "TaskGroups": None}
    versions = [{**JOB, "Version": number} for number in (1, 0)]
    path = "GET /v1/job/web/versions"
    responses = {
        "GET /v1/jobs": [STUB],
        "GET /v1/job/web/deployments": [],
        path: {"Versions": versions, "Diffs": [diff]},
    }
    with fake_agent(responses, monkeypatch) as agent:
        newer, older = run(capsys, "job", "history", "-p", "web")[1].split("\n\n")
        assert newer.endswith('Diff:\n+/- Job: "web"\n+/- Count: "1" => "2"')
        assert "Diff" not in older
        assert agent.requests_to(path)[0][0]["diffs"] == "true"
        run(capsys, "job", "history", "-diff-version=0", "web")
        assert agent.requests_to(path)[-1][0] == {
            "namespace": "default",
            "diffs": "true",
            "diff_version": "0",
        }
        run(capsys, "job", "history", "-diff-tag=good", "web")
        assert agent.requests_to(path)[-1][0]["diff_tag"] == "good"
        assert '"Datacenters": [' in run(capsys, "job", "history", "-full", "web")[1]
        assert run(capsys, "job", "history", "-diff-tag=a", "-diff-version=1", "web")[0] == 1


@pytest.mark.parametrize("recovers", [True, False])
def test_the_unhealthy_allocation_restarts_first_and_must_pass_its_checks(
    capsys, monkeypatch, recovers
):
    update = {"HealthCheck": "checks", "HealthyDeadline": 60 * 10**9 if recovers else 1}
    group = {**JOB["TaskGroups"][0], "Services": [{"Name": "web"}], "Update": update}
    job = {**JOB, "TaskGroups": [group]}
    healthy, sick = alloc(1, Job=job), alloc(3, Job=job)
    failing, passing = [{"ServiceName": "web", "Status": "failure"}], [{"ServiceName": "web"}]
    sick_services = f"GET /v1/allocation/{sick['ID']}/services"
    responses = routes(healthy, sick) | {
        "GET /v1/job/web": job,
        f"GET /v1/allocation/{healthy['ID']}/services": passing,
        sick_services: sequence(failing, failing, [], passing),
    }
    with fake_agent(responses, monkeypatch) as agent:
        status, _, err = run(capsys, "job", "restart", "-on-error=fail", "web")
    assert (status, restarted(agent)) == ((0, [3, 1]) if recovers else (1, [3]))
    assert [name for name, _, _ in agent.requests].count(sick_services) == (4 if recovers else 2)
    assert recovers or 'the checks of service "web" are not passing' in err
