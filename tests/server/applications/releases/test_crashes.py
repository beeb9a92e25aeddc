"""During its watch, a release fails for the crashes that its own code causes, and for no other exit."""

import asyncio

import pytest

from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.allocations.task_failure import HOST_SHORTAGE
from tests.support.server.release_world import service, stack

OOM = {"exit_code": 137, "details": {"oom_killed": "true"}}


async def end_repeatedly(app, times, before="Started", **fields):
    [alloc] = app.node.wanted()
    events = []
    for restarts in range(1, times + 1):
        await asyncio.sleep(5)
        now_ns = app.world.leader.server.core.clock.now_ns()
        events += [TaskEvent(type=before), TaskEvent(type="Terminated", time=now_ns, **fields)]
        state = TaskState(state="running", restarts=restarts, events=events[-4:])
        await app.node.report(alloc, tasks={"task": state})


async def final_status(app):
    await asyncio.sleep(70)
    await app.world.sync_until([app], lambda: app.release.phase == "done")
    await app.obey()
    return (await app.history())[-1], app.running()


@pytest.mark.parametrize(
    ("times", "exit_event", "fails"),
    [
        (3, {"exit_code": 1}, True),
        (3, {"signal": 11}, True),
        (3, OOM, True),
        (2, {"exit_code": 1}, False),
        (5, {"exit_code": 0}, False),
        (5, {"exit_code": 137}, False),
        (5, {"signal": 15}, False),
        (5, OOM | {"message": HOST_SHORTAGE}, False),
        (5, {"exit_code": 1, "before": "Restart Signaled"}, False),
    ],
)
async def test_only_repeated_crashes_fail_a_deployed_release(times, exit_event, fails):
    async with stack() as app:
        for version in (1, 2):
            assert (await app.up(service("worker", version))).status == "deployed"
        await end_repeatedly(app, times, **exit_event)
        expected = ("failed", [("worker", 1)]) if fails else ("deployed", [("worker", 2)])
        assert await final_status(app) == expected


async def test_a_service_that_crashed_before_neither_fails_nor_passes_the_release():
    async with stack() as app:
        await app.up(service("worker", 1))
        await end_repeatedly(app, 1, exit_code=1)
        await app.up(service("worker", 2))
        await end_repeatedly(app, 5, exit_code=1)
        await asyncio.sleep(90)
        assert await final_status(app) == ("deployed", [("worker", 2)])
        assert app.release.verdict == "unknown"


async def test_an_unchanged_up_does_not_end_the_watch_for_crashes():
    async with stack() as app:
        for version in (1, 2, 2):
            await app.up(service("worker", version))
        await end_repeatedly(app, 3, exit_code=1)
        assert await final_status(app) == ("failed", [("worker", 1)])
