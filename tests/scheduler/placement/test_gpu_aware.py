"""The gpu-aware algorithm keeps CPU and memory available for free devices."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import RequestedDevice, Resources
from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.placement.gpu_aware import Beside, PerDevice, score, stranded, usual
from nomadpy.scheduler.placement.gpu_aware import Node as GpuNode
from tests.support.scheduler.gpu_nodes import gpus, node_with, with_gpus
from tests.support.scheduler.scheduling_world import (
    World,
    make_group,
    make_job,
    make_node,
    make_task,
)

TYPICAL_DEMAND = PerDevice(1000.0, 1000.0)


def gpu_job(name: str, cpu: int, count: int = 1, gpu: int = 1) -> Job:
    devices = [RequestedDevice(name="nvidia/gpu", count=gpu)] if gpu else None
    task = make_task(resources=Resources(cpu=cpu, memory_mb=100, devices=devices))
    return make_job(name, make_group(count=count, tasks=[task]), type="batch")


def world_of(*nodes: Node, algorithm: str = "gpu-aware") -> World:
    world = World()
    world.configure(scheduler_algorithm=algorithm)
    world.add_nodes(*nodes)
    return world


def homes(world: World, job: Job) -> list[str]:
    world.deploy(job)
    return [alloc.node_id for alloc in world.live(job)]


def test_devices_without_free_cpu_or_memory_are_stranded() -> None:
    assert stranded(4, 4000, 4000, TYPICAL_DEMAND) == 0
    assert stranded(4, 1000, 4000, TYPICAL_DEMAND) == 3
    assert stranded(4, 4000, 500, TYPICAL_DEMAND) == 3.5
    assert stranded(0, 0, 0, TYPICAL_DEMAND) == 0


@pytest.mark.parametrize(
    ("held", "capacity", "expected"),
    [
        (Beside(), Beside(), (1, 1)),
        (Beside(), Beside(8000, 4096, 8000), (1024, 512)),
        (Beside(3000, 6000, 1500), Beside(8000, 4096, 8000), (2048, 4096)),
        (Beside(0, 0, 1000), Beside(), (1, 1)),
    ],
)
def test_typical_demand_comes_from_device_users_or_else_node_capacity(
    held: Beside, capacity: Beside, expected: tuple[float, float]
) -> None:
    assert usual(held, capacity) == expected


@given(cpu=st.integers(1, 10**6), extra=st.integers(0, 100))
def test_small_changes_rarely_affect_typical_demand(cpu: int, extra: int) -> None:
    before = usual(Beside(cpu, cpu, 1000), Beside()).cpu
    after = usual(Beside(cpu + cpu * extra // 1000, cpu, 1000), Beside()).cpu
    assert before <= after <= before * 1.2
    assert 0.9 <= before / cpu <= 1.1


@given(
    devices=st.integers(0, 16),
    total=st.tuples(st.integers(0, 10**6), st.integers(0, 10**6)),
    parts=st.tuples(*[st.integers(0, 100)] * 5),
    demand=st.tuples(st.integers(1, 10**5), st.integers(1, 10**5)),
)
def test_score_is_between_0_and_1(
    devices: int,
    total: tuple[int, int],
    parts: tuple[int, int, int, int, int],
    demand: tuple[int, int],
) -> None:
    free_cpu, free_memory = total[0] * parts[0] // 100, total[1] * parts[1] // 100
    free_devices = devices * parts[2] / 100
    node = GpuNode(*total, devices, free_cpu, free_memory, free_devices)
    actual_score = score(
        node,
        free_cpu * parts[3] // 100,
        free_memory * parts[4] // 100,
        free_devices * parts[3] / 100,
        PerDevice(*demand),
    )
    assert 0 < actual_score < 1


def test_cpu_heavy_task_prefers_nodes_with_more_cpu_per_device() -> None:
    narrow = with_gpus(make_node("narrow", cpu=8000, memory=64000), 8)
    wide = with_gpus(make_node("wide", cpu=8000, memory=64000), 2)
    job = gpu_job("hungry", 3500)
    assert homes(world_of(narrow, wide), job) == ["wide"]


def test_fuller_node_wins_if_nothing_is_stranded() -> None:
    nodes = [with_gpus(make_node(name, cpu=8000, memory=64000), 4) for name in ("a", "b")]
    world = world_of(*nodes)
    first = homes(world, gpu_job("first", 1500))
    assert homes(world, gpu_job("second", 1500)) == first


def test_task_without_devices_avoids_device_nodes() -> None:
    plain = make_node("plain", cpu=3000, memory=64000)
    equipped = with_gpus(make_node("equipped", cpu=2000, memory=2000), 1)
    world = world_of(plain, equipped)
    assert homes(world, gpu_job("first", 1000, gpu=0)) == ["plain"]
    assert homes(world, gpu_job("second", 1000, gpu=0)) == ["plain"]
    assert homes(world, gpu_job("last", 1500, gpu=0)) == ["equipped"]


def test_running_allocations_define_typical_demand() -> None:
    """Device tasks use so little CPU here that a task without devices can use the rest."""
    world = world_of(
        with_gpus(make_node("few", cpu=4000, memory=64000), 4),
        with_gpus(make_node("many", cpu=16000, memory=64000), 4),
    )
    world.deploy(gpu_job("usual", 100, count=3))
    view = world.table
    assert view.catch_up(world.snapshot)
    per_device = view.view(gpu_job("any", 1)).per_device()
    assert 85 < per_device.cpu < 115
    assert 85 < per_device.memory_mb < 115


def test_unhealthy_devices_reserve_no_cpu() -> None:
    faulty = gpus("T4", 2)
    unhealthy = [
        msgspec.structs.replace(instance, healthy=False) for instance in faulty.instances or []
    ]
    world = world_of(
        node_with("sick", msgspec.structs.replace(faulty, instances=unhealthy)),
        node_with("well", gpus("T4", 2)),
    )
    assert homes(world, gpu_job("plain", 100, gpu=0)) == ["sick"]
