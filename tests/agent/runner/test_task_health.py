"""A task's built-in health check during a deployment, in a full agent on virtual time."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from nomadpy.models.jobs.job import UpdateStrategy
from nomadpy.simulator.real_agents.scripted_tasks import ScriptedDriver
from tests.support.agent.agent_world import SECOND, World, allocation, task


class HealthCheckDriver(ScriptedDriver):
    """A driver whose task checks pass after `passes_s`."""

    def __init__(self, passes_s: float) -> None:
        super().__init__()
        self.passes_s = passes_s
        self.reason = "exit code 1: refused"

    def failing_check(self, task_id: str) -> str:
        return self.reason

    async def notices(self, task_id: str) -> AsyncIterator[str]:
        await asyncio.sleep(self.passes_s)
        self.reason = ""
        yield "passes"


@pytest.mark.parametrize(
    ("health_check", "passes_s", "healthy_after_s", "reason"),
    [
        ("checks", 30, 40, ""),
        (
            "checks",
            300,
            60,
            'Health check of task "task" (exit code 1: refused) not passing by healthy_deadline of 1m0s',
        ),
        ("task_states", 300, 10, ""),
    ],
)
async def test_the_check_applies_only_if_the_job_uses_checks(
    health_check: str, passes_s: float, healthy_after_s: float, reason: str
) -> None:
    world = World()
    world.driver = HealthCheckDriver(passes_s)
    update = UpdateStrategy(
        health_check=health_check, min_healthy_time=10 * SECOND, healthy_deadline=60 * SECOND
    )
    async with world.running():
        alloc = allocation(task(), group={"update": update}, deployment_id="d")
        world.servers.want(alloc)
        started_at = asyncio.get_running_loop().time()
        await world.servers.until(
            lambda: (report := world.servers.reported.get(alloc.id)) and report.deployment_status
        )
        elapsed_s = asyncio.get_running_loop().time() - started_at
        report = world.servers.reported[alloc.id]
    assert report.deployment_status is not None
    assert report.deployment_status.healthy is not bool(reason)
    assert healthy_after_s <= elapsed_s < healthy_after_s + 3
    assert report.task_states is not None
    last = (report.task_states["task"].events or [])[-1]
    assert not reason or last.message == reason
