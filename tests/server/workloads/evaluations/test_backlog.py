"""Queued runs do not hold up services or higher priorities, and their number does not add to the cost of each."""

import asyncio

import pytest

from nomadpy.fsm.commands import NamespaceUpsert
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls import JobDeregister
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.scheduling.precedence import AWAITS_RUNS
from nomadpy.rpc.methods import jobs, runs
from nomadpy.scheduler import waiting_work
from tests.support.server.run_world import batch, exit_with, live, placed, submit, work
from tests.support.server.server_world import SECOND, job, running

PORT = {"Networks": [{"ReservedPorts": [{"Label": "http", "Value": 8080}]}]}


async def queue(world, count=12, **fields):
    """Queue runs that each take a quarter of a node."""
    await world.register(work(cpu=500, **fields))
    queued = [await submit(world) for _ in range(count)]
    await asyncio.sleep(1)
    return queued


def live_runs(node):
    return [alloc for alloc in live(node) if alloc.job.parent_id == "work"]


async def finish_runs(node, count):
    for _ in range(count):
        await asyncio.sleep(1)
        await exit_with(node, live_runs(node)[0])
    await asyncio.sleep(1)


async def test_a_completion_rewrites_only_a_few_evaluations_and_runs_start_in_order():
    async with running() as world:
        node = await world.node()
        queued = await queue(world, 60)
        for done in range(1, 4):
            index = world.state.index
            await finish_runs(node, 1)
            assert sum(evaluation.modify_index > index for evaluation in world.state.evals()) <= 3
            assert live_runs(node)[-1].job_id == queued[3 + done]["RunJobID"]


async def test_a_line_moves_on_after_its_front_is_canceled_and_the_leader_is_lost():
    async with running(3) as world:
        queued = await queue(world, 20)
        await world.write(runs.CANCEL, queued[0]["ID"])
        await world.call(jobs.DEREGISTER, JobDeregister(job_id=queued[1]["RunJobID"], purge=True))
        nodes = [await world.node(f"n{number}") for number in range(4)]
        before = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=before)
        await world.until(lambda: all(len(live(node)) == 4 for node in nodes))


@pytest.mark.parametrize(
    "large",
    [
        job("large", cpu=1500, Priority=10),
        job("large", cpu=1500, Type="system"),
        batch("large", cpu=1500, Priority=90),
        batch("large", cpu=1500),
        batch("large", cpu=500, count=3, AllAtOnce=True),
    ],
    ids=["service", "system", "priority", "not-dispatched", "gang"],
)
async def test_freed_room_adds_up_for_work_that_goes_first(large):
    async with running() as world:
        node = await world.node()
        await queue(world)
        await world.register(large)
        await finish_runs(node, 3)
        assert live(node, "large")
        assert all(alloc.desired_status == "run" for alloc in node.allocs())
        await finish_runs(node, 1)
        assert len(live_runs(node)) == 1


async def test_an_update_waits_only_for_the_room_that_it_adds():
    async with running() as world:
        node = await world.node()
        await world.register(job("web", cpu=800, group=PORT))
        await queue(world)
        await world.register(job("web", cpu=1800, group=PORT))
        await finish_runs(node, 2)
        assert [alloc.resources.cpu for alloc in live(node)] == [1800]


async def test_a_failed_service_keeps_its_room_during_the_reschedule_delay():
    policy = {"Unlimited": True, "Delay": 30 * SECOND, "DelayFunction": "constant"}
    async with running() as world:
        node = await world.node()
        await world.register(job("web", cpu=1000, group={"ReschedulePolicy": policy}))
        await queue(world)
        await exit_with(node, *live(node, "web"), 1)
        await finish_runs(node, 1)
        assert len(live_runs(node)) == 2
        await placed(node, "web")


@pytest.mark.parametrize(
    "hopeless",
    [
        job("large", cpu=1600),
        job("large", cpu=1000, group=PORT),
        job("large", cpu=1000, Datacenters=["elsewhere"]),
        batch("large", cpu=9000, Priority=90),
        batch("large", cpu=1000, count=2, AllAtOnce=True, Priority=90),
    ],
    ids=["beside-a-service", "port-in-use", "no-node", "too-large", "gang"],
)
async def test_work_that_can_never_fit_blocks_nobody(hopeless):
    async with running() as world:
        node = await world.node()
        await world.register(job("web", cpu=500, group=PORT))
        await queue(world)
        await world.register(hopeless)
        await finish_runs(node, 2)
        assert len(live_runs(node)) == 3


async def test_one_waiting_allocation_holds_one_node_until_its_job_is_stopped():
    async with running() as world:
        nodes = [await world.node("n0"), await world.node("n1")]
        await queue(world)
        await world.register(job("large", cpu=2000))
        for node in nodes:
            await finish_runs(node, 1)
        assert sorted(len(live(node)) for node in nodes) == [3, 4]
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="large"))
        await world.until(lambda: all(len(live(node)) == 4 for node in nodes), seconds=2)


async def test_room_is_not_kept_forever_beside_a_batch_job_that_never_ends(monkeypatch):
    monkeypatch.setattr(waiting_work, "PATIENCE_S", 30)
    async with running() as world:
        node = await world.node()
        await world.register(batch("endless", cpu=1000))
        await placed(node)
        await world.register(job("large", cpu=1500))
        await queue(world)
        assert not live_runs(node)
        await world.until(lambda: len(live_runs(node)) == 2, seconds=100)
        await exit_with(node, *live(node, "endless"))
        await finish_runs(node, 1)
        assert live(node, "large")


@pytest.mark.parametrize(("count", "reason"), [(2, AWAITS_RUNS), (3, "no node fits")])
async def test_a_stacks_health_tells_a_wait_for_runs_from_a_lack_of_capacity(count, reason):
    async with running() as world:
        await world.node()
        await queue(world, 1)
        await world.register(job("web", cpu=900, count=count, Meta={STACK_KEY: "shop"}))
        await world.settled()
        assert (await world.get(jobs.HEALTH, "web"))["Reason"].startswith(reason)


@pytest.mark.parametrize("priority", [50, 90])
async def test_one_namespaces_backlog_does_not_starve_another(priority):
    async with running() as world:
        node = await world.node()
        await queue(world, 40, Priority=priority)
        await world.leader.server.core.propose(NamespaceUpsert(namespaces=[Namespace(name="team")]))
        await world.register(work(cpu=500), namespace="team")
        for _ in range(20):
            await submit(world, namespace="team")
        await finish_runs(node, 12)
        assert 3 <= sum(alloc.namespace == "team" for alloc in node.allocs()) <= 9
