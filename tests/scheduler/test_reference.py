"""After any history, the scheduler picks the same nodes as the slow reference implementation."""

from typing import Any
from unittest import mock

import msgspec
import pytest
from hypothesis import event, given, settings
from hypothesis import strategies as st

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import stopping, terminal
from nomadpy.models.cluster.operator import SCHEDULER_ALGORITHMS
from nomadpy.models.jobs.constraint import Affinity, Spread, SpreadTarget
from nomadpy.models.jobs.job import EphemeralDisk, Job, TaskGroup, VolumeRequest
from nomadpy.models.jobs.resources import (
    Attribute,
    NetworkResource,
    Port,
    RequestedDevice,
    Resources,
)
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeCapability
from nomadpy.models.nodes.node import (
    HostVolumeInfo,
    Node,
    NodeDevice,
    NodeDeviceResource,
    NodeReservedMemoryResources,
)
from nomadpy.models.nodes.node import NodeReservedResources as Reserved
from nomadpy.scheduler.capacity.plan_fit import plan_fits_node
from nomadpy.scheduler.decision import Decision
from nomadpy.scheduler.reconcile.descriptions import UPDATING
from nomadpy.scheduler.waiting_work import kept_rooms
from tests.support.scheduler.reference import Reference
from tests.support.scheduler.scheduling_world import (
    SECOND,
    World,
    constraint,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
)

CONSTRAINTS = [
    constraint("${meta.rack}", "=", "r1"),
    constraint("${meta.rack}", "!=", "r0"),
    constraint("${node.datacenter}", "regexp", "dc[12]"),
    constraint("${attr.cores}", ">=", "4"),
    constraint("${node.unique.name}", "!=", "n1"),
    constraint("${meta.gone}", "is_set"),
    constraint("", "distinct_hosts", "true"),
    constraint("${meta.rack}", "distinct_property", "2"),
]
AFFINITIES = [
    Affinity(l_target="${meta.rack}", operand="=", r_target="r1", weight=50),
    Affinity(l_target="${node.class}", operand="=", r_target="big", weight=-30),
    Affinity(l_target="${node.unique.name}", operand="=", r_target="n2", weight=100),
]
SPREADS = [
    Spread(attribute="${node.datacenter}", weight=50),
    Spread(attribute="${meta.rack}", weight=30),
    Spread(
        attribute="${meta.rack}",
        weight=100,
        spread_target=[SpreadTarget(value="r0", percent=70), SpreadTarget(value="r1", percent=20)],
    ),
]
NETWORKS = [
    NetworkResource(mode="host", dynamic_ports=[Port(label="a"), Port(label="b")]),
    NetworkResource(mode="host", reserved_ports=[Port(label="s", value=8080)]),
]


DEVICES = [
    RequestedDevice(name="gpu", count=1),
    RequestedDevice(name="nvidia/gpu", count=2),
    RequestedDevice(name="gpu", count=1, share=300),
    RequestedDevice(name="nvidia/gpu/T4", count=1, share=600),
    RequestedDevice(
        name="gpu", count=1, constraints=[constraint("${device.attr.memory}", ">=", "20")]
    ),
    RequestedDevice(
        name="gpu",
        count=1,
        share=500,
        affinities=[
            Affinity(l_target="${device.model}", operand="=", r_target="V100", weight=40),
            Affinity(l_target="${device.model}", operand="=", r_target="M1", weight=-70),
        ],
    ),
]
MODELS = [("nvidia", "T4", 16), ("nvidia", "V100", 32), ("amd", "M1", 64)]


@st.composite
def device_groups(draw: st.DrawFn) -> list[NodeDeviceResource] | None:
    """Up to two models of GPUs, some of them broken."""
    chosen = draw(st.lists(st.sampled_from(MODELS), max_size=2, unique=True))
    return [
        NodeDeviceResource(
            vendor=vendor,
            type="gpu",
            name=model,
            instances=[
                NodeDevice(id=f"{model}-{number}", healthy=draw(st.integers(0, 5)) > 0)
                for number in range(draw(st.integers(1, 3)))
            ],
            attributes={"memory": Attribute(int_val=memory)},
        )
        for vendor, model, memory in chosen
    ] or None


OFFERS: dict[str, tuple[str, ...]] = {
    "writer": ("single-node-writer", "single-node-reader-only"),
    "alone": ("single-node-single-writer",),
    "both": ("single-node-single-writer", "single-node-multi-writer"),
    "pending": ("single-node-writer",),
}
"""The capabilities of each kind of dynamic volume. A volume's path encodes its kind."""

