"""With change_mode "deploy", all reports of changed template inputs result in one regular deployment."""

import asyncio
from typing import Any

import pytest

from nomadpy.models.allocations.allocation import Allocation, TaskEvent, TaskState
from nomadpy.models.allocations.template_inputs import KIND, VERSION, outdated_since
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.rpc.methods import deployments
from nomadpy.runtime.errors import ValidationError
from tests.support.server.server_world import SECOND, FakeNode, World, job, rolling, running

TEMPLATE = {"EmbeddedTmpl": "x", "DestPath": "local/x", "ChangeMode": "deploy"}
NEVER = {"Attempts": 0, "Unlimited": False}


def spec(**update: Any) -> dict[str, Any]:
    new_job = job(count=3, Update=rolling(**update), group={"ReschedulePolicy": NEVER})
    new_job["TaskGroups"][0]["Tasks"][0]["Templates"] = [TEMPLATE]
    return new_job


def latest(world: World) -> Deployment:
    deployment = world.state.latest_deployment("default", "web")
    assert deployment is not None
    return deployment


def version(alloc: Allocation) -> int:
    assert alloc.job is not None
    return alloc.job.version


async def report(node: FakeNode, *allocs: Allocation) -> None:
    """Report changed template inputs, as an agent does."""
    for alloc in allocs:
        details = {VERSION: str(version(alloc))}
        events = [TaskEvent(type="Started"), TaskEvent(type=KIND, details=details)]
        await node.report(alloc, tasks={"task": TaskState(state="running", events=events)})


async def deployed(world: World, node: FakeNode, **update: Any) -> None:
    await world.register(spec(**update))
    await world.settled()
    await world.sync_until([node], lambda: latest(world).status == "successful")


async def test_reports_of_all_instances_produce_one_rolling_deployment() -> None:
    async with running() as world:
        node = await world.node()
        await deployed(world, node)
        old = sorted(node.wanted(), key=lambda a: a.id)
        await report(node, *old[:2])
        await world.until(lambda: latest(world).job_version == 1)
        assert sorted(version(a) for a in node.wanted()) == [0, 0, 1], "one at a time"
        await report(node, old[2])
        await world.sync_until([node], lambda: latest(world).status == "successful")
        await asyncio.sleep(60)
        current = world.state.job("default", "web")
        assert current is not None
        assert current.version == 1
        assert [version(a) for a in node.wanted()] == [1, 1, 1]
        # Resubmitting the job file replaces nothing.
        await world.register(spec())
        assert world.state.job("default", "web").version == 1  # type: ignore[union-attr]


async def test_a_change_that_breaks_the_job_is_held_up_by_canaries_and_not_tried_again() -> None:
    async with running() as world:
        node = await world.node()
        await deployed(world, node, Canary=1, AutoPromote=True, AutoRevert=True)
        kept = sorted(a.id for a in node.wanted())
        await report(node, *node.wanted())
        canary = await world.until(
            lambda: next((a for a in node.wanted() if version(a) == 1), None)
        )
        await node.report(canary, status="failed", healthy=False)
        await world.until(lambda: latest(world).job_version == 2, "the way back")
        await world.sync_until([node], lambda: latest(world).status == "successful")
        await asyncio.sleep(300)
        assert latest(world).job_version == 2, "the old reports count no more"
        alive = [a for a in node.wanted() if a.client_status == "running"]
        assert sorted(a.id for a in alive) == kept
        # The next change triggers a new deployment.
        await report(node, alive[0])
        await world.until(lambda: latest(world).job_version == 3)


async def test_a_bad_value_that_replaced_tasks_is_not_rolled_back_as_if_it_were_stable() -> None:
    async with running() as world:
        node = await world.node()
        await deployed(world, node, AutoRevert=True)
        await report(node, *node.wanted())
        new = await world.until(lambda: next((a for a in node.wanted() if version(a) == 1), None))
        await node.report(new, status="failed", healthy=False)
        await world.until(lambda: latest(world).status == "failed")
        await asyncio.sleep(60)
        assert "would read the same template inputs" in latest(world).status_description
        current = world.state.job("default", "web")
        assert (current.version, current.stable) == (1, False)
        assert sorted(version(a) for a in node.wanted()) == [0, 0, 1]


async def test_while_a_deployment_is_paused_nothing_starts() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(spec(MaxParallel=3))
        await world.settled()
        await world.write(deployments.PAUSE, latest(world).id, flags={"pause": "true"})
        await report(node, *node.wanted())
        await asyncio.sleep(30)
        assert latest(world).job_version == 0
        await world.write(deployments.PAUSE, latest(world).id, flags={"pause": "false"})
        await world.until(lambda: latest(world).job_version == 1)


async def test_a_job_without_deployments_is_rejected() -> None:
    async with running() as world:
        with pytest.raises(
            ValidationError, match="max_parallel greater than 0 in its update block"
        ):
            await world.register(spec(MaxParallel=0))


def test_a_start_after_the_report_has_read_the_new_inputs() -> None:
    changed = TaskEvent(type=KIND, time=SECOND, details={VERSION: "4"})

    def since(*events: TaskEvent) -> int | None:
        return outdated_since(Allocation(task_states={"t": TaskState(events=list(events))}))

    assert since(TaskEvent(type="Started"), changed) == 4
    assert since(changed, TaskEvent(type="Restarting"), TaskEvent(type="Started")) is None
    assert since(TaskEvent(type=KIND)) is None
