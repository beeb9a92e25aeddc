"""Which allocations the scheduler replaces while their node cannot determine their state."""

import pytest

from nomadpy.models.jobs.job import DisconnectStrategy, EphemeralDisk, VolumeRequest
from nomadpy.models.nodes.dependencies import FAILED, FAILING, DependencyFailure, attribute_of
from nomadpy.models.nodes.node import DriverInfo, HostVolumeInfo
from tests.support.scheduler.scheduling_world import (
    SECOND,
    World,
    make_group,
    make_job,
    make_node,
    make_task,
)

VOLUMES = {"data": HostVolumeInfo(path="/data", name="data")}


def mounting(**config):
    return {"tasks": [make_task(config=config)]}


def with_volume(**fields):
    return {"volumes": {"data": VolumeRequest(name="data", type="host", source="data", **fields)}}


def running_on_a(**fields):
    world, job = World(), make_job("web", make_group(**fields))
    world.add_nodes(make_node("a", host_volumes=VOLUMES))
    world.deploy(job)
    world.report(*world.live(job))
    world.add_nodes(make_node("b", host_volumes=VOLUMES))
    (alloc,) = world.live(job)
    return world, job, alloc


def fail_driver(world, node_id, stage=FAILED, driver="raw_exec"):
    failure = DependencyFailure(name=driver, stage=stage, summary="down", drivers=(driver,))
    attributes = world.snapshot.node(node_id).attributes | attribute_of([failure])
    drivers = world.snapshot.node(node_id).drivers | {driver: DriverInfo(detected=True)}
    world.change_node(node_id, attributes=attributes, drivers=drivers)


@pytest.mark.parametrize(
    ("fields", "is_replaced"),
    [
        ({}, True),
        (with_volume(read_only=True), True),
        (mounting(volumes=["local/app.conf:/etc/app.conf", "/etc/ssl:/etc/ssl:ro"]), True),
        (mounting(mount=[{"type": "tmpfs", "target": "/tmp"}]), True),
        (with_volume(), False),
        (mounting(volumes=["/mnt/nfs:/data"]), False),
        (mounting(volumes=["${meta.share}:/data"]), False),
        (mounting(volumes=["data:/data"], volume_driver="rexray"), False),
        (mounting(mount=[{"type": "volume", "source": "data", "target": "/data"}]), False),
        ({"ephemeral_disk": EphemeralDisk(size_mb=300, migrate=True)}, False),
        ({"disconnect": DisconnectStrategy(replace=False)}, False),
        ({"disconnect": DisconnectStrategy(stop_on_client_after=60 * SECOND)}, False),
        ({"on_interruption": "fail"}, False),
    ],
)
def test_only_work_that_may_run_twice_is_replaced(fields, is_replaced):
    world, job, alloc = running_on_a(**fields)
    fail_driver(world, alloc.node_id)
    world.run(job, "node-update")
    assert [each.node_name for each in world.live(job)] == ["b" if is_replaced else "a"]
    assert (world.snapshot.alloc(alloc.id).client_status == "lost") == is_replaced


@pytest.mark.parametrize("failure", [{"stage": FAILING}, {"driver": "docker"}])
def test_a_short_outage_or_that_of_another_driver_moves_nothing(failure):
    world, job, alloc = running_on_a()
    fail_driver(world, alloc.node_id, **failure)
    world.run(job, "node-update")
    assert [each.id for each in world.live(job)] == [alloc.id]


def test_a_replacement_stops_waiting_for_a_predecessor_that_cannot_be_stopped():
    world, job, alloc = running_on_a()
    world.transition([alloc], migrate=True)
    world.run(job, "node-drain")
    assert world.snapshot.alloc(alloc.id).client_status == "running"
    fail_driver(world, alloc.node_id)
    world.run(job, "node-update")
    assert world.snapshot.alloc(alloc.id).client_status == "lost"
