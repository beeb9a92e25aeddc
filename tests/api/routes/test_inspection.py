"""The routes that inspect an agent."""

from __future__ import annotations

import pytest

from nomadpy.runtime.errors import UnsupportedError
from tests.support.api.serving import FakeCaller, serving

pytestmark = pytest.mark.real_time


async def test_doctor_explains_that_an_older_agent_must_be_upgraded() -> None:
    unknown = UnsupportedError("rpc method 'Client.Doctor' is not served by this node")
    async with serving(FakeCaller(Client__Doctor=unknown)) as api:
        status, _, body = await api.request("GET", "/v1/agent/doctor?node_id=n1")
    assert status == 501
    assert b"older version; upgrade it" in body