VOLUMES = [
    VolumeRequest(name="v", type="host", source="data"),
    VolumeRequest(name="v", type="host", source="data", read_only=True),
    VolumeRequest(name="v", type="host", source="data", access_mode="single-node-single-writer"),
    VolumeRequest(name="v", type="host", source="data", access_mode="single-node-multi-writer"),
    VolumeRequest(
        name="v", type="host", source="data", access_mode="single-node-multi-writer", read_only=True
    ),
    VolumeRequest(name="v", type="host", source="data", per_alloc=True),
    VolumeRequest(
        name="v",
        type="host",
        source="data",
        per_alloc=True,
        access_mode="single-node-single-writer",
    ),
]


def node_volumes(node: str) -> st.SearchStrategy[dict[str, HostVolumeInfo]]:
    """Some volumes of a node."""
    names = ["data", "data[0]", "data[1]", "data[2]"]
    return st.dictionaries(st.sampled_from(names), st.sampled_from(["static", *OFFERS])).map(
        lambda kinds: {
            name: HostVolumeInfo(
                name=name, path=kind, id="" if kind == "static" else f"{node}-{name}"
            )
            for name, kind in kinds.items()
        }
    )


def dynamic_volumes(nodes: list[Node]) -> list[HostVolume]:
    """Return the state rows for the volumes that the nodes report."""
    return [
        HostVolume(
            namespace="default",
            id=volume.id,
            name=volume.name,
            node_id=node.id,
            state="pending" if volume.path == "pending" else "ready",
            requested_capabilities=[
                HostVolumeCapability(attachment_mode="file-system", access_mode=mode)
                for mode in OFFERS[volume.path]
            ],
        )
        for node in nodes
        for volume in (node.host_volumes or {}).values()
        if volume.id
    ]


@st.composite
def clusters(draw: st.DrawFn, with_devices: bool = False, with_volumes: bool = False) -> list[Node]:
    nodes = []
    for number in range(draw(st.integers(1, 8))):
        node = make_node(
            f"n{number}",
            cpu=draw(st.sampled_from([500, 1000, 2000, 4000])),
            memory=draw(st.sampled_from([512, 1024, 4096])),
            datacenter=draw(st.sampled_from(["dc1", "dc2", "eu"])),
            node_class=draw(st.sampled_from(["", "big"])),
            meta={"rack": draw(st.sampled_from(["r0", "r1", "r2"]))},
            attributes={"cores": draw(st.sampled_from(["2", "4", "16"]))},
            node_max_allocs=draw(st.sampled_from([0, 0, 0, 2])),
            host_volumes=draw(
                st.sampled_from(
                    [{}, {"data": HostVolumeInfo(name="data", path="/d", read_only=True)}]
                )
                if not with_volumes
                else node_volumes(f"n{number}")
            ),
            reserved_resources=draw(
                st.sampled_from([None, Reserved(memory=NodeReservedMemoryResources(memory_mb=200))])
            ),
        )
        if draw(st.integers(0, 4)) == 0:
            assert node.node_resources is not None
            narrow = msgspec.structs.replace(
                node.node_resources, min_dynamic_port=20_000, max_dynamic_port=20_002
            )
            node = msgspec.structs.replace(node, node_resources=narrow)
        if with_devices:
            assert node.node_resources is not None
            updated = msgspec.structs.replace(node.node_resources, devices=draw(device_groups()))
            node = msgspec.structs.replace(node, node_resources=updated)
        nodes.append(node)
    return nodes


@st.composite
def groups(
    draw: st.DrawFn, name: str, with_devices: bool = False, with_volumes: bool = False
) -> TaskGroup:
    resources = Resources(
        cpu=draw(st.integers(1, 900)),
        memory_mb=draw(st.integers(10, 600)),
        cores=draw(st.sampled_from([0, 0, 0, 1, 2])),
        devices=draw(st.lists(st.sampled_from(DEVICES), max_size=2)) if with_devices else None,
    )
    network = draw(st.sampled_from([None, None, *NETWORKS]))
    spreads = draw(st.lists(st.sampled_from(SPREADS), max_size=2, unique_by=str))
    return make_group(
        name,
        count=draw(st.integers(1, 6)),
        tasks=[make_task(resources=resources, env=draw(st.sampled_from([None, {"V": "2"}])))],
        networks=[network] if network else None,
        ephemeral_disk=EphemeralDisk(size_mb=300, sticky=draw(st.booleans())),
        constraints=draw(st.lists(st.sampled_from(CONSTRAINTS), max_size=2, unique_by=str)),
        affinities=draw(st.lists(st.sampled_from(AFFINITIES), max_size=2, unique_by=str)),
        spreads=spreads or None,
        update=draw(st.sampled_from([None, rolling(2)])),
        volumes=draw(st.sampled_from([None, None, {"v": VOLUMES[1]}]))
        if not with_volumes
        else {"v": draw(st.sampled_from(VOLUMES))},
    )


