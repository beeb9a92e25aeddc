"""A rollback that has nothing to do succeeds only if the stack works."""

from unittest import mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.models.jobs.health import FAILING_REQUESTS, JobHealth
from nomadpy.models.jobs.job import JobListStub
from nomadpy.models.stacks.history import DEPLOYED, Release
from nomadpy.stacks.history import History
from nomadpy.stacks.operations import rollback


def plan_with(health):
    state = mock.Mock(jobs={}, specs=[], namespace="default")
    state.name = "shop"
    history = History([Release(2, 0, DEPLOYED, "", {})], {})
    with mock.patch.multiple(
        rollback,
        require_history=lambda *_: (state, history),
        stack_jobs=lambda *_: [JobListStub(id="web", type="service", health=health)],
        format_command=lambda *_, **__: "the command",
    ):
        return rollback.plan_rollback(mock.Mock(), "shop", 2)


@pytest.mark.parametrize(
    "health",
    [
        JobHealth(state="degraded", reason="why", reason_code=FAILING_REQUESTS),
        JobHealth(state="failing", reason="why", desired=1),
    ],
)
def test_it_fails_while_a_service_does(health):
    with pytest.raises(CliError, match=r'Job "web" is \w+: why.\s+Stack "shop" is already on'):
        plan_with(health)


def test_it_succeeds_if_the_services_are_healthy():
    assert plan_with(JobHealth(state="healthy", running=1, desired=1)) is None
