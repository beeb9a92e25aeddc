"""Telling an external stop from a container's own exit."""

from types import SimpleNamespace

import pytest

from nomadpy.agent.drivers.docker.exit_status import _was_stopped
from nomadpy.runtime.clock import SystemClock

MS = 10**6


@pytest.mark.parametrize("delay_ms", [-50, 50])
async def test_a_stop_signal_counts_even_if_docker_records_it_after_the_exit(delay_ms):
    ended_ns = SystemClock.now_ns() - 100 * MS

    async def signals_sent(_container, since_ns, until_ns):
        assert until_ns <= SystemClock.now_ns(), "Docker would hold the response until then"
        return {"15"} if since_ns <= ended_ns + delay_ms * MS <= until_ns else set()

    engine = SimpleNamespace(signals_sent=signals_sent)
    assert await _was_stopped(engine, SimpleNamespace(container="web"), ended_ns)
