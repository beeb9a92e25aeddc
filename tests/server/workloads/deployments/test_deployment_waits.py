"""A deployment always reports what each group is waiting for."""

import asyncio
from typing import Any

from nomadpy.models.allocations.allocation import AllocationMetric, TaskEvent, TaskState
from nomadpy.models.calls import DeploymentHealthWrite, DeploymentPromoteWrite
from nomadpy.rpc.methods import deployments, jobs
from nomadpy.server.workloads.deployments.waits import no_room_text
from tests.support.server.server_world import SECOND, World, job, rolling, running


async def wait_reason(world: World, group: str = "group") -> str:
    """Return the reason that a client sees, asserting that both routes agree."""
    latest = await world.get(jobs.LATEST_DEPLOYMENT, "web")
    same = await world.get(deployments.GET, latest["ID"])
    assert same["WaitsFor"] == latest["WaitsFor"]
    return str(latest["WaitsFor"][group])


def pulling_state(message: str) -> dict[str, TaskState]:
    event = TaskEvent(type="Driver", time=SECOND, driver_message=message)
    return {"task": TaskState(state="pending", events=[event])}


async def test_each_rollout_step_has_a_description() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(count=3, Update=rolling(MaxParallel=3)))
        await world.settled()
        first, second, third = sorted(node.wanted(), key=lambda a: (a.create_index, a.id))
        text = await wait_reason(world)
        assert text.startswith(
            f"0 of 3 healthy; allocation {first.id[:8]} and 2 more are starting on node"
        )
        await node.report(first, second, healthy=True)
        for event in ("Downloading image web:2", "Loading image from the cluster"):
            await node.report(third, status="pending", tasks=pulling_state(event))
            assert (await wait_reason(world)).startswith(
                f"2 of 3 healthy; allocation {third.id[:8]} is pulling its image (since "
            )
        setup = TaskEvent(type="Task Setup", display_message="Building Task Directory")
        await node.report(
            third, status="pending", tasks={"task": TaskState(state="pending", events=[setup])}
        )
        assert 'is starting task "task": Building Task Directory (since ' in await wait_reason(
            world
        )
        await node.report(third, status="running", tasks={"task": TaskState(state="running")})
        text = await wait_reason(world)
        assert text.startswith(
            f"2 of 3 healthy; allocation {third.id[:8]} is not healthy yet (deadline "
        )
        assert text.endswith(" UTC)")
        await node.report(third, status="failed", healthy=False)
        await world.settled()
        assert "failed and will be " in await wait_reason(world)
        await world.write(
            deployments.PAUSE,
            world.state.deployments_by_job("default", "web")[0].id,
            flags={"pause": "true"},
        )
        assert "paused" in await wait_reason(world)


async def test_blocked_group_reports_the_missing_resources() -> None:
    async with running() as world:
        await world.node()
        await world.register(job(count=2, cpu=1500, Update=rolling()))
        await world.settled()
        assert await wait_reason(world) == "0 of 2 healthy; no node fits: 1 without enough cpu"


async def test_canaries_report_manual_or_automatic_promotion() -> None:
    async with running() as world:
        node = await world.node()
        for style in "ab":
            spec: Any = job(config={"style": style}, Update=rolling(Canary=1, HealthCheck="manual"))
            await world.register(spec)
            await world.until(lambda: len(node.wanted()) == 1 + (style == "b"))  # noqa: B023
            fresh = [a for a in node.wanted() if a.client_status == "pending"]
            await node.report(*fresh, status="running")
            kind = "canaries " if style == "b" else ""
            assert await wait_reason(world) == (
                f"0 of 1 {kind}healthy; allocation {fresh[0].id[:8]} is waiting to be marked healthy"
            )
            latest = world.state.latest_deployment("default", "web")
            assert latest is not None
            call = DeploymentHealthWrite(deployment_id=latest.id, healthy=[fresh[0].id])
            await world.call(deployments.SET_ALLOC_HEALTH, call)
            await asyncio.sleep(1)
        assert await wait_reason(world) == "1 of 1 canaries healthy; waiting for promotion"
        await world.call(deployments.PROMOTE, DeploymentPromoteWrite(deployment_id=latest.id))
        await world.until(
            lambda: world.state.latest_deployment("default", "web").status == "successful"  # type: ignore[union-attr]
        )
        finished = await world.get(jobs.LATEST_DEPLOYMENT, "web")
        assert "WaitsFor" not in finished, "clients of Nomad see its own fields only"


def test_every_placement_failure_has_a_description() -> None:
    assert (
        no_room_text(AllocationMetric())
        == "no nodes are ready in the job's datacenters and node pool"
    )
    excluded = AllocationMetric(nodes_evaluated=3, constraint_filtered={"${attr.arch} = arm64": 3})
    assert no_room_text(excluded) == "3 excluded by ${attr.arch} = arm64"
    assert no_room_text(AllocationMetric(quota_exhausted=["q: cpu"])) == "quota limit hit: q: cpu"
    assert no_room_text(AllocationMetric(nodes_evaluated=2, nodes_exhausted=2)) == (
        "2 of 2 nodes were rejected"
    )
