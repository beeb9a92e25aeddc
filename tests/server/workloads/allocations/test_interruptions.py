"""What a reboot, a drain or a lost node interrupts comes back, and finished work does not. On virtual time."""

import asyncio

import pytest

from nomadpy.agent.drivers.base import ExitResult
from nomadpy.agent.runner import events
from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.allocation import TaskState
from nomadpy.models.calls import NodeDrainWrite
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods import nodes
from nomadpy.runtime.errors import ValidationError
from nomadpy.runtime.units import SECOND
from tests.support.server.server_world import job, running


def spec(name="worker", policy="recover", stack="shop", kind="batch"):
    group = {"OnInterruption": policy, "ReschedulePolicy": {"Attempts": 0, "Unlimited": False}}
    return job(name, Type=kind, Update=None, Meta={STACK_KEY: stack}, group=group)


def runs(world, name="worker"):
    return sorted(world.state.allocs_by_job("default", name), key=lambda a: a.create_index)


async def report(node, event, *, name="worker", status="running"):
    """Add an event to the job's latest allocation."""
    alloc = runs(node.world, name)[-1]
    earlier = alloc.task_states["task"].events if alloc.task_states else []
    history = [*earlier, event(node.world.leader.server.core.clock.now_ns())]
    state = TaskState(state="running" if status == "running" else "dead", events=history)
    await node.report(alloc, status=status, tasks={"task": state})


async def deploy(node, name="worker", **settings):
    await node.world.register(spec(name, **settings))
    await node.world.settled()
    await report(node, events.started, name=name)


async def crash(node, error=""):
    result = ExitResult(exit_code=1, error=error)
    await report(node, lambda now_ns: events.terminated(now_ns, result), status="failed")


def rebooted(now_ns):
    return events.restarting(now_ns, 0, interruptions.RESTART_REASON)


async def test_a_worker_that_returns_before_its_database_is_retried_until_it_runs():
    async with running() as world:
        node = await world.node()
        await deploy(node)
        await report(node, rebooted)
        for count in range(2, 6):
            await crash(node)
            await world.until(lambda count=count: len(runs(world)) == count)
            await report(node, events.started)
        await asyncio.sleep(310)
        await crash(node)
        await asyncio.sleep(60)
        assert len(runs(world)) == 5


@pytest.mark.parametrize(("error", "count"), [("", 1), (interruptions.STOPPED_BY_DOCKER, 2)])
async def test_a_failure_is_final_unless_the_container_was_stopped_from_outside(error, count):
    async with running() as world:
        node = await world.node()
        await deploy(node)
        await crash(node, error)
        await asyncio.sleep(30)
        assert len(runs(world)) == count


@pytest.mark.parametrize(
    ("stack", "same_node", "count"), [("shop", False, 2), ("other", False, 1), ("shop", True, 1)]
)
async def test_a_reboot_that_is_reported_later_explains_a_crash_elsewhere_in_its_stack(
    stack, same_node, count
):
    async with running() as world:
        node = database_node = await world.node()
        await deploy(database_node, "db", stack=stack)
        if not same_node:
            await database_node.register(attributes={}, drivers={})
            node = await world.node("n1")
        await deploy(node)
        await asyncio.sleep(20)
        await crash(node)
        await asyncio.sleep(30)
        await report(database_node, rebooted, name="db")
        await asyncio.sleep(20)
        assert len(runs(world)) == count


async def test_the_replacement_of_a_lost_worker_is_retried_even_if_it_was_placed_late():
    async with running() as world:
        node = await world.node()
        await deploy(node)
        await node.heartbeat("down")
        await asyncio.sleep(310)
        node = await world.node("n1")
        await world.until(node.wanted)
        await crash(node)
        await world.until(lambda: len(runs(world)) == 3)


@pytest.mark.parametrize("kind", ["batch", "service"])
async def test_lost_work_that_must_not_restart_waits_for_a_user(kind):
    async with running() as world:
        node = await world.node()
        await deploy(node, policy="fail", kind=kind)
        await world.node("n1")
        for status in ("down", "ready"):
            await node.heartbeat(status)
            await asyncio.sleep(10)
            assert [alloc.client_status for alloc in runs(world)] == ["lost"]
        await world.register(spec(policy="fail", kind=kind))
        await world.until(lambda: len(runs(world)) == 2)


@pytest.mark.parametrize(
    ("policy", "counts"), [("recover", [2, 2]), (None, [1, 2]), ("fail", [1, 1])]
)
async def test_the_policy_decides_when_a_drain_moves_batch_work(policy, counts):
    async with running() as world:
        node = await world.node()
        await deploy(node, policy=policy)
        await world.node("n1")
        drain = NodeDrainWrite(node_id=node.id, spec=DrainSpec(deadline=15 * SECOND))
        await world.call(nodes.DRAIN, drain)
        for count in counts:
            await asyncio.sleep(10)
            assert len(runs(world)) == count


async def test_the_policy_is_validated_applied_in_place_and_kept_out_of_older_logs():
    async with running() as world:
        node = await world.node()
        await deploy(node, policy=None)
        await deploy(node)
        [alloc] = runs(world)
        assert interruptions.policy_of(alloc) == "recover"
        with pytest.raises(ValidationError, match="on_interruption must be"):
            await world.register(spec(policy="always"))


@pytest.mark.parametrize(("was_pending", "count"), [(True, 2), (False, 1)])
async def test_a_first_start_is_retried_only_if_a_reboot_came_between(was_pending, count):
    async with running() as world:
        node = await world.node()
        await deploy(node, "db")
        steps = [world.register(spec()), report(node, rebooted, name="db")]
        for step in steps if was_pending else reversed(steps):
            await step
            await asyncio.sleep(1)
        await crash(node)
        await asyncio.sleep(20)
        assert len(runs(world)) == count
