"""How `up` judges a task that has no deployment, when the servers hear from its node late."""

import time

import pytest

from nomadpy.cli.commands import importing
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.cli.progress.follow import Follower
from nomadpy.cli.progress.stacks import _PrintedRollout
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.stacks.releases import without_leader
from tests.support.cli.faking import fake_agent, sequence


def listed(status="running", **task):
    state = {"State": "running", "Failed": False, "Restarts": 0} | task
    alloc = {"ID": "a", "Namespace": "default", "DesiredStatus": "run", "JobVersion": 0}
    return alloc | {"ClientStatus": status, "CreateIndex": 5, "TaskStates": {"t": state}}


@pytest.mark.parametrize("evaluation_index", [4, 6], ids=["first run", "rerun"])
@pytest.mark.parametrize(
    ("reports", "on_node", "status"),
    [
        ([listed()], {"t": {}}, 0),
        ([listed(), listed(), listed("complete", State="dead")], {}, 0),
        ([listed(), listed(), listed("failed", State="dead")], {}, 1),
        ([listed(State="dead", Failed=True)], {}, 1),
        ([listed(Restarts=count) for count in range(9)], {}, 1),
    ],
)
def test_a_task_is_up_only_if_its_node_agrees(
    monkeypatch, evaluation_index, reports, on_node, status
):
    monkeypatch.setattr(without_leader, "SETTLE_S", 0)
    lists = ([alloc | {"ModifyTime": time.time_ns()}] for alloc in reports)
    routes = {
        "GET /v1/job/j/allocations": sequence(*lists),
        "GET /v1/client/allocation/a/stats": {"Tasks": on_node},
    }
    with fake_agent(routes, monkeypatch):
        call, job = Call(Options({}), []), JobText("j", "default", "", {})
        response = JobRegisterResponse(eval_create_index=evaluation_index)
        assert (
            without_leader._started(_PrintedRollout(call, "none"), job, response, to_end=False)
            == status
        )
        call.client.close()


@pytest.mark.parametrize(
    ("state", "deployment", "status"),
    [
        ("failing", {"Status": "failed", "JobSpecModifyIndex": 7}, 1),
        ("degraded", {"Status": "failed", "JobSpecModifyIndex": 7}, 1),
        ("healthy", {"Status": "failed", "JobSpecModifyIndex": 7}, 0),
        ("failing", {"Status": "failed", "JobSpecModifyIndex": 3}, 0),
        ("failing", {"Status": "successful", "JobSpecModifyIndex": 7}, 0),
    ],
)
def test_repeating_a_failed_import_fails_until_the_job_recovers(
    monkeypatch, capsys, state, deployment, status
):
    monkeypatch.setattr(Follower, "evaluation", lambda *_: 0)
    routes = {
        "GET /v1/job/j/health": {"State": state, "Reason": "it crashed"},
        "GET /v1/job/j/deployment": deployment,
    }
    with fake_agent(routes, monkeypatch):
        call, job = Call(Options({}), []), JobText("j", "default", "", {})
        assert importing._follow(call, job, {"EvalID": "e", "JobModifyIndex": 7}) == status
        call.client.close()
    assert ("it crashed" in capsys.readouterr().err) == (state != "healthy")