@st.composite
def jobs(
    draw: st.DrawFn, name: str = "job", with_devices: bool = False, with_volumes: bool = False
) -> Job:
    task_groups = [draw(groups("one", with_devices, with_volumes))]
    if draw(st.booleans()):
        task_groups.append(draw(groups("two", with_devices, with_volumes)))
    return make_job(
        name,
        *task_groups,
        type=draw(st.sampled_from(["service", "batch"])),
        datacenters=draw(st.sampled_from([["*"], ["dc1"], ["dc*"]])),
        constraints=draw(st.lists(st.sampled_from(CONSTRAINTS[2:]), max_size=1)),
        affinities=draw(st.lists(st.sampled_from(AFFINITIES), max_size=1)),
    )


def reference_for(world: World, job: Job) -> Reference:
    """Return a reference scheduler with the world's state."""
    snapshot = world.snapshot
    nodes = list(snapshot.nodes())
    allocs = [alloc for node in nodes for alloc in snapshot.allocs_by_node(node.id)]
    config = snapshot.scheduler_config()
    return Reference(
        nodes,
        allocs,
        job,
        algorithm=config.scheduler_algorithm,
        volumes=snapshot.host_volumes(),
        jobs=snapshot.jobs(),
    )


def check(world: World, job: Job, decision: Decision) -> None:
    """Replay the decision on the reference: it would choose each placement, and no queued allocation fits."""
    slow = reference_for(world, job)
    known = {alloc.id: alloc for alloc in slow.allocs.values()}
    plan = decision.plan
    replaced = set()
    for stop in plan.stops if plan else []:
        if stop.desired_status != "run":
            if stop.description == UPDATING:
                replaced.add(stop.alloc_id)
            else:
                slow.remove(stop.alloc_id)
    by_name = {group.name: group for group in job.task_groups or []}
    for alloc in plan.placements if plan else []:
        if alloc.id in known:
            continue
        group = by_name[alloc.task_group]
        if alloc.previous_allocation in replaced:
            slow.remove(alloc.previous_allocation)
        # Only a predecessor that this plan stops hands over its ports and volumes.
        is_stopped = any(stop.alloc_id == alloc.previous_allocation for stop in plan.stops)
        slow.before = alloc.previous_allocation if is_stopped else ""
        check_choice(world, slow, group, alloc)
        slow.place(alloc)
    for name, number in decision.queued.items():
        waits = number and not (plan and plan.deployment and by_name[name].update)
        if waits and not replaced:
            event("some wait")
            for waiting in missing(world, slow, by_name[name]):
                assert slow.best(by_name[name], name=waiting) == []


def missing(world: World, slow: Reference, group: TaskGroup) -> list[str]:
    """Return the names that the group has never placed, or one representative if they are interchangeable."""
    names = [f"{slow.job.id}.{group.name}[{index}]" for index in range(group.count)]
    if not any(request.per_alloc for request in (group.volumes or {}).values()):
        return names[:1]
    # A failed allocation may be waiting for its reschedule delay.
    placed = {alloc.name for alloc in (*world.allocs(slow.job), *slow.allocs.values())}
    return [name for name in names if name not in placed]


