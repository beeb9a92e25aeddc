"""Rollbacks and the job history follow releases and ignore scaling, like `kubectl rollout undo`."""

import pytest

from nomadpy.jobspec import releases
from nomadpy.models import calls
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import InvalidRequestError, ValidationError
from tests.support.server.server_world import body, job, rolling, running


def current(world):
    stored = world.state.job("default", "web")
    return stored.meta["release"], stored.task_groups[0].count


async def deploy(world, release, *, stable=True, **fields):
    await world.register(job(**{"Meta": {"release": release}, "Update": rolling(), **fields}))
    version = world.state.job("default", "web").version
    await world.call(
        jobs.STABILITY, calls.JobStability(job_id="web", version=version, stable=stable)
    )


async def roll_back(world, **fields):
    return body(await world.call(jobs.ROLLBACK, calls.JobRollback(job_id="web", **fields)))


async def test_rollbacks_skip_scaling_and_failed_releases_and_keep_going_back():
    async with running() as world:
        await deploy(world, "a")
        await deploy(world, "b")
        await deploy(world, "failed", stable=False)
        for count in range(1, 20):
            await deploy(world, "c", count=count)
        assert (await world.get(jobs.ROLLBACK_PLAN, "web"))["TargetVersion"] == 1
        await roll_back(world)
        assert current(world) == ("b", 19)
        await roll_back(world)
        assert current(world) == ("a", 19)
        with pytest.raises(InvalidRequestError, match="no earlier release"):
            await roll_back(world)


async def test_a_retried_or_outdated_request_does_not_roll_back_again():
    async with running() as world:
        for release in "abc":
            await deploy(world, release)
        for _ in range(2):
            await roll_back(world, options=WriteOptions(request_id="same"))
        with pytest.raises(ValidationError, match="enforcing version 2"):
            await roll_back(world, enforce_prior_version=2)
        assert current(world) == ("b", 1)
        assert world.state.job_version("default", "web", 1).stable


async def test_a_job_without_deployments_returns_to_its_previous_release():
    async with running() as world:
        for release in "ab":
            await deploy(world, release, stable=False, Update={"MaxParallel": 0})
        await roll_back(world)
        assert current(world) == ("a", 1)


async def test_a_count_outside_the_earlier_scaling_limits_is_reported():
    async with running() as world:
        await deploy(world, "a", group={"Scaling": {"Min": 1, "Max": 3}})
        await deploy(world, "b", count=5)
        assert "scaled from 5 to 3" in (await roll_back(world))["Warnings"]
        assert current(world) == ("a", 3)


@pytest.mark.parametrize(("finalized", "expected"), [(True, "lkjihgfedc"), (False, "l")])
async def test_ten_releases_outlast_scaling_once_all_servers_agree(
    monkeypatch, finalized, expected
):
    if not finalized:
        monkeypatch.setattr(releases, "SINCE_FORMAT", 1000)
    async with running() as world:
        for release in "abcdefghijkl":
            for count in range(1, 8):
                await deploy(world, release, count=count)
        versions = world.state.job_versions("default", "web")
        assert "".join(stored.meta["release"] for stored in versions) == "lllll" + expected
