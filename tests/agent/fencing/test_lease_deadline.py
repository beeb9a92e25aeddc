"""A lease counts from when it was requested, because the servers may have started counting right then."""

import asyncio
from unittest.mock import Mock

import pytest

from nomadpy.agent.fencing import lease
from nomadpy.models.calls import LeaseReply
from nomadpy.runtime.errors import UnreachableError


@pytest.mark.parametrize("delay_s", [0, 8])
async def test_a_delayed_grant_does_not_extend_the_lease(monkeypatch, delay_s):
    monkeypatch.setattr(lease, "lease_s", lambda _: 20.0)
    now = asyncio.get_running_loop().time
    runner = Mock(tasks={}, definitions=list, restored=asyncio.Event())
    runner.restored.set()
    requested = []

    async def renew(*_):
        requested.append(now())
        if len(requested) > 1:
            raise UnreachableError("cut off")
        await asyncio.sleep(delay_s)
        return LeaseReply(granted=True)

    held = lease.AllocLease(Mock(watchdogs=None, clock=Mock(monotonic=now)), runner, renew)
    assert not held.allows_start
    running = asyncio.create_task(held.run())
    await held.wait()
    await running
    runner.fence.assert_called_once()
    assert now() - requested[0] == pytest.approx(20, abs=0.01)
    assert not held.allows_start