def check_choice(world: World, slow: Reference, group: TaskGroup, alloc: Allocation) -> None:
    penalties: set[str] = set()
    events = (alloc.reschedule_tracker.events or []) if alloc.reschedule_tracker else []
    if events and events[-1].prev_alloc_id == alloc.previous_allocation:
        event("rescheduled")
        penalties = {event.prev_node_id for event in events}
    elif alloc.previous_allocation and group.ephemeral_disk and group.ephemeral_disk.sticky:
        previous = world.snapshot.alloc(alloc.previous_allocation)
        assert previous is not None
        home = slow.nodes.get(previous.node_id)
        if home is not None and not slow.problem(home, group, alloc.name):
            event("stays with its disk")
            assert alloc.node_id == home.id
            return
    assert alloc.node_id in slow.best(group, penalties, alloc.name)
    assert not slow.collides(alloc)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(
    nodes=clusters(),
    others=jobs("other"),
    job=jobs(),
    algorithm=st.sampled_from(SCHEDULER_ALGORITHMS),
    steps=st.lists(
        st.tuples(
            st.sampled_from(["fail", "update", "down", "drop", "exit", "again"]),
            st.integers(0, 9),
            jobs(),
        ),
        max_size=5,
    ),
)
def test_placements_match_the_reference(
    nodes: list[Node],
    others: Job,
    job: Job,
    algorithm: str,
    steps: list[tuple[str, int, Job]],
) -> None:
    world = World()
    world.configure(scheduler_algorithm=algorithm)
    world.add_nodes(*nodes)
    world.deploy(others)
    world.register(job)
    decide(world, job)
    for kind, pick, replacement in steps:
        live = world.live(job)
        if kind == "fail" and live:
            world.report(live[pick % len(live)], status="failed")
            world.now += 60 * SECOND
        elif kind == "update":
            job = msgspec.structs.replace(replacement, type=job.type)
            world.register(job)
        elif kind == "down":
            world.change_node(nodes[pick % len(nodes)].id, status="down")
        elif kind == "drop":
            world.stop(others)
            world.run(others)
        elif kind == "exit":
            exit_all(world)
        decide(world, job)


def exit_all(world: World) -> None:
    """Mark all stopping allocations as exited."""
    world.report(*filter(stopping, world.snapshot.allocs()), status="complete")


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(
    nodes=clusters(with_devices=True),
    job_specs=st.lists(jobs(with_devices=True), min_size=1, max_size=5),
    algorithm=st.sampled_from(SCHEDULER_ALGORITHMS),
    actions=st.lists(st.sampled_from(["stop", "exit", "update", ""]), min_size=5, max_size=5),
)
def test_device_placements_match_the_reference(
    nodes: list[Node], job_specs: list[Job], algorithm: str, actions: list[str]
) -> None:
    world = World()
    world.configure(scheduler_algorithm=algorithm)
    world.add_nodes(*nodes)
    for number, spec in enumerate(job_specs):
        job = msgspec.structs.replace(spec, id=f"job{number}", constraints=None, datacenters=["*"])
        world.register(job)
        decide(world, job)
        if number == 1 and (live := world.live(job)):
            event("an allocation with devices ends")
            world.report(live[0], status="complete")
        elif actions[number] == "stop":
            world.stop(job)
            world.run(job)
        elif actions[number] == "exit":
            exit_all(world)
        elif actions[number] == "update":
            job = msgspec.structs.replace(job_specs[0], id=job.id, type=job.type, constraints=None)
            world.register(job)
            decide(world, job)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(
    nodes=clusters(with_volumes=True),
    job_specs=st.lists(jobs(with_volumes=True), min_size=1, max_size=4),
    picks=st.lists(
        st.tuples(st.sampled_from(["failed", "complete", "stop", "exit"]), st.integers(0, 9)),
        max_size=5,
    ),
)
def test_volume_placements_match_the_reference(
    nodes: list[Node], job_specs: list[Job], picks: list[tuple[str, int]]
) -> None:
    world = World()
    world.add_nodes(*nodes)
    world.add_volumes(*dynamic_volumes(nodes))
    registered: list[Job] = []
    for number, spec in enumerate(job_specs):
        job = msgspec.structs.replace(
            spec, id=f"job{number}", type="service", constraints=None, datacenters=["*"]
        )
        world.register(job)
        decide(world, job)
        registered.append(job)
    for status, pick in picks:
        job = registered[pick % len(registered)]
        live = world.live(job)
        if status == "exit":
            exit_all(world)
        elif status == "stop":
            # Re-registered immediately, before the old allocations exit.
            world.stop(job)
            world.run(job)
            world.register(job)
        elif live:
            world.report(live[pick % len(live)], status=status)
        else:
            continue
        world.now += 60 * SECOND
        decide(world, job)
    slow = reference_for(world, registered[0])
    for node in nodes:
        for spec in (node.host_volumes or {}).values():
            modes = slow.write_modes(node, spec.name) if spec.id else []
            if modes:
                event("a dynamic volume is written")
            assert len(modes) < 2 or "single-node-single-writer" not in modes
    for alloc in slow.allocs.values():
        assert alloc.job is not None
        (group,) = [g for g in alloc.job.task_groups or [] if g.name == alloc.task_group]
        for request in (group.volumes or {}).values():
            if request.per_alloc:
                event("an allocation has a volume of its own")
                own = request.source + alloc.name[alloc.name.rindex("[") :]
                assert own in (slow.nodes[alloc.node_id].host_volumes or {})


