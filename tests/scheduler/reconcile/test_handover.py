"""Which allocations the scheduler stops, keeps and links to their replacements."""

import pytest
from msgspec.structs import replace

from nomadpy.models.allocations.handover import UNPLACED_RETENTION_NS, is_awaited
from nomadpy.models.jobs.job import DisconnectStrategy, EphemeralDisk, UpdateStrategy, VolumeRequest
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.state import schema
from tests.support.scheduler.preemption_world import evicted, make_world, sized
from tests.support.scheduler.scheduling_world import (
    SECOND,
    cluster,
    make_group,
    make_job,
    make_node,
    make_task,
)

MIGRATE = EphemeralDisk(size_mb=300, migrate=True)


def web(version="1", **fields):
    return make_job("web", make_group(tasks=[make_task(env={"VERSION": version})], **fields))


def started(job):
    world = cluster("a")
    world.deploy(job)
    world.healthy(*world.live(job))
    world.run(job)
    return world, world.live(job)


def report_check(world, alloc, tags=None, status="failure"):
    row = ServiceRegistration(
        id="s",
        namespace=alloc.namespace,
        job_id="web",
        alloc_id=alloc.id,
        status=status,
        tags=tags,
    )
    with world.transaction() as tx:
        tx.put(schema.SERVICES, (row.namespace, row.id), row)


def statuses(world):
    return [(alloc.desired_status, alloc.client_status) for alloc in world.allocs(web())]


@pytest.mark.parametrize(("tags", "stopped"), [(None, 1), (["nomadpy.health=any"], 0)])
def test_a_rolling_update_replaces_the_unhealthy_instance_first(tags, stopped):
    fields = {"count": 2, "update": UpdateStrategy(max_parallel=1)}
    world, allocs = started(web(**fields))
    report_check(world, allocs[1], tags)
    assert [stop.alloc_id for stop in world.deploy(web("2", **fields)).plan.stops] == [
        allocs[stopped].id
    ]


def test_a_rolling_update_replaces_an_elected_leader_last():
    fields = {"count": 2, "update": UpdateStrategy(max_parallel=1)}
    world, allocs = started(web(**fields))
    report_check(world, allocs[0], ["nomadpy.health=any"], status="")
    (stop,) = world.deploy(web("2", **fields)).plan.stops
    assert stop.alloc_id == allocs[1].id


@pytest.mark.parametrize(("fields", "kept"), [({}, 1), ({"ephemeral_disk": MIGRATE}, 0)])
def test_scaling_down_keeps_the_healthy_instance_unless_each_has_its_own_data(fields, kept):
    world, allocs = started(web(count=2, **fields))
    report_check(world, allocs[0])
    world.deploy(web(count=1, **fields))
    world.run(web())
    assert [alloc.id for alloc in world.live(web())] == [allocs[kept].id]


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        ("return", [("run", "running")]),
        ("join", [("stop", "lost"), ("run", "pending")]),
        ("stop", [("stop", "lost")]),
        ("drain", [("stop", "lost")]),
    ],
)
def test_an_allocation_on_a_down_node_is_kept_until_it_is_replaced_or_stopped(event, expected):
    world, (alloc,) = started(web())
    world.change_node("a", status="down")
    for _ in range(2):
        assert world.run(web(), "node-update").queued == {"group": 1}
        assert statuses(world) == [("run", "unknown")]
    if event == "return":
        world.change_node("a", status="ready")
        world.run(web(), "node-update")
        world.report(alloc)
    elif event == "join":
        world.add_nodes(make_node("b"))
    elif event == "stop":
        world.stop(web())
    else:
        world.transition([alloc], migrate=True)
    world.run(web(), "node-update")
    assert statuses(world) == expected


def test_an_allocation_that_asks_to_be_stopped_is_lost_without_a_replacement():
    world, _ = started(web(disconnect=DisconnectStrategy(stop_on_client_after=20 * SECOND)))
    world.change_node("a", status="down")
    world.run(web(), "node-update")
    assert statuses(world) == [("stop", "lost")]


def test_a_job_that_is_run_again_follows_its_stopping_allocation():
    world, (old,) = started(web())
    world.stop(web())
    world.run(web())
    world.deploy(web())
    assert [alloc.previous_allocation for alloc in world.live(web())] == [old.id]


def test_a_disk_is_kept_for_a_replacement_that_is_placed_later():
    world, (old,) = started(web(ephemeral_disk=MIGRATE))

    def awaited(after_ns=0):
        return is_awaited(world.snapshot.alloc(old.id), world.snapshot.alloc, world.now + after_ns)

    world.change_node("a", scheduling_eligibility="ineligible")
    world.transition([old], migrate=True)
    world.run(web(), "node-drain")
    world.report(old, status="complete")
    assert awaited()
    assert not awaited(UNPLACED_RETENTION_NS)
    world.add_nodes(make_node("b"))
    world.run(web(), "node-update")
    (new,) = world.live(web())
    assert new.previous_allocation == old.id
    assert awaited(UNPLACED_RETENTION_NS)
    world.report(new)
    assert not awaited()


def on_every_node(version="1", **fields):
    return replace(web(version, **fields), type="system")


@pytest.mark.parametrize("failing", [0, 1])
def test_a_system_job_updates_its_unhealthy_instance_first(failing):
    world, update = cluster("a", "b"), UpdateStrategy(max_parallel=1)
    world.deploy(on_every_node(update=update))
    world.healthy(*(allocs := world.live(web())))
    report_check(world, allocs[failing])
    stops = world.deploy(on_every_node("2", update=update)).plan.stops
    assert [stop.alloc_id for stop in stops] == [allocs[failing].id]


def test_a_system_allocation_with_a_volume_outlasts_its_agent():
    world = cluster()
    world.add_nodes(
        make_node("a", host_volumes={"data": HostVolumeInfo(name="data", path="/data")})
    )
    world.deploy(
        on_every_node(volumes={"data": VolumeRequest(name="data", type="host", source="data")})
    )
    world.healthy(*(allocs := world.live(web())))
    for status in ("down", "down", "ready"):
        world.change_node("a", status=status)
        world.run(web(), "node-update")
        assert statuses(world) == [("run", "unknown")]
    world.report(*allocs)
    world.run(web(), "node-update")
    assert statuses(world) == [("run", "running")]


@pytest.mark.parametrize("failing", [0, 1])
def test_preemption_takes_the_unhealthy_instance(failing):
    world = make_world("a", "b")
    world.deploy(sized("web", 20, 3000, count=2))
    world.healthy(*(allocs := world.live(web())))
    report_check(world, allocs[failing])
    world.deploy(sized("high", 70, 3000))
    assert evicted(world) == [allocs[failing].name]
