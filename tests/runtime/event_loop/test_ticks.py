"""Periodic checks wake the event loop together."""

import asyncio
from unittest import mock

import pytest

from nomadpy.runtime.event_loop.fair_selector import FairLoop
from nomadpy.runtime.event_loop.ticks import next_tick


@pytest.mark.parametrize(("now_s", "interval_s"), [(9.25, 1), (9.75, 0.5), (9, 1), (6.5, 5)])
def test_checks_with_different_phases_and_intervals_share_a_wakeup(now_s, interval_s):
    with asyncio.Runner(loop_factory=FairLoop) as runner, mock.patch("asyncio.sleep") as sleep:
        runner.get_loop().time = lambda: now_s
        runner.run(next_tick(interval_s))
    sleep.assert_awaited_once_with(10 - now_s)