def decide(world: World, job: Job) -> Decision:
    """The reference has no queue, and avoids no node. test_backlog.py and test_broken_nodes.py cover those."""
    scheduler = "nomadpy.scheduler.service_scheduler"
    with mock.patch.multiple(scheduler, kept_rooms=keep_nothing, avoidance_for=lambda *_: None):
        decision = world.decide(world.evaluation(job))
    check(world, job, decision)
    world.check_plan(decision)
    world.apply(decision)
    world.check()
    return decision


def keep_nothing(evaluation, snapshot, *arguments, **options):
    """Check that capacity would be kept only from a batch job, and only while another job waits."""
    if kept_rooms(evaluation, snapshot, *arguments, **options):
        assert evaluation.type == "batch"
        waiting = {row.job_id for row in snapshot.evals() if row.status in ("blocked", "pending")}
        assert waiting - {evaluation.job_id}
    return {}


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(nodes=clusters(), job=jobs(), other=jobs("other"), down=st.sets(st.integers(0, 7)))
def test_stale_plan_places_only_what_still_fits(
    nodes: list[Node], job: Job, other: Job, down: set[int]
) -> None:
    """With two plans from one snapshot and node losses in between, everything that passes the recheck fits."""
    world = World()
    world.add_nodes(*nodes)
    world.register(job)
    world.register(other)
    first, late = (world.decide(world.evaluation(spec)) for spec in (other, job))
    world.apply(first)
    for number in down:
        if number < len(nodes):
            world.change_node(nodes[number].id, status="down")
    if late.plan is None:
        return
    slow = reference_for(world, job)
    by_name = {group.name: group for group in job.task_groups or []}
    present: dict[str, list[Any]] = {
        node.id: [a for a in world.snapshot.allocs_by_node(node.id) if not terminal(a)]
        for node in nodes
    }
    for node_id in {alloc.node_id for alloc in late.plan.placements}:
        holds, reason = plan_fits_node(world.snapshot, late.plan, node_id)
        on_node = [alloc for alloc in late.plan.placements if alloc.node_id == node_id]
        if not holds:
            event(f"refused: {reason}")
            # In a fully rejected set, at least one allocation must not fit.
            assert not all(_try_place(slow, by_name[alloc.task_group], alloc) for alloc in on_node)
            continue
        node = slow.nodes[node_id]
        assert node.status == "ready"
        everything = [*present[node_id], *on_node]
        ports = [
            port.value
            for alloc in everything
            for port in alloc.allocated_resources.shared.ports or []
        ]
        assert len(ports) == len(set(ports))
        for alloc in on_node:
            slow.place(alloc)
        assert all(u <= h for u, h in zip(slow.used(node), slow.usable(node), strict=True))


def _try_place(slow: Reference, group: TaskGroup, alloc: Allocation) -> bool:
    """Place the allocation on the reference if it fits with its assigned ports."""
    node = slow.nodes[alloc.node_id]
    if slow.problem(node, group) or slow.collides(alloc):
        return False
    slow.place(alloc)
    return True


@settings(max_examples=60, deadline=None)
@given(
    nodes=st.lists(st.sampled_from([1000, 2000, 4000]), min_size=2, max_size=5),
    count=st.integers(1, 3),
    picks=st.lists(st.integers(0, 9), min_size=1, max_size=4),
)
def test_node_of_a_previous_failure_is_the_last_resort(
    nodes: list[int], count: int, picks: list[int]
) -> None:
    world = World()
    world.add_nodes(*(make_node(f"n{position}", cpu=cpu) for position, cpu in enumerate(nodes)))
    job = make_job("job", make_group("one", count=count))
    world.register(job)
    decide(world, job)
    for pick in picks:
        live = world.live(job)
        world.report(live[pick % len(live)], status="failed")
        world.now += 4000 * SECOND
        decide(world, job)
        assert len(world.live(job)) == count
