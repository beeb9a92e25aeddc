"""No route starts a second writer on a database's files."""

import pytest

from nomadpy.models import calls
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.workloads.deployments import rollback
from nomadpy.server.workloads.job_admission import single_writers
from tests.support.server.server_world import body, job, running

CORRUPTS = "two instances would write to the database files"


def database(count, path="/var/lib/postgresql/data", group=None, **fields):
    volumes = {"Volumes": {"data": {"Name": "data", "Type": "host", "Source": "orders"}}}
    raw = job(count=count, group=volumes | (group or {}), **fields)
    raw["TaskGroups"][0]["Tasks"][0]["VolumeMounts"] = [{"Volume": "data", "Destination": path}]
    return raw


def scale(world, count, **fields):
    request = calls.JobScale(job_id="web", group="group", count=count, **fields)
    return world.call(jobs.SCALE, request)


def count_of(world):
    return world.state.job("default", "web").task_groups[0].count


@pytest.mark.parametrize(
    "raw", [database(2), database(1, group={"Update": {"Canary": 1, "MaxParallel": 1}})]
)
async def test_a_second_writer_is_rejected_when_it_is_validated_planned_or_registered(raw):
    async with running() as world:
        assert CORRUPTS in body(await world.call(jobs.VALIDATE, calls.JobWrite(job=raw)))["Error"]
        for method in (jobs.PLAN, jobs.REGISTER):
            with pytest.raises(NomadError, match=CORRUPTS):
                await world.call(method, calls.JobWrite(job=raw, policy_override=True))
        assert world.state.job("default", "web") is None


async def test_a_job_that_already_has_several_writers_can_only_shrink_or_stop(monkeypatch):
    async with running() as world:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(single_writers, "writer_errors", lambda *_: [])
            await world.register(database(3))
        await world.register(database(3))
        for rejected in (world.register(database(3, Priority=60)), scale(world, 4)):
            with pytest.raises(NomadError, match=CORRUPTS):
                await rejected
        await scale(world, 2)
        await scale(world, 1)
        with pytest.raises(NomadError, match=CORRUPTS):
            await world.call(jobs.REVERT, calls.JobRevert(job_id="web", version=0))
        with pytest.raises(NomadError, match=CORRUPTS):
            await scale(world, 2, share_volumes=True)
        assert count_of(world) == 1
        await world.register(database(3, Stop=True))


async def test_scaling_a_service_with_an_unshared_volume_needs_confirmation():
    async with running() as world:
        await world.register(database(1, "/app/files", Meta={"nomadpy_stack": "shop"}))
        with pytest.raises(NomadError, match="stack scale -yes"):
            await scale(world, 2)
        await scale(world, 2, share_volumes=True)
        assert count_of(world) == 2


async def test_a_failed_deployment_does_not_roll_back_to_two_writers(monkeypatch):
    async with running() as world:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(single_writers, "writer_errors", lambda *_: [])
            await world.register(database(2))
        stable = world.state.job("default", "web")
        monkeypatch.setattr(rollback, "last_stable", lambda *_: stable)
        await world.register(database(1))
        deployment = Deployment(
            namespace="default", job_id="web", job_version=1, job_create_index=stable.create_index
        )
        assert CORRUPTS in str(
            rollback.rollback(world.state, deployment, "Failed", lambda *_: None)
        )
