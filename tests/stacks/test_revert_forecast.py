"""A plan shows the servers' prediction of what would not be reverted."""

from unittest import mock

import pytest

from nomadpy.api_client.errors import ApiError
from nomadpy.importers.jobs.stack import Stack
from nomadpy.stacks.apply import CheckedStack
from nomadpy.stacks.plan import JobChange, Scope, StackPlan
from nomadpy.stacks.releases.forecast import forecast_revert
from nomadpy.stacks.reporting.plan_summary import describe_services


def plan_with(reply):
    client = mock.Mock(**{"put.side_effect": [reply]})
    checked = CheckedStack(Stack("shop", [], [], []), [])
    forecast = forecast_revert(client, "default", checked)
    assert client.put.call_args.args[1]["DryRun"]
    state = mock.Mock(jobs={"shop-web": {}}, specs=[])
    state.name = "shop"
    changes = [JobChange("shop-web", "update", [])]
    return StackPlan(changes, Scope(), state, checked, forecast=forecast)


@pytest.mark.parametrize("describe", [StackPlan.describe, describe_services])
@pytest.mark.parametrize(
    ("reply", "last_line"),
    [
        (
            {"NotReverted": {"shop-web": "its volumes have changed"}},
            "    is not reverted if the release fails, because its volumes have changed",
        ),
        (
            {"RevertObstacle": "a job policy rejects it"},
            "Nothing is reverted if the release fails, because a job policy rejects it.",
        ),
        ({"Warnings": {}}, "web: update"),
        (ApiError(403, "Permission denied", "submitting the release"), "web: update"),
    ],
)
def test_a_plan_says_only_what_the_servers_predict(describe, reply, last_line):
    assert describe(plan_with(reply)).endswith(last_line)


def test_a_plan_does_not_speak_of_reverting_an_unchanged_service():
    plan = plan_with({"NotReverted": {"shop-web": "its volumes have changed"}})
    plan.changes[:] = [JobChange("shop-web", "unchanged", [])]
    assert "keeps an earlier release's changes even if this one fails" in plan.describe()
