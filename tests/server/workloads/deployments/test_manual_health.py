"""Setting allocation health manually advances or fails a deployment."""

from typing import Any

import pytest

from nomadpy.models.calls import DeploymentHealthWrite
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.rpc.methods import deployments
from nomadpy.runtime.errors import NomadError
from tests.support.server.server_world import World, body, job, rolling, running

MANUAL_HEALTH = rolling(HealthCheck="manual")


def latest(world: World) -> Deployment:
    deployment = world.state.latest_deployment("default", "web")
    assert deployment is not None
    return deployment


async def set_health(world: World, **health: Any) -> Any:
    call = DeploymentHealthWrite(deployment_id=latest(world).id, **health)
    return body(await world.call(deployments.SET_ALLOC_HEALTH, call))


async def test_a_rollout_takes_a_step_for_each_allocation_that_is_set_healthy() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(count=2, Update=MANUAL_HEALTH, Meta={"v": "0"}))
        await world.settled()
        await node.report(*node.wanted(), status="running")
        response = await set_health(world, healthy=[a.id for a in node.wanted()])
        assert (await world.evaluated(response["EvalID"])).triggered_by == "deployment-watcher"
        await world.until(lambda: latest(world).status == "successful")
        await world.register(job(count=2, Update=MANUAL_HEALTH, Meta={"v": "1"}))
        for new in (1, 2):

            def step(new: int = new) -> Any:
                updated = [a for a in node.wanted() if a.job is not None and a.job.version == 1]
                return updated if len(updated) == new else None

            updated = await world.until(step, f"{new} allocations of the new version")
            assert latest(world).status == "running"
            await node.report(*updated, status="running")
            await set_health(world, healthy=[a.id for a in updated])
        await world.until(lambda: latest(world).status == "successful")


async def test_an_allocation_that_is_set_unhealthy_fails_the_deployment() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(count=2, Update=MANUAL_HEALTH))
        await world.settled()
        first, second = node.wanted()
        await node.report(first, second, status="running")
        response = await set_health(world, healthy=[first.id], unhealthy=[second.id])
        finished = latest(world)
        assert (finished.status, finished.status_description) == (
            "failed",
            "Failed due to unhealthy allocations",
        )
        (group,) = (finished.task_groups or {}).values()
        assert (group.healthy_allocs, group.unhealthy_allocs) == (1, 1)
        assert response["DeploymentModifyIndex"] == finished.modify_index
        with pytest.raises(NomadError, match="allocations for a terminal deployment"):
            await set_health(world, healthy=[second.id])


async def test_empty_requests_and_unrelated_allocations_are_rejected() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(count=1, Update=MANUAL_HEALTH))
        await world.register(job("other"))
        await world.settled()
        (unrelated,) = [a for a in node.wanted() if a.job_id == "other"]
        with pytest.raises(NomadError, match="must specify at least one healthy/unhealthy"):
            await set_health(world)
        with pytest.raises(NomadError, match="is not part of deployment"):
            await set_health(world, unhealthy=[unrelated.id])
        with pytest.raises(NomadError, match="unknown alloc"):
            await set_health(world, healthy=["0" * 36])
        assert latest(world).status == "running"


async def test_single_region_deployment_cannot_be_unblocked() -> None:
    async with running() as world:
        await world.node()
        await world.register(job(count=1, Update=MANUAL_HEALTH))
        await world.settled()
        with pytest.raises(NomadError, match="can't unblock running deployment"):
            await world.write(deployments.UNBLOCK, latest(world).id)
        await world.write(deployments.FAIL, latest(world).id)
        with pytest.raises(NomadError, match="can't unblock terminal deployment"):
            await world.write(deployments.UNBLOCK, latest(world).id)
