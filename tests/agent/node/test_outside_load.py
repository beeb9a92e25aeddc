"""A client reports outside load that lasts, and nothing else."""

import random

import pytest

from nomadpy.agent.node.outside_load import OutsideLoad, Use
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.resources import (
    AllocatedMemoryResources,
    AllocatedResources,
    AllocatedTaskResources,
)
from nomadpy.models.nodes.node import NodeReservedMemoryResources, NodeReservedResources
from nomadpy.models.nodes.outside_load import (
    OUTSIDE_LOAD_ATTRIBUTE,
    OVERLOADED_ATTRIBUTE,
    Load,
    parse_load,
)
from nomadpy.models.nodes.stats import HostDiskStats, HostMemoryStats, HostStats, TasksUse
from tests.support.scheduler.scheduling_world import make_node

MIB = 1 << 20
SAMPLES_PER_MINUTE = 4
STEPS, NOISE = Load(400, 480, 5120), Load(320, 320, 1000)


class Host:
    """A host with 4,000 MHz, 16,000 MiB of memory and 100 GiB of disk."""

    def __init__(self, advertised_mb: int = 16_000, reserved_mb: int = 0) -> None:
        memory = NodeReservedMemoryResources(memory_mb=reserved_mb)
        reserved = NodeReservedResources(memory=memory)
        node = make_node("a", memory=advertised_mb, reserved_resources=reserved)
        self.outside, self.tasks = Load(), Load()
        self.allocs: list[Allocation] = []
        self.writes = 0
        self.monitor = OutsideLoad(
            next_use=self._use,
            host_stats=self._stats,
            node=lambda: node,
            allocs=lambda: self.allocs,
            tasks_disk_bytes=lambda: self.tasks.disk * MIB,
            changed=self._changed,
        )

    @property
    def reported(self) -> Load:
        return parse_load(self.monitor.attributes.get(OUTSIDE_LOAD_ATTRIBUTE, ""))

    def allocate(self, memory_mb: int) -> None:
        task = AllocatedTaskResources(memory=AllocatedMemoryResources(memory_mb=memory_mb))
        self.allocs.append(Allocation(allocated_resources=AllocatedResources(tasks={"t": task})))

    async def run(self, minutes: float, **outside: int) -> None:
        self.outside = Load(**outside)
        for _ in range(round(minutes * SAMPLES_PER_MINUTE)):
            await self.monitor.look()

    async def _use(self) -> Use:
        outside, tasks = self.outside, self.tasks
        host_cpu = (outside.cpu + tasks.cpu) / 4000
        return Use(host_cpu, tasks.cpu / 4000, outside.memory + tasks.memory, tasks.memory)

    async def _stats(self) -> HostStats:
        available = (102_400 - self.outside.disk - self.tasks.disk) * MIB
        return HostStats(
            memory=HostMemoryStats(total=16_000 * MIB),
            alloc_dir_stats=HostDiskStats(size=102_400 * MIB, available=available),
        )

    def _changed(self) -> None:
        self.writes += 1


@pytest.mark.parametrize(
    ("load", "minutes"), [({"memory": 9000}, 1), ({"disk": 60_000}, 1), ({"cpu": 3000}, 2)]
)
async def test_lasting_load_takes_one_write_to_report_and_one_to_withdraw(load, minutes) -> None:
    host = Host()
    await host.run(5)
    await host.run(minutes, **load)
    assert host.reported == Load(**load)
    await host.run(10, **load)
    await host.run(minutes)
    assert (host.monitor.attributes, host.writes) == ({}, 2)


async def test_spikes_and_dips_are_not_reported() -> None:
    host = Host()
    await host.run(5, memory=5000)
    for _ in range(10):
        await host.run(0.75, memory=15_000, cpu=4000, disk=90_000)
        await host.run(2, memory=5000)
        await host.run(0.75)
        await host.run(2, memory=5000)
    assert (host.reported, host.writes) == (Load(memory=5000), 1)


async def test_tasks_are_not_outside_load() -> None:
    host = Host()
    host.tasks = Load(3500, 14_000, 80_000)
    await host.run(10)
    assert host.writes == 0
    assert (await host.monitor.stats()).tasks == TasksUse(
        cpu=3500, memory_mb=14_000, disk_mb=80_000
    )


async def test_first_sample_reports_memory_but_not_restored_tasks() -> None:
    host = Host()
    host.allocate(4000)
    await host.run(0.25, memory=4000 + 6000, cpu=4000)
    assert host.reported == Load(memory=6000)


@pytest.mark.parametrize(
    ("advertised_mb", "reserved_mb", "expected_mb"),
    [(16_000, 1000, 8000), (16_000, 9000, 0), (4000, 0, 0), (8000, 0, 1000), (32_000, 0, 9000)],
)
async def test_memory_that_is_not_offered_covers_outside_load(
    advertised_mb, reserved_mb, expected_mb
) -> None:
    host = Host(advertised_mb, reserved_mb)
    await host.run(2, memory=9000)
    assert host.reported.memory == expected_mb


async def test_node_is_overloaded_while_allocations_and_outside_load_exceed_it() -> None:
    host = Host()
    await host.run(2, memory=9000)
    host.allocate(6000)
    await host.run(2, memory=9000)
    assert OVERLOADED_ATTRIBUTE not in host.monitor.attributes
    host.allocate(2000)
    await host.run(1, memory=9000)
    assert host.monitor.attributes[OVERLOADED_ATTRIBUTE] == "memory"
    host.allocs.pop()
    await host.run(1, memory=9000)
    assert OVERLOADED_ATTRIBUTE not in host.monitor.attributes


@pytest.mark.slow
@pytest.mark.parametrize("hosts", [100, pytest.param(10_000, marks=pytest.mark.long)])
async def test_steady_hosts_stop_writing(hosts: int) -> None:
    """CPU varies by 8% of the host, memory by 2% and disk by 1%, with a spike every five minutes.

    A load near the smallest reported one may be reported late, but only once.
    """
    rng = random.Random(1)
    for _ in range(hosts):
        host = Host()
        base = Load(rng.randrange(3000), rng.randrange(12_000), rng.randrange(80_000))
        settled_writes = 0
        for sample in range(30 * SAMPLES_PER_MINUTE):
            load = Load(*(a + rng.randrange(b) for a, b in zip(base, NOISE, strict=True)))
            if sample % 20 == 19:
                load = load._replace(cpu=4000, memory=16_000)
            await host.run(0.25, **load._asdict())
            if sample == 3 * SAMPLES_PER_MINUTE:
                settled_writes = host.writes
        borderline = sum(
            0 < step - load < noise for load, step, noise in zip(base, STEPS, NOISE, strict=True)
        )
        assert host.writes <= min(settled_writes + borderline, len(base)), base
