"""Device and core assignment, without double allocation."""

import pytest

from nomadpy.models.jobs.constraint import Affinity
from nomadpy.models.jobs.resources import RequestedDevice, Resources
from nomadpy.models.nodes.device_attributes import attribute_text, parse_attribute
from nomadpy.scheduler.capacity import cores
from nomadpy.scheduler.capacity.cores import CoreRequest
from nomadpy.scheduler.capacity.devices import DeviceRequest, accepts, assign, device_groups
from nomadpy.scheduler.capacity.fit import allocs_fit
from nomadpy.scheduler.capacity.plan_fit import plan_fits_node
from nomadpy.scheduler.operators import amounts_hold
from tests.support.scheduler.gpu_nodes import gpus, node_with
from tests.support.scheduler.scheduling_world import (
    World,
    constraint,
    make_group,
    make_job,
    make_node,
    make_task,
)


def device_job(name: str, count: int = 1, *requested: RequestedDevice) -> object:
    task = make_task(resources=Resources(cpu=10, memory_mb=10, devices=list(requested)))
    return make_job(name, make_group(count=count, tasks=[task]))


def assigned_ids(world: World, job: object) -> list[list[str]]:
    return [
        device.device_ids or []
        for alloc in world.live(job)  # type: ignore[arg-type]
        for task in (alloc.allocated_resources.tasks or {}).values()  # type: ignore[union-attr]
        for device in task.devices or []
    ]


@pytest.mark.parametrize(
    ("name", "fits"),
    [
        ("gpu", True),
        ("nvidia/gpu", True),
        ("nvidia/gpu/T4", True),
        ("nvidia/gpu/V100", False),
        ("amd/gpu", False),
        ("fpga", False),
    ],
)
def test_device_is_requested_by_type_vendor_and_model(name: str, fits: bool) -> None:
    (group,) = device_groups([gpus("T4", 1)])
    assert accepts(DeviceRequest("task", name, 1, 1000), group) is fits


def test_quantities_are_compared_across_units() -> None:
    assert amounts_hold(">=", "11264 MiB", "11 GiB")
    assert amounts_hold("<", "11 GB", "11 GiB")
    assert amounts_hold("=", "1000 MHz", "1 GHz")
    assert not amounts_hold(">", "11 GiB", "1 GHz")
    assert not amounts_hold("=", None, "1")
    assert amounts_hold("!=", "Turing", "Ampere")


def test_attributes_are_parsed() -> None:
    for text in ("11264 MiB", "1.5 GHz", "true", "Turing", "7", "12 apples"):
        assert attribute_text(parse_attribute(text)) == text


def test_whole_devices_are_exclusive_and_excess_requests_wait() -> None:
    world = World()
    world.add_nodes(node_with("n", gpus("T4", 3)))
    job = device_job("job", 4, RequestedDevice(name="gpu", count=1))
    decision = world.deploy(job)  # type: ignore[arg-type]
    assert sorted(assigned_ids(world, job)) == [["T4-0"], ["T4-1"], ["T4-2"]]
    assert decision.queued == {"group": 1}
    metric = decision.failed_tg_allocs["group"]
    assert metric.dimension_exhausted == {"devices: no devices match request": 1}


def test_a_node_without_such_devices_is_filtered() -> None:
    world = World()
    world.add_nodes(make_node("plain"), node_with("small", gpus("T4", 1)))
    job = device_job("job", 1, RequestedDevice(name="gpu", count=2))
    decision = world.deploy(job)  # type: ignore[arg-type]
    assert decision.failed_tg_allocs["group"].constraint_filtered == {"missing devices": 2}


def test_shares_fill_the_device_that_is_in_use_before_another() -> None:
    world = World()
    world.add_nodes(node_with("n", gpus("T4", 2)))
    first = device_job("first", 2, RequestedDevice(name="gpu", count=1, share=400))
    world.deploy(first)  # type: ignore[arg-type]
    assert assigned_ids(world, first) == [["T4-0"], ["T4-0"]]
    second = device_job("second", 1, RequestedDevice(name="gpu", count=1, share=300))
    world.deploy(second)  # type: ignore[arg-type]
    assert assigned_ids(world, second) == [["T4-1"]]
    exclusive = device_job("whole", 1, RequestedDevice(name="gpu", count=1))
    assert world.deploy(exclusive).queued == {"group": 1}  # type: ignore[arg-type]
    world.check()


