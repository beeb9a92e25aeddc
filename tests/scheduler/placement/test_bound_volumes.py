"""A writer stays with the volume that it first wrote to, and a database's volume has one server."""

import pytest
from msgspec.structs import replace

from nomadpy.jobspec.bound_volumes import BOUND_VOLUMES_FORMAT
from nomadpy.models.jobs.task_blocks import VolumeMount
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.state.tables import host_volumes, operator
from tests.scheduler.placement.test_volumes import explained, homes, user, world_of
from tests.support.scheduler.scheduling_world import SECOND, make_node


def upgraded(world):
    with world.transaction() as tx:
        operator.raise_log_format(tx, BOUND_VOLUMES_FORMAT)
    return world


def with_static_volumes(path="/srv/data"):
    world = world_of()
    volumes = {"data": HostVolumeInfo(name="data", path=path)}
    world.add_nodes(*(make_node(name, host_volumes=volumes) for name in ("n1", "n2")))
    return world


def lose_home(world, job):
    (home,) = homes(world, job)
    world.change_node(home, status="down")
    world.run(job, "node-update")
    return home


@pytest.mark.parametrize("is_static", [False, True])
@pytest.mark.parametrize("predates_upgrade", [False, True])
def test_a_writer_waits_for_its_own_volume_until_its_claim_is_deleted(is_static, predates_upgrade):
    world, job = with_static_volumes() if is_static else world_of("n1", "n2"), user()
    if predates_upgrade:
        world.deploy(job)
    upgraded(world).deploy(job)
    home = lose_home(world, job)
    assert homes(world, job) == []
    (claim,) = world.snapshot.volume_claims()
    assert any(claim.id in text and home in text for text in explained(world, job).suggestions)
    with world.transaction() as tx:
        host_volumes.delete_claim(tx, claim.id)
    world.run(job)
    assert homes(world, job) == list({"n1", "n2"} - {home})


def test_a_stopped_writer_does_not_start_on_other_data():
    world, job = upgraded(with_static_volumes()), user()
    world.deploy(job)
    (home,) = homes(world, job)
    world.stop(job)
    world.run(job)
    world.change_node(home, scheduling_eligibility="ineligible")
    world.deploy(job)
    assert homes(world, job) == []


@pytest.mark.parametrize(
    ("path", "request_fields"),
    [
        ("/var/run/docker.sock", {}),
        ("/srv/nfs", {"access_mode": "single-node-multi-writer"}),
        ("/srv/data", {"read_only": True}),
    ],
)
def test_a_job_that_keeps_no_data_of_its_own_on_the_node_moves(path, request_fields):
    world, job = upgraded(with_static_volumes(path)), user(**request_fields)
    world.deploy(job)
    home = lose_home(world, job)
    assert homes(world, job) == list({"n1", "n2"} - {home})


def test_a_system_job_uses_the_volume_of_every_node():
    world, job = upgraded(with_static_volumes()), replace(user(), type="system")
    world.deploy(job)
    assert homes(world, job) == ["n1", "n2"]
    assert not list(world.snapshot.volume_claims())


def test_an_allocation_that_never_started_binds_nothing():
    world, job = upgraded(world_of("n1", "n2")), user()
    world.register(job)
    world.run(job)
    (home,) = homes(world, job)
    world.report(*world.live(job), status="failed")
    world.change_node(home, scheduling_eligibility="ineligible")
    world.now += 4000 * SECOND
    world.run(job, "alloc-failure")
    (claim,) = world.snapshot.volume_claims()
    assert [claim.volume_id] == [f"{node}-data" for node in homes(world, job) if node != home]


def database(name, image):
    job = user(name)
    (group,) = job.task_groups
    mount = VolumeMount(volume="v", destination="/var/lib/postgresql/data")
    task = replace(group.tasks[0], config={"image": image}, volume_mounts=[mount])
    return replace(job, task_groups=[replace(group, tasks=[task])])


@pytest.mark.parametrize(
    ("image", "expected"), [("docker.io/library/postgres:18", []), ("restic/restic:0.18", ["n1"])]
)
def test_another_job_does_not_start_a_second_server_on_a_database(image, expected):
    world, second = upgraded(world_of("n1")), database("second", image)
    world.deploy(database("first", "postgres:17"))
    world.deploy(second)
    assert homes(world, second) == expected


def test_two_runs_of_a_job_do_not_open_a_database_together():
    world = upgraded(world_of("n1"))
    runs = [
        replace(database(f"load/dispatch-{number}", "postgres:17"), type="batch", parent_id="load")
        for number in (1, 2)
    ]
    for run in runs:
        world.deploy(run)
    assert [homes(world, run) for run in runs] == [["n1"], []]
