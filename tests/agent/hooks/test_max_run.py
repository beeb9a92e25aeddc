"""Batch allocations are stopped when they exceed their maximum run time."""

import asyncio

from nomadpy.models.allocations.allocation import TaskState
from tests.support.agent.agent_world import SECOND, World, allocation, task


def started(state: TaskState) -> bool:
    return any(event.type == "Started" for event in state.events or [])


async def test_an_allocation_that_runs_too_long_is_complete_without_its_last_task() -> None:
    world = World()
    tasks = (task("work"), task("last", hook="poststop"))
    alloc = allocation(*tasks, kind="batch", group={"max_run_duration": 30 * SECOND})
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    seen = world.servers.reported[alloc.id]
    assert seen.client_description == "allocation exceeded max_run_duration"
    states = seen.task_states or {}
    assert started(states["work"])
    assert not started(states["last"])
    assert world.driver.live() == []


async def test_agent_downtime_counts_and_a_new_limit_applies_immediately() -> None:
    world = World()
    alloc = allocation(kind="batch", group={"max_run_duration": 30 * SECOND})
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.change(alloc.id, job=allocation(group={"max_run_duration": 90 * SECOND}).job)
        await asyncio.sleep(45)
        assert world.driver.live() == ["task"]
    await asyncio.sleep(60)
    assert world.driver.live() == ["task"]
    async with world.running():
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete", within_s=10)


async def test_an_allocation_without_a_limit_keeps_running() -> None:
    world = World()
    alloc = allocation(kind="batch")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        await asyncio.sleep(10_000)
        assert world.driver.live() == ["task"]