def test_nominal_shares_spread_over_the_devices_and_can_take_several() -> None:
    world = World()
    world.add_nodes(node_with("n", gpus("T4", 2)))
    single = device_job("single", 3, RequestedDevice(name="gpu", count=1, share=1))
    world.deploy(single)  # type: ignore[arg-type]
    assert sorted(assigned_ids(world, single)) == [["T4-0"], ["T4-0"], ["T4-1"]]
    both = device_job("both", 1, RequestedDevice(name="gpu", count=2, share=1))
    world.deploy(both)  # type: ignore[arg-type]
    assert assigned_ids(world, both) == [["T4-1", "T4-0"]]
    world.check()


def test_constraints_and_affinities_choose_the_model() -> None:
    world = World()
    world.add_nodes(node_with("n", gpus("T4", 2), gpus("V100", 2, memory=32)))
    large = RequestedDevice(
        name="gpu", count=1, constraints=[constraint("${device.attr.memory}", ">=", "20 GiB")]
    )
    preferred = RequestedDevice(
        name="gpu",
        count=1,
        affinities=[Affinity(l_target="${device.model}", operand="=", r_target="V100", weight=50)],
    )
    for name, request, expected in (
        ("a", large, "V100-0"),
        ("b", preferred, "V100-1"),
        ("c", preferred, "T4-0"),
    ):
        job = device_job(name, 1, request)
        world.deploy(job)  # type: ignore[arg-type]
        assert assigned_ids(world, job) == [[expected]]


def test_earlier_request_leaves_devices_that_a_later_one_requires() -> None:
    groups = device_groups([gpus("T4", 1), gpus("V100", 1)])
    requests = (DeviceRequest("a", "gpu", 1, 1000), DeviceRequest("b", "nvidia/gpu/T4", 1, 1000))
    chosen = assign(requests, groups, {})
    assert chosen is not None
    assert [keys[0][3] for _, _, keys in chosen] == ["V100-0", "T4-0"]


def test_request_without_affinity_leaves_devices_that_a_later_one_prefers() -> None:
    groups = device_groups([gpus("V100", 1), gpus("T4", 1)])
    affinities = (Affinity(l_target="${device.model}", operand="=", r_target="V100", weight=50),)
    requests = (
        DeviceRequest("a", "gpu", 1, 300),
        DeviceRequest("b", "gpu", 1, 800, (), affinities),
    )
    chosen = assign(requests, groups, {})
    assert chosen is not None
    assert [keys[0][3] for _, _, keys in chosen] == ["T4-0", "V100-0"]
    # Its own affinity takes precedence.
    greedy = (DeviceRequest("a", "gpu", 1, 300, (), affinities), requests[1])
    chosen = assign(greedy, groups, {})
    assert chosen is not None
    assert [keys[0][3] for _, _, keys in chosen] == ["V100-0", "T4-0"]


def test_the_plan_applier_rejects_a_device_that_is_taken_or_gone() -> None:
    world = World()
    world.add_nodes(node_with("n", gpus("T4", 1)))
    first_job, other = (
        device_job(name, 1, RequestedDevice(name="gpu", count=1)) for name in ("a", "b")
    )
    world.register(first_job)  # type: ignore[arg-type]
    world.register(other)  # type: ignore[arg-type]
    first, late = (world.decide(world.evaluation(job)) for job in (first_job, other))  # type: ignore[arg-type]
    assert first.plan is not None
    assert late.plan is not None
    world.apply(first)
    assert plan_fits_node(world.snapshot, late.plan, "n") == (False, "device oversubscribed")
    node = node_with("n")
    world.change_node("n", node_resources=node.node_resources)
    assert plan_fits_node(world.snapshot, late.plan, "n") == (False, "device is not there")
    # A running allocation whose device is gone does not block others.
    assert allocs_fit(node, world.live(first_job)).ok  # type: ignore[arg-type]


NUMA_NODES = {0: 0, 1: 0, 2: 1, 3: 1, 4: 1}


@pytest.mark.parametrize(
    ("affinity", "count", "free", "expected"),
    [
        ("none", 2, [1, 2, 3], [1, 2]),
        ("prefer", 2, [1, 2, 3], [2, 3]),
        ("prefer", 4, [0, 1, 2, 3], [0, 1, 2, 3]),
        ("require", 2, [0, 1, 2, 3, 4], [0, 1]),
        ("require", 3, [0, 1, 2, 3, 4], [2, 3, 4]),
        ("require", 4, [0, 1, 2, 3, 4], None),
    ],
)
def test_cores_come_from_one_numa_node_on_request(
    affinity: str, count: int, free: list[int], expected: list[int] | None
) -> None:
    given_cores = cores.assign([CoreRequest("task", count, affinity)], free, NUMA_NODES)
    assert given_cores == (None if expected is None else {"task": expected})
