"""Passing allocated devices to tasks, in a full agent with a scripted driver."""

import json

import msgspec

from nomadpy.agent.devices.base import DeviceError
from nomadpy.agent.devices.manager import Devices
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import NodeRead
from nomadpy.models.jobs.resources import AllocatedDeviceResource
from nomadpy.models.nodes.node import NodeDevice
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import LoopClock, World, allocation, kinds, task
from tests.support.agent.device_world import ScriptedPlugin, allocated_devices


def with_devices(alloc: Allocation, *devices: AllocatedDeviceResource) -> Allocation:
    """Return the allocation with devices assigned to its first task."""
    resources = alloc.allocated_resources
    assert resources is not None
    tasks = dict(resources.tasks or {})
    name = next(iter(tasks))
    tasks[name] = msgspec.structs.replace(tasks[name], devices=list(devices))
    return msgspec.structs.replace(
        alloc, allocated_resources=msgspec.structs.replace(resources, tasks=tasks)
    )


async def test_a_task_starts_with_the_variables_and_nodes_of_its_devices() -> None:
    world, plugin = World(), ScriptedPlugin("X", "a", "b")
    # A job cannot claim other jobs' devices.
    device_task = task("task", env={"OF_X": "all", "COPY": "${NOMAD_DEVICE_ACME_GPU_T4}"})
    alloc = with_devices(allocation(device_task, task("other")), allocated_devices("b"))
    async with world.running(devices=Devices([plugin], LoopClock())):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    config, other = sorted(world.driver.configs, key=lambda started: started.task != "task")
    assert config.env["OF_X"] == "1"
    assert config.env["NOMAD_DEVICE_ACME_GPU_T4"] == config.env["COPY"] == "b"
    assert [device.host_path for device in config.devices] == ["/dev/X"]
    assert config.device_env == {"NOMAD_DEVICE_ACME_GPU_T4": "b", "OF_X": "1"}
    assert (other.devices, other.device_env) == ([], {})
    assert "OF_X" not in other.env


async def test_a_failed_reservation_is_retried_by_the_restart_policy() -> None:
    world, plugin = World(), ScriptedPlugin("X", "a")
    plugin.reserve_error = DeviceError("the firmware sleeps")
    alloc = with_devices(allocation(task(attempts=5, delay_s=2.0)), allocated_devices("a"))
    async with world.running(devices=Devices([plugin], LoopClock())):
        world.servers.want(alloc)
        await world.servers.until(lambda: len(plugin.reserved) == 2)
        plugin.reserve_error = None
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    assert world.driver.started == ["task"]
    seen = world.servers.reported[alloc.id]
    assert kinds(seen)[:3] == ["Received", "Task Setup", "Task hook failed"]
    events = (seen.task_states or {})["task"].events or []
    assert events[2].display_message == "failed to reserve devices: the firmware sleeps"


async def test_a_permanent_error_fails_the_allocation_immediately() -> None:
    world, plugin = World(), ScriptedPlugin("X", "a")
    plugin.reserve_error = DeviceError("never", recoverable=False)
    alloc = with_devices(allocation(task(attempts=5)), allocated_devices("a"))
    async with world.running(devices=Devices([plugin], LoopClock())):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    assert "Setup Failure" in kinds(world.servers.reported[alloc.id])
    assert world.driver.started == []


async def test_recovery_does_not_reserve_devices_again() -> None:
    world, plugin = World(), ScriptedPlugin("X", "a")
    alloc = with_devices(allocation(), allocated_devices("a"))
    async with world.running(devices=Devices([plugin], LoopClock())):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    assert plugin.reserved == [["a"]]
    new_plugin = ScriptedPlugin("X", "a")
    async with world.running(devices=Devices([new_plugin], LoopClock())) as agent:
        await world.servers.until(lambda: agent.sync.runners and agent.sync.restored.is_set())
        assert agent.sync.runner(alloc.id).tasks["task"].is_running
    assert new_plugin.reserved == []
    assert world.driver.started == ["task"]


async def test_a_task_restart_reserves_devices_again() -> None:
    world, plugin = World(), ScriptedPlugin("X", "a")
    world.driver.script("task", Script(runs_s=1.0, exit_code=1), Script())
    alloc = with_devices(allocation(task(attempts=2)), allocated_devices("a"))
    async with world.running(devices=Devices([plugin], LoopClock())):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.driver.started == ["task", "task"])
    assert plugin.reserved == [["a"], ["a"]]


async def test_devices_are_reported_at_registration_and_on_every_change() -> None:
    world, plugin = World(), ScriptedPlugin("X", "a")
    async with world.running(devices=Devices([plugin], LoopClock())):
        await world.servers.until(lambda: len(world.servers.registrations) == 1)
        (first,) = world.servers.registrations
        assert first.node_resources is not None
        assert first.node_resources.devices == plugin.groups
        (group,) = plugin.groups
        unhealthy = NodeDevice(id="a", healthy=False, health_description="hot")
        plugin.groups = [msgspec.structs.replace(group, instances=[unhealthy])]
        await world.servers.until(
            lambda: len(world.servers.registrations) == 2, within_s=plugin.interval_s + 2
        )
    second = world.servers.registrations[1]
    assert second.node_resources is not None
    assert second.node_resources.devices == plugin.groups


async def test_device_stats_appear_in_node_and_task_stats() -> None:
    world, plugin = World(), ScriptedPlugin("X", "a", "b")
    alloc = with_devices(allocation(task(), task("other")), allocated_devices("b"))
    async with world.running(devices=Devices([plugin], LoopClock())) as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        endpoints = agent._endpoints
        host = json.loads((await endpoints.stats(None, NodeRead())).body)
        response = await endpoints.alloc_stats(None, NodeRead(alloc_id=alloc.id))
    assert list(host["DeviceStats"][0]["InstanceStats"]) == ["a", "b"]
    alloc_stats = json.loads(response.body)
    assert list(alloc_stats["ResourceUsage"]["DeviceStats"][0]["InstanceStats"]) == ["b"]
    tasks = {
        name: task_stats["ResourceUsage"]["DeviceStats"]
        for name, task_stats in alloc_stats["Tasks"].items()
    }
    assert list(tasks["task"][0]["InstanceStats"]) == ["b"]
    assert tasks["other"] is None
