"""An agent restart changes the status of a service only if its checks say so."""

import asyncio

import pytest

from nomadpy.agent.runner.task_setup import TaskSetup
from tests.agent.services.test_services import CheckResults, check, placed, rows, service
from tests.support.agent.agent_world import SECOND, World


def database(**primary):
    """As in a PostgreSQL member, one of the first two services always fails."""
    return [
        service("primary", checks=[check("primary", interval=2 * SECOND, **primary)]),
        service("replica", checks=[check("replica", interval=SECOND)]),
        service("monitor", checks=[check("monitor", interval=300 * SECOND)]),
    ]


def statuses(world):
    return {name: row.status for name, row in rows(world).items()}


@pytest.fixture
def results(monkeypatch):
    results = CheckResults(monkeypatch)
    results.statuses["replica"] = "failure"
    return results


async def stopped_agent_with(services):
    world = World()
    async with world.running():
        world.servers.want(placed(group={"services": services}))
        await asyncio.sleep(20)
    return world


async def assert_a_restart_changes_nothing(world, seconds=8):
    async with world.running():
        for _ in range(20 * seconds):
            assert statuses(world) == {"primary": "", "replica": "failure", "monitor": ""}
            await asyncio.sleep(0.05)


@pytest.mark.parametrize(
    "options", [{}, {"initial_status": "critical"}, {"success_before_passing": 3}]
)
async def test_a_failing_service_does_not_withdraw_the_others(results, options):
    world = await stopped_agent_with(database(**options))
    for _ in range(3):
        await assert_a_restart_changes_nothing(world)


async def test_a_task_that_is_slow_to_report_keeps_its_services(results, monkeypatch):
    world = await stopped_agent_with(database())
    environment = TaskSetup.environment

    async def slow_environment(self):
        await asyncio.sleep(12)
        return await environment(self)

    monkeypatch.setattr(TaskSetup, "environment", slow_environment)
    await assert_a_restart_changes_nothing(world, seconds=45)


async def test_a_failover_during_the_restart_does_not_wait_for_the_slowest_check(results):
    world = await stopped_agent_with(database())
    results.statuses = {"primary": "failure"}
    async with world.running():
        await asyncio.sleep(3)
        assert statuses(world) == {"primary": "failure", "replica": "", "monitor": ""}


async def test_a_service_that_the_servers_dropped_does_not_wait_for_a_long_interval(results):
    world = await stopped_agent_with(database()[2:])
    world.servers.lose_services()
    async with world.running():
        await asyncio.sleep(12)
        assert statuses(world) == {"monitor": ""}
