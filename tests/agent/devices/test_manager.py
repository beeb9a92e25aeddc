"""The device manager with multiple plugins."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable

import pytest

from nomadpy.agent.devices.base import DeviceError, Reservation
from nomadpy.agent.devices.manager import BROKEN_PAUSE_S, FIRST_LOOK_S, STATS_AGE_S, Devices
from nomadpy.models.nodes.node import NodeProcessors, NodeResources, NodeTopology
from tests.support.agent.agent_world import LoopClock
from tests.support.agent.device_world import ScriptedPlugin, allocated_devices


@contextlib.asynccontextmanager
async def running(devices: Devices) -> AsyncIterator[list[int]]:
    """Yields a list that grows with every change."""
    changes: list[int] = []
    async with asyncio.TaskGroup() as group:
        task = group.create_task(devices.run(lambda: changes.append(1)))
        await devices.ready()
        yield changes
        task.cancel()


def health(devices: Devices) -> dict[str, bool]:
    groups = devices.groups() or []
    return {device.id: device.healthy for group in groups for device in group.instances or ()}


async def test_the_first_plugin_owns_a_duplicate_device() -> None:
    first, second = ScriptedPlugin("first", "a", "b"), ScriptedPlugin("second", "b", "c")
    devices = Devices([first, second], LoopClock())
    async with running(devices) as changes:
        assert sorted(health(devices)) == ["a", "b", "c"]
        assert len(changes) == 2
        await devices.reserve([allocated_devices("b", "c"), allocated_devices("a")])
    assert (first.reserved, second.reserved) == ([["b", "a"]], [["c"]])


async def test_reservations_are_merged_with_the_generic_variables() -> None:
    devices = Devices([ScriptedPlugin("X", "a"), ScriptedPlugin("Y", "b")], LoopClock())
    async with running(devices):
        reservation = await devices.reserve([allocated_devices("a", "b")])
        assert await devices.reserve(None) == Reservation()
        assert await devices.reserve([]) == Reservation()
    assert reservation.env == {"NOMAD_DEVICE_ACME_GPU_T4": "a,b", "OF_X": "1", "OF_Y": "1"}
    assert [device.host_path for device in reservation.devices] == ["/dev/X", "/dev/Y"]


async def test_an_unknown_device_cannot_be_reserved() -> None:
    devices = Devices([ScriptedPlugin("X", "a")], LoopClock())
    async with running(devices):
        with pytest.raises(DeviceError, match="acme/gpu/T4 'z' is not on this node") as caught:
            await devices.reserve([allocated_devices("a", "z")])
    assert caught.value.recoverable
    with pytest.raises(DeviceError):
        await Devices().reserve([allocated_devices("a")])


@pytest.mark.parametrize("error", [DeviceError("the bus is gone"), ZeroDivisionError("bug")])
async def test_a_failing_plugins_devices_are_unhealthy_until_it_recovers(
    error: Exception,
) -> None:
    plugin, other = ScriptedPlugin("X", "a"), ScriptedPlugin("Y", "b")
    devices = Devices([plugin, other], LoopClock())
    async with running(devices) as changes:
        plugin.error = error
        await asyncio.sleep(plugin.interval_s + 1)
        assert health(devices) == {"a": False, "b": True}
        (unhealthy, _) = devices.groups() or []
        assert str(error) in (unhealthy.instances or [])[0].health_description
        plugin.error = None
        await asyncio.sleep(plugin.interval_s + 1)
        assert health(devices) == {"a": True, "b": True}
        assert len(changes) == 4
        fingerprint_count = plugin.fingerprint_count
        await asyncio.sleep(plugin.interval_s * 3)
        assert plugin.fingerprint_count > fingerprint_count
        assert len(changes) == 4


class FlakyPlugin(ScriptedPlugin):
    """A plugin whose background loop fails at first."""

    attempts = 0

    async def run(self, changed: Callable[[], None]) -> None:
        self.attempts += 1
        if self.attempts == 1:
            raise ZeroDivisionError
        changed()
        await asyncio.Event().wait()


async def test_a_failed_plugin_loop_is_restarted() -> None:
    flaky = FlakyPlugin("X", "a")
    devices = Devices([flaky, ScriptedPlugin("Y", "b")], LoopClock())
    async with running(devices):
        assert health(devices) == {"a": True, "b": True}
        await asyncio.sleep(BROKEN_PAUSE_S + 1)
        assert flaky.attempts == 2


async def test_a_slow_plugin_delays_the_node_only_until_a_timeout() -> None:
    slow = ScriptedPlugin("slow", "a")
    slow.slow_s = FIRST_LOOK_S + 5
    devices = Devices([slow, ScriptedPlugin("quick", "b")], LoopClock())
    before = asyncio.get_running_loop().time()
    async with running(devices):
        assert asyncio.get_running_loop().time() - before == pytest.approx(FIRST_LOOK_S)
        assert health(devices) == {"b": True}
        await asyncio.sleep(6)
        assert health(devices) == {"a": True, "b": True}


async def test_a_reservation_waits_for_the_first_fingerprint() -> None:
    slow = ScriptedPlugin("slow", "a")
    slow.slow_s = 3.0
    devices = Devices([slow], LoopClock())
    async with asyncio.TaskGroup() as group:
        task = group.create_task(devices.run(lambda: None))
        reservation = await devices.reserve([allocated_devices("a")])
        task.cancel()
    assert reservation.env["OF_slow"] == "1"


async def test_stats_are_cached_and_filtered_per_task() -> None:
    plugin, broken = ScriptedPlugin("X", "a", "b"), ScriptedPlugin("Y", "c")
    devices = Devices([plugin, broken], LoopClock())
    async with running(devices):
        broken.error = DeviceError("no figures")
        assert [sorted(group.instance_stats or {}) for group in await devices.stats()] == [
            ["a", "b"]
        ]
        (task_stats,) = await devices.task_stats([allocated_devices("b", "c")]) or []
        assert list(task_stats.instance_stats or {}) == ["b"]
        assert plugin.measured == 1
        await asyncio.sleep(STATS_AGE_S)
        assert await devices.task_stats([allocated_devices("c")]) is None
        assert plugin.measured == 2
        assert await devices.task_stats(None) is None
    assert await Devices().stats() == []


async def test_configured_bus_locality_overrides_the_kernels() -> None:
    detected = NodeResources(
        processors=NodeProcessors(
            topology=NodeTopology(bus_associativity={"0000:01:00.0": 0, "0000:02:00.0": 0})
        )
    )
    devices = Devices([ScriptedPlugin("X", "a")], LoopClock(), numa_nodes={"0000:02:00.0": 1})
    async with running(devices):
        resources = devices.on_node(detected)
    assert resources is not None
    assert resources.processors.topology is not None
    assert resources.processors.topology.bus_associativity == {"0000:01:00.0": 0, "0000:02:00.0": 1}
    assert resources.devices == devices.groups()
    assert Devices().on_node(detected) is detected
    assert devices.on_node(None) is None
