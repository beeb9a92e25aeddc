"""What an allocation leaves is removed in the end: after failures, after deaths of the agent, and with a full disk."""

from __future__ import annotations

import asyncio
import errno
from typing import Any

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.garbage_collector import GarbageLimits
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.agent.runner.task_machine import TaskRecord
from nomadpy.agent.state.local_state import MemoryState
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.simulator.real_agents.scripted_tasks import Script
from nomadpy.simulator.real_agents.storage import (
    DamageableState,
    HostDirectories,
    ProcessStorage,
)
from tests.support.agent.agent_world import World, allocation, task
from tests.support.agent.hook_world import RecordingAllocHook


class FullState(MemoryState):
    """Its disk can be full."""

    full = False

    async def put_alloc(self, alloc: Any, *, since_ns: int) -> None:
        self._need_room()
        await super().put_alloc(alloc, since_ns=since_ns)

    async def put_task(self, alloc_id: str, task: str, record: TaskRecord) -> None:
        self._need_room()
        await super().put_task(alloc_id, task, record)

    async def put_hook(self, alloc_id: str, task: str, hook: str, state: bytes) -> None:
        self._need_room()
        await super().put_hook(alloc_id, task, hook, state)

    async def delete_alloc(self, alloc_id: str) -> None:
        self._need_room()
        await super().delete_alloc(alloc_id)

    def _need_room(self) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "no space left on device")


async def test_a_task_is_removed_from_its_driver_when_the_agent_died_between_its_end_and_that(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World()
    world.driver.script("task", Script(runs_s=1.0))
    alloc = allocation(kind="batch")
    asked = asyncio.Event()

    async def hang(_: str) -> None:
        asked.set()
        await asyncio.get_running_loop().create_future()

    with monkeypatch.context() as broken:
        broken.setattr(world.driver, "destroy", hang)
        async with world.running():
            world.servers.want(alloc)
            await asked.wait()
    assert list(world.driver.processes) == [f"{alloc.id}/task"]
    async with world.running():
        await world.servers.until(lambda: not world.driver.processes)


async def test_a_task_that_its_driver_does_not_remove_at_once_is_removed_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World()
    world.driver.script("task", Script(runs_s=1.0))
    destroy, failures = world.driver.destroy, [1, 2, 3]

    async def busy(task_id: str) -> None:
        if failures:
            failures.pop()
            raise DriverError("removal is in progress")
        await destroy(task_id)

    monkeypatch.setattr(world.driver, "destroy", busy)
    alloc = allocation(kind="batch")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
        assert world.driver.processes
        await world.servers.until(lambda: not world.driver.processes)


async def test_the_last_task_to_end_is_removed_though_others_of_its_group_wake_the_allocation() -> (
    None
):
    world = World()
    # Its writes take a moment, in which others go on.
    world.state = ProcessStorage(SeededEntropy(1), DamageableState(), HostDirectories()).state
    world.driver.script("one", Script(runs_s=1.0))
    world.driver.script("two", Script(runs_s=1.0))
    alloc = allocation(task("one"), task("two"), kind="batch")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
        assert not world.driver.processes


async def test_a_hook_that_cannot_undo_its_work_is_asked_again() -> None:
    world = World()
    trail: list[str] = []
    hook = RecordingAllocHook("net", trail, fails={"stop"})
    alloc = allocation()
    async with world.running(hooks=HookOrder(allocs=(hook,))):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: trail.count("stop net") == 3)
        assert hook.made
        hook.fails = set()
        await world.servers.until(lambda: not hook.made)


async def test_what_a_hook_cannot_undo_keeps_an_allocation_that_servers_have_forgotten() -> None:
    world = World()
    trail: list[str] = []
    hook = RecordingAllocHook("net", trail, fails={"stop"})
    alloc = allocation()
    async with world.running(hooks=HookOrder(allocs=(hook,))) as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.forget(alloc.id)
        await world.servers.until(lambda: trail.count("stop net") == 3)
        assert hook.made
        assert agent.sync.runners
        hook.fails = set()
        await world.servers.until(lambda: not agent.sync.runners)
        assert not hook.made


async def test_with_a_full_disk_allocations_stop_and_go_all_the_same() -> None:
    world = World()
    world.state = state = FullState()
    alloc = allocation()
    hooks = HookOrder(allocs=(RecordingAllocHook("net", []),))
    async with world.running(garbage=GarbageLimits(interval_s=10.0), hooks=hooks) as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        state.full = True
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
        world.servers.forget(alloc.id)
        await world.servers.until(lambda: not agent.sync.runners)
        assert await state.allocs()
        state.full = False
        await asyncio.sleep(10.0)
        assert not await state.allocs()


async def test_what_a_full_disk_did_not_take_of_a_task_is_stored_when_there_is_room() -> None:
    world = World()
    world.state = state = FullState()
    world.driver.script("task", Script(start_s=1.0))
    world.driver.script("short", Script(start_s=1.0, runs_s=1.0))
    lives, ends = allocation(number=1), allocation(task("short"), number=2, kind="batch")
    async with world.running():
        world.servers.want(lives)
        world.servers.want(ends)
        await asyncio.sleep(1.0)
        state.full = True
        await world.servers.until(lambda: world.servers.status(ends.id) == "complete")
        assert [r.tasks and r.tasks.popitem()[1].state.state for r in await state.allocs()] == [
            "pending",
            "pending",
        ]
        state.full = False
        await asyncio.sleep(5.0)
        stored = [next(iter(record.tasks.values())) for record in await state.allocs()]
        assert [record.state.state for record in stored] == ["running", "dead"]
        assert stored[0].handle is not None


async def test_a_plugins_task_is_killed_if_its_start_raised_after_launching_it(monkeypatch):
    world, alloc = World(), allocation()
    start = world.driver.start

    async def start_and_fail(config):
        await start(config)
        raise OSError(errno.EBUSY, "Device or resource busy")

    monkeypatch.setattr(world.driver, "start", start_and_fail)
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    assert world.driver.started
    assert not world.driver.processes


async def test_a_task_does_not_restart_until_its_previous_attempt_is_confirmed_gone():
    world, alloc = World(), allocation(task(attempts=20))
    world.driver.script("task", Script(runs_s=1.0), Script())
    is_down = True

    async def purge_task(*_):
        if is_down:
            raise DriverError("docker is not responding")

    world.driver.purge_task = purge_task
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: "cannot confirm" in str(world.servers.reported))
        assert len(world.driver.started) == 1
        is_down = False
        await world.servers.until(lambda: len(world.driver.started) == 2)


@pytest.mark.parametrize(
    ("access_mode", "overlaps"), [("", False), ("single-node-multi-writer", True)]
)
async def test_a_writer_waits_for_a_stopping_writer_unless_they_share(access_mode, overlaps):
    world = World()
    volume = VolumeRequest(name="data", type="host", source="data", access_mode=access_mode)
    group = {"volumes": {"data": volume}}
    old, new = allocation(task("old"), group=group), allocation(task("new"), number=2, group=group)
    world.driver.script("old", Script(stop_s=4.0))
    async with world.running():
        world.servers.want(old)
        await world.servers.until(world.driver.live)
        world.servers.forget(old.id)
        world.servers.want(new)
        await world.servers.until(lambda: "new" in world.driver.live())
        assert ("old" in world.driver.live()) == overlaps
