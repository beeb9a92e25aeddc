"""The result that a command reports for a rollout."""

import pytest

from nomadpy.api_client.views import view
from nomadpy.cli.commands import importing
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.cli.progress.follow import Follower
from nomadpy.cli.progress.stacks import _PrintedRollout
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.stacks.release import ReleaseResponse
from nomadpy.stacks.releases.submission import as_registrations
from tests.support.cli.faking import fake_agent, sequence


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


@pytest.mark.parametrize(
    ("result", "status"),
    [({"Status": "deployed"}, 0), ({"Status": "failed", "Failure": {"Reason": "It crashed"}}, 1)],
)
def test_a_rollout_has_the_result_of_its_release_in_another_region(
    monkeypatch, capsys, result, status
):
    release = {"ID": "r", "Namespace": "default", "Stack": "shop"}
    routes = {"GET /v1/release/r": sequence(release, release | result | {"Phase": "done"})}
    response = view(ReleaseResponse, {"OtherRegions": {"west": release}})
    with fake_agent(routes, monkeypatch) as agent:
        call = Call(Options({}), [])
        registered = as_registrations([JobText("j", "default", "", {})], response)
        assert _PrintedRollout(call, "none").follow(registered) == status
        call.client.close()
    assert [query["region"] for query, _ in agent.requests_to("GET /v1/release/r")] == ["west"] * 2
    assert ('failed in region "west". It crashed.' in capsys.readouterr().err) == bool(status)
