"""Allocations are eventually cleaned up despite failures, agent crashes and full disks."""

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
    """Local state that can simulate a full disk."""

    full = False

    async def put_alloc(self, alloc: Any, *, since_ns: int) -> None:
        self._raise_if_full()
        await super().put_alloc(alloc, since_ns=since_ns)

    async def put_task(self, alloc_id: str, task: str, record: TaskRecord) -> None:
        self._raise_if_full()
        await super().put_task(alloc_id, task, record)

    async def put_hook(self, alloc_id: str, task: str, hook: str, state: bytes) -> None:
        self._raise_if_full()
        await super().put_hook(alloc_id, task, hook, state)

    async def delete_alloc(self, alloc_id: str) -> None:
        self._raise_if_full()
        await super().delete_alloc(alloc_id)

    def _raise_if_full(self) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "no space left on device")


async def test_an_exited_task_is_destroyed_after_an_agent_crash(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World()
    world.driver.script("task", Script(runs_s=1.0))
    alloc = allocation(kind="batch")
    destroy_called = asyncio.Event()

    async def hang(_: str) -> None:
        destroy_called.set()
        await asyncio.get_running_loop().create_future()

    with monkeypatch.context() as broken:
        broken.setattr(world.driver, "destroy", hang)
        async with world.running():
            world.servers.want(alloc)
            await destroy_called.wait()
    assert list(world.driver.processes) == [f"{alloc.id}/task"]
    async with world.running():
        await world.servers.until(lambda: not world.driver.processes)


async def test_a_failed_destroy_is_retried(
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


async def test_the_last_task_is_destroyed_despite_concurrent_sibling_updates() -> None:
    world = World()
    # Writes are slow, so other tasks run during them.
    world.state = ProcessStorage(SeededEntropy(1), DamageableState(), HostDirectories()).state
    world.driver.script("one", Script(runs_s=1.0))
    world.driver.script("two", Script(runs_s=1.0))
    alloc = allocation(task("one"), task("two"), kind="batch")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
        assert not world.driver.processes


async def test_failed_hook_cleanup_is_retried() -> None:
    world = World()
    trail: list[str] = []
    hook = RecordingAllocHook("net", trail, fails={"stop"})
    alloc = allocation()
    async with world.running(hooks=HookOrder(allocs=(hook,))):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: trail.count("stop net") == 3)
        assert hook.created
        hook.fails = set()
        await world.servers.until(lambda: not hook.created)


async def test_a_purged_allocation_is_kept_until_hook_cleanup_succeeds() -> None:
    world = World()
    trail: list[str] = []
    hook = RecordingAllocHook("net", trail, fails={"stop"})
    alloc = allocation()
    async with world.running(hooks=HookOrder(allocs=(hook,))) as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.forget(alloc.id)
        await world.servers.until(lambda: trail.count("stop net") == 3)
        assert hook.created
        assert agent.sync.runners
        hook.fails = set()
        await world.servers.until(lambda: not agent.sync.runners)
        assert not hook.created


async def test_allocations_stop_and_are_removed_on_a_full_disk() -> None:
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


async def test_unsaved_task_state_is_written_once_the_disk_has_space() -> None:
    world = World()
    world.state = state = FullState()
    world.driver.script("task", Script(start_s=1.0))
    world.driver.script("short", Script(start_s=1.0, runs_s=1.0))
    service, batch = allocation(number=1), allocation(task("short"), number=2, kind="batch")
    async with world.running():
        world.servers.want(service)
        world.servers.want(batch)
        await asyncio.sleep(1.0)
        state.full = True
        await world.servers.until(lambda: world.servers.status(batch.id) == "complete")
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
