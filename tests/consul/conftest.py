"""The agents that the Consul tests share."""

import pytest

from tests.support.consul.agents import dev_agent


@pytest.fixture(scope="module")
def agent():
    with dev_agent() as running:
        yield running
