"""Checks wake the agent in small batches, and do not probe a task that has not started."""

import asyncio
import contextlib
from collections import Counter

import pytest

from nomadpy.agent.services.addresses import Place
from nomadpy.agent.services.check_rules import CheckSpec, Outcome
from nomadpy.agent.services.checks import Check, Checks
from nomadpy.models.jobs.service import ServiceCheck
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.units import SECOND
from nomadpy.simulator.loop import SimClock


async def run_times(count, interval_s, status, **options):
    """Return the number of runs at each time, over three intervals."""
    loop, times = asyncio.get_running_loop(), Counter()
    clock, started_s = SimClock(loop), loop.time()
    checks = Checks(clock, SeededEntropy(1))
    definition = ServiceCheck(interval=interval_s * SECOND)
    spec = CheckSpec(id="", service="", alloc="", task="", definition=definition)

    def read():
        times[loop.time() - started_s] += 1
        return Outcome(status=status, output="")

    options |= dict.fromkeys(("script", "changed", "restart"), lambda: None)
    options |= {"record": checks.first(spec), "began_s": clock.monotonic(), "read": read}
    checks.start([Check(spec, Place(host_ip=""), **options) for _ in range(count)], spread=True)
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(checks.run(), 3 * interval_s)
    return times


@pytest.mark.parametrize("count", [100, 1000])
async def test_checks_run_in_small_batches_at_their_interval(count):
    times = await run_times(count, 10, "success")
    batches = [runs for time_s, runs in times.items() if time_s > 10]
    assert sum(batches) == pytest.approx(2 * count, rel=0.1)
    assert len(batches) < sum(batches) / 8
    assert max(batches) < 40


async def test_a_failing_check_gets_extra_runs_only_while_a_task_runs():
    waiting = await run_times(1, 60, "failure", may_respond=lambda: False)
    running = await run_times(1, 60, "failure")
    assert waiting.total() == 3 < running.total()


@pytest.mark.parametrize(
    ("is_elected", "load", "silent_s", "fails"),
    [(True, 1000, 22, False), (True, 1000, 45, True), (True, 0, 22, True), (False, 1000, 22, True)],
)
async def test_an_overloaded_host_keeps_its_primary_through_short_timeouts(
    monkeypatch, is_elected, load, silent_s, fails
):
    monkeypatch.setattr("os.getloadavg", lambda: (load, 0, 0))
    loop = asyncio.get_running_loop()
    clock, started_s, statuses = SimClock(loop), loop.time(), set()

    async def respond(_probes, _spec):
        await asyncio.sleep(60 if 10 < loop.time() - started_s < 10 + silent_s else 0)
        return Outcome(status="success", output="")

    monkeypatch.setattr("nomadpy.agent.services.probes.Probes._connect", respond)
    checks = Checks(clock, SeededEntropy(1))
    spec = CheckSpec(
        **dict.fromkeys(("id", "service", "alloc", "task"), ""),
        inside="namespace",
        definition=ServiceCheck(type="tcp", interval=SECOND, timeout=5 * SECOND),
        is_elected=is_elected,
    )
    check = Check(
        spec,
        Place(host_ip=""),
        record=checks.first(spec),
        began_s=clock.monotonic(),
        script=lambda: None,
        restart=print,
        changed=lambda: statuses.add(check.record.status),
    )
    checks.start([check], spread=False)
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(checks.run(), 70)
    assert statuses == ({"success", "failure"} if fails else {"success"})
