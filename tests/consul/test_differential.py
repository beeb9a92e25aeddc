"""The built-in API responds as a real Consul does. See tests/support/consul/differential.py."""

import pytest

from tests.support.consul.agents import real_consul
from tests.support.consul.differential import differences, recording_of, scenarios, transcript_of

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def real():
    with real_consul() as client:
        yield client


@pytest.mark.parametrize("name", scenarios())
def test_our_responses_match_the_recorded_ones(agent, name):
    mismatches = differences(recording_of(name), transcript_of(name, agent.consul, is_real=False))
    assert not mismatches, "\n".join(mismatches)


@pytest.mark.long
@pytest.mark.parametrize("name", scenarios())
def test_a_real_consul_still_responds_as_recorded(real, name):
    mismatches = differences(recording_of(name), transcript_of(name, real, is_real=True))
    assert not mismatches, "\n".join(mismatches)


@pytest.mark.parametrize(
    "change",
    [
        {"status": 404},
        {"headers": {}},
        {"json": {"web": [{"Port": 81}]}},
        {"json": {"web": [{}]}},
        {"json": {"web": None}},
        {"json": {"web": [{"Port": 80}], "db": []}},
    ],
)
def test_the_comparison_reports_a_changed_response(change):
    recorded = {
        "request": "GET /",
        "status": 200,
        "headers": {"x-consul-index": "<ignored>"},
        "json": {"web": [{"Port": 80}]},
    }
    assert differences([recorded], [dict(recorded)]) == []
    assert differences([recorded], [recorded | change])
