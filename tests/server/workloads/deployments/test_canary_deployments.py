"""Canaries on a running server: placed, reported, promoted, and never failed for waiting."""

import asyncio

import pytest

from nomadpy.models.calls import DeploymentPromoteWrite
from nomadpy.models.scheduling.deployment import Deployment, DeploymentState
from nomadpy.rpc.methods import deployments
from nomadpy.runtime.errors import NomadError
from nomadpy.server.workloads.deployments.progress import review
from tests.support.server.server_world import SECOND, World, body, job, rolling, running


def spec(style: str, **fields):
    update = rolling(Canary=1, ProgressDeadline=70 * SECOND)
    return job("web", count=3, config={"style": style}, Update=update, **fields)


def latest(world: World) -> Deployment:
    deployment = world.state.latest_deployment("default", "web")
    assert deployment is not None
    return deployment


async def canaries_are_healthy(world: World, node) -> None:
    await world.register(spec("a"))
    await world.sync_until([node], lambda: latest(world).status == "successful")
    await world.register(spec("b"))
    await world.sync_until(
        [node],
        lambda: (
            latest(world).job_version == 1
            and latest(world).task_groups["group"].healthy_allocs == 1
        ),
    )


async def test_a_canary_waits_past_the_deadline_and_is_then_promoted() -> None:
    async with running() as world:
        node = await world.node()
        await canaries_are_healthy(world, node)
        await asyncio.sleep(100)
        assert latest(world).status == "running"
        assert len(node.wanted()) == 4
        response = body(
            await world.call(
                deployments.PROMOTE, DeploymentPromoteWrite(deployment_id=latest(world).id)
            )
        )
        assert response["EvalID"]
        await world.sync_until([node], lambda: latest(world).status == "successful")
        assert [a.job.version for a in node.wanted()] == [1, 1, 1]
        with pytest.raises(NomadError, match="can't promote terminal deployment"):
            await world.call(
                deployments.PROMOTE, DeploymentPromoteWrite(deployment_id=latest(world).id)
            )


async def test_canaries_that_are_not_healthy_are_not_promoted() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(spec("a"))
        await world.sync_until([node], lambda: latest(world).status == "successful")
        await world.register(spec("b"))
        await world.until(lambda: latest(world).job_version == 1)
        await world.settled()
        with pytest.raises(NomadError, match="0/1 healthy"):
            await world.call(
                deployments.PROMOTE, DeploymentPromoteWrite(deployment_id=latest(world).id)
            )


def test_deadline_applies_to_canaries_that_never_become_healthy() -> None:
    state = DeploymentState(
        desired_canaries=1,
        desired_total=3,
        progress_deadline=SECOND,
        require_progress_by="2026-01-01T00:00:00Z",
    )
    deployment = Deployment(status="running", task_groups={"g": state})
    assert review(deployment, now_ns=1 << 62, seen=(0, 0)).fail


async def test_replacing_the_only_node_before_promotion_restores_all_allocations() -> None:
    async with running() as world:
        node = await world.node()
        await canaries_are_healthy(world, node)
        await node.heartbeat("down")
        expected = ["lost", "unknown", "unknown", "unknown"]
        await world.until(lambda: sorted(a.client_status for a in node.allocs()) == expected)
        await world.settled()
        other = await world.node("n1")
        await world.sync_until([other], lambda: len(other.wanted()) == 4)
        assert sorted(a.job.version for a in other.wanted()) == [0, 0, 0, 1]
        assert all(a.client_status == "lost" for a in node.allocs())


@pytest.mark.parametrize("unlimited", [False, True])
async def test_a_canary_that_cannot_start_fails_the_deployment_and_leaves_the_old_version(
    unlimited: bool,
) -> None:
    policy = {"Attempts": 0, "Unlimited": unlimited, "Delay": 5 * SECOND, "MaxDelay": 60 * SECOND}
    policy["DelayFunction"] = "exponential" if unlimited else ""
    async with running() as world:
        node = await world.node()
        await world.register(spec("a"))
        await world.sync_until([node], lambda: latest(world).status == "successful")
        await world.register(spec("b", group={"ReschedulePolicy": policy}))
        await world.until(lambda: latest(world).job_version == 1)
        for _ in range(90 if unlimited else 3):
            await node.report(
                *[a for a in node.wanted() if a.client_status == "pending"],
                status="failed",
                healthy=False,
            )
            await asyncio.sleep(1)
        assert latest(world).status == "failed"
        alive = [a for a in node.wanted() if a.client_status == "running"]
        assert [a.job.version for a in alive] == [0, 0, 0]


async def test_a_service_with_a_static_port_on_one_node_can_be_updated_again_and_again() -> None:
    network = {"Networks": [{"ReservedPorts": [{"Label": "http", "Value": 8080}]}]}
    async with running() as world:
        node = await world.node()
        for number in range(3):
            new_job = job(config={"style": str(number)}, Update=rolling(), group=network)
            await world.register(new_job)
            await world.sync_until(
                [node],
                lambda: (latest(world).job_version, latest(world).status) == (number, "successful"),  # noqa: B023 - awaited immediately
            )
