"""The usage recorder in a whole agent, with scripted tasks whose cgroups are files."""

import asyncio
import contextlib
from unittest.mock import AsyncMock

import pytest

from nomadpy.agent.drivers.base import ExitResult
from nomadpy.agent.resources.counters import Reading
from nomadpy.agent.usage.recorder import UsageRecorder
from nomadpy.agent.usage.store import UsageStore
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.nodes.stats import CpuStats, MemoryStats, ResourceUsage
from nomadpy.models.usage import RESOURCE_METRICS, NodeUsageRequest, Window
from nomadpy.runtime.errors import DefiniteError
from nomadpy.simulator.real_agents.scripted_tasks import Script, ScriptedDriver
from tests.support.agent.agent_world import EPOCH_NS, SECOND, LoopClock, World, allocation, task

MIB = 1 << 20
CORE_MHZ = 2000


class CgroupDriver(ScriptedDriver):
    """Gives each start a cgroup, which is removed with the task."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory

    async def start(self, config):
        self.use(cpu_s=0, memory_mb=0)
        return await super().start(config)

    async def destroy(self, task_id):
        (self.directory / "cpuacct.usage").unlink(missing_ok=True)
        await super().destroy(task_id)

    def cgroups_of(self, _task_id):
        return [str(self.directory)]

    def use(self, *, cpu_s, memory_mb):
        (self.directory / "cpuacct.usage").write_text(str(int(cpu_s * SECOND)))
        (self.directory / "memory.stat").write_text(f"total_rss {memory_mb * MIB}")


async def inline(work, *arguments):
    return work(*arguments)


@contextlib.asynccontextmanager
async def recording(world, directory):
    """One agent process, on a host that keeps one core busy."""
    clock = LoopClock()
    recorder = UsageRecorder(
        UsageStore(directory / "usage.db", 4 * MIB),
        clock,
        core_mhz=CORE_MHZ,
        host=lambda: Reading(int(clock.monotonic() * SECOND), 100 * MIB),
        run_blocking=inline,
    )
    async with world.running(observers=[recorder]), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(recorder.run())
        yield recorder
        running.cancel()


async def totals(recorder, by="job"):
    """Return each metric over all time, with averages multiplied by seconds."""
    await asyncio.sleep(1)
    window = Window(EPOCH_NS // SECOND - 600, 10**6, 1)
    request = NodeUsageRequest(
        window=window, by=by, metrics=tuple(RESOURCE_METRICS), namespaces=None, totals=True
    )
    (series,) = (await recorder.query(None, request)).series
    return {
        name: column[0] * (3600 if kind == "average" else 1)
        for (name, kind), column in zip(RESOURCE_METRICS.items(), series.columns, strict=True)
    }


@pytest.fixture
def world(tmp_path):
    created = World()
    created.driver = CgroupDriver(tmp_path)
    return created


async def start(world, alloc):
    world.servers.want(alloc)
    await world.servers.until(lambda: world.driver.running())


async def test_a_task_that_ends_between_two_samples_is_measured(world, tmp_path):
    world.driver.scripts["task"] = [Script(runs_s=4.0)]
    alloc = allocation(kind="batch")
    async with recording(world, tmp_path) as recorder:
        await start(world, alloc)
        world.driver.use(cpu_s=0.1, memory_mb=30)
        await asyncio.sleep(2)
        world.driver.use(cpu_s=3, memory_mb=30)
        await asyncio.sleep(60)
        used = await totals(recorder)
    assert used["Tasks"] == pytest.approx(4, abs=0.01)
    assert used["CPUMHz"] == pytest.approx(3 * CORE_MHZ)
    assert used["CPUReservedMHz"] == pytest.approx(4 * 100, abs=1)
    assert used["MemoryBytes"] == pytest.approx(4 * 30 * MIB, rel=0.01)


async def test_the_reservation_follows_a_resize(world, tmp_path):
    def sized(cpu):
        return allocation(task(driver="exec", resources=Resources(cpu=cpu, resize="in-place")))

    world.drivers["exec"] = world.driver
    world.driver.resize = AsyncMock(return_value=False)
    async with recording(world, tmp_path) as recorder:
        await start(world, sized(100))
        await asyncio.sleep(100)
        world.servers.change(sized(20).id, job=sized(20).job)
        await asyncio.sleep(500)
        used = await totals(recorder)
    assert used["CPUReservedMHz"] == pytest.approx(100 * 100 + 500 * 20, rel=0.05)


async def test_every_restart_and_oom_kill_is_counted_and_cpu_time_adds_up(world, tmp_path):
    alloc = allocation(task(attempts=30, delay_s=0.1))
    async with recording(world, tmp_path) as recorder:
        await start(world, alloc)
        # More events than a task state keeps. Each counter ends above the previous one.
        for number in range(1, 13):
            await asyncio.sleep(0.5)
            world.driver.use(cpu_s=number / 100, memory_mb=1)
            (process,) = world.driver.running()
            process.end(ExitResult(exit_code=137, oom_killed=number % 2 == 0))
        used, node = await totals(recorder), await totals(recorder, "node")
    assert (used["Restarts"], used["OOMKills"]) == (node["Restarts"], node["OOMKills"]) == (12, 6)
    assert used["CPUMHz"] == pytest.approx(sum(range(1, 13)) / 100 * CORE_MHZ)


async def test_an_agent_restart_keeps_the_history_and_causes_no_spike(world, tmp_path):
    async with recording(world, tmp_path):
        await start(world, allocation())
        await asyncio.sleep(20)
        world.driver.use(cpu_s=5, memory_mb=1)
    world.driver.use(cpu_s=1000, memory_mb=1)
    await asyncio.sleep(1000)
    async with recording(world, tmp_path) as recorder:
        await asyncio.sleep(20)
        world.driver.use(cpu_s=1002, memory_mb=1)
        used = await totals(recorder)
    assert used["CPUMHz"] == pytest.approx((5 + 2) * CORE_MHZ)
    assert used["Restarts"] == 0


async def test_tasks_without_cgroups_are_measured_through_their_driver(tmp_path):
    async def stats(_task_id):
        memory = MemoryStats(rss=2 * MIB, usage=9 * MIB, cache=7 * MIB)
        return ResourceUsage(memory_stats=memory, cpu_stats=CpuStats(total_ticks=50.0))

    world = World()
    world.driver.stats = stats
    async with recording(world, tmp_path) as recorder:
        await start(world, allocation(*(task(f"t{n}") for n in range(20))))
        await asyncio.sleep(3600)
        used = await totals(recorder)
    assert used["MemoryBytes"] / used["Tasks"] == pytest.approx(2 * MIB, rel=0.01)
    assert used["CPUMHz"] / used["Tasks"] == pytest.approx(50, rel=0.01)


async def test_a_failed_sample_is_logged_once_and_the_next_one_covers_its_time(
    world, tmp_path, monkeypatch, caplog
):
    def out_of_descriptors():
        raise OSError("Too many open files")

    async with recording(world, tmp_path) as recorder:
        await start(world, allocation())
        with monkeypatch.context() as patch:
            patch.setattr(recorder, "_read_host", out_of_descriptors)
            await asyncio.sleep(99)
        assert (await totals(recorder))["Tasks"] == pytest.approx(100, abs=1)
    assert caplog.text.count("failed to sample usage") == 1


async def test_an_unwritable_store_is_logged_once_and_recording_resumes(world, tmp_path, caplog):
    async with recording(world, tmp_path / "missing") as recorder:
        await start(world, allocation())
        await asyncio.sleep(300)
        with pytest.raises(DefiniteError, match="failed to read the usage history"):
            await totals(recorder)
        (tmp_path / "missing").mkdir()
        assert (await totals(recorder))["Tasks"] > 0
    assert caplog.text.count("failed to write usage history") == 1
