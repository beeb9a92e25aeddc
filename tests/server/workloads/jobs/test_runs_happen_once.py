"""Scheduled and dispatched work runs once, through lost nodes, drains, failed starts, corrections and restores."""

import asyncio

import pytest

from nomadpy.fsm.commands import NodeStatus
from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.allocations.task_failure import TEMPORARY_DETAIL
from nomadpy.models.calls import JobDispatch, NodeDrainWrite, Write
from nomadpy.models.jobs.run import HELD_BY_RESTORE
from nomadpy.models.jobs.stack_meta import OTHER_COMMAND_KEY, STACK_KEY
from nomadpy.models.nodes.node import IN_PLACE, REBOOT_DRAIN_KEY, DrainSpec
from nomadpy.rpc.methods import jobs, nodes, operator, runs
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.health.assess import assess
from nomadpy.state import schema
from nomadpy.state.engine.table import values
from tests.server.cluster.snapshots.test_snapshots import restore, save
from tests.support.server.run_world import (
    batch,
    exit_with,
    finish,
    live,
    placed,
    retry,
    submit,
    work,
)
from tests.support.server.server_world import body, job, running

YEARLY, MINUTELY = "0 3 1 1 *", "* * * * *"


def schedule(spec=YEARLY, rules=None, **fields):
    periodic = {"Enabled": True, "SpecType": "cron", "Spec": spec}
    return batch("billing", Periodic=periodic | (rules or {"ProhibitOverlap": True}), **fields)


async def force(world):
    await world.call(jobs.PERIODIC_FORCE, Write(id="billing"))


async def start_one(world, spec):
    await world.register(spec)
    await (force(world) if "Periodic" in spec else submit(world, spec["ID"]))


async def go_silent(world, node):
    core = world.leader.server.core
    evaluations = new_evaluations.for_node(
        world.state, world.state.node(node.id), entropy=core.entropy, now_ns=core.clock.now_ns()
    )
    await core.propose(NodeStatus(node_id=node.id, status="down", evaluations=evaluations))
    await world.settled()


def results(world):
    return [row.run for row in values(world.state.rows(schema.RUNS))]


EXCLUSIVE = {
    "prohibit_overlap": schedule(MINUTELY),
    "periodic max_running": schedule(rules={"MaxRunning": 1}),
    "dispatch max_running": work("billing", max_running=2),
}


@pytest.mark.parametrize("is_reported", [True, False])
@pytest.mark.parametrize("spec", EXCLUSIVE.values(), ids=EXCLUSIVE)
async def test_a_limited_run_on_a_silent_node_is_not_started_again(spec, is_reported):
    async with running() as world:
        first = await world.node("n0")
        await start_one(world, spec)
        [alloc] = await placed(first)
        if is_reported:
            await first.report(alloc)
        second = await world.node("n1")
        await go_silent(world, first)
        await asyncio.sleep(150)
        assert second.allocs() == []
        now_ns = world.leader.server.core.clock.now_ns()
        health = assess(world.state, world.state.job("default", "billing"), now_ns, ()).health
        assert (health.state, f"node lost {first.id[:8]}" in health.reason) == ("failing", True)

        await first.register()
        await exit_with(first, alloc)
        await world.settled()
        assert len(list(world.state.allocs_by_job("default", alloc.job_id))) == 1
        assert [run.state for run in results(world) if run.run_job_id == alloc.job_id] == [
            "succeeded"
        ]


async def test_declaring_the_node_lost_repeats_its_run_elsewhere():
    async with running() as world:
        first = await world.node("n0")
        await start_one(world, schedule())
        [alloc] = await placed(first)
        await first.report(alloc)
        second = await world.node("n1")
        await go_silent(world, first)
        await world.call(nodes.DECLARE_LOST, Write(id=first.id))
        assert [row.name for row in await placed(second)] == [alloc.name]


@pytest.mark.parametrize(
    "spec",
    [work("billing"), schedule(group={"Disconnect": {"StopOnClientAfter": 60 * 10**9}})],
    ids=["no limit", "own disconnect block"],
)
async def test_other_runs_on_a_silent_node_are_replaced(spec):
    async with running() as world:
        first = await world.node("n0")
        await start_one(world, spec)
        await first.report(*await placed(first))
        second = await world.node("n1")
        await go_silent(world, first)
        assert len(second.allocs()) == 1


@pytest.mark.parametrize(("meta", "concurrent"), [({STACK_KEY: "shop"}, 1), (None, 2)])
async def test_a_forced_launch_of_a_compose_schedule_waits_for_the_previous_run(meta, concurrent):
    async with running() as world:
        node = await world.node()
        await start_one(world, schedule(Meta=meta))
        await force(world)
        await world.settled()
        assert len(live(node)) == concurrent
        await exit_with(node, live(node)[0])
        await world.until(lambda: len(node.allocs()) == 2)


async def test_a_shell_in_a_scheduled_service_does_not_skip_its_launches():
    async with running() as world:
        node = await world.node()
        await world.register(schedule(MINUTELY, Meta={STACK_KEY: "shop"}))
        meta = {STACK_KEY: "shop", OTHER_COMMAND_KEY: "true"}
        await world.register(batch("billing/run-1", ParentID="billing", Meta=meta))
        await world.until(lambda: len(live(node)) == 2, seconds=70)


def start_error(*, is_temporary):
    event = TaskEvent(
        type="Driver Failure", details={TEMPORARY_DETAIL: "true"} if is_temporary else {}
    )
    return {"task": TaskState(state="dead", failed=True, events=[event])}


@pytest.mark.parametrize(("is_temporary", "attempts"), [(True, 4), (False, 1)])
async def test_a_run_that_never_started_is_retried_a_few_times(is_temporary, attempts):
    async with running() as world:
        node = await world.node()
        await start_one(world, schedule())
        for _ in range(200):
            if allocs := live(node):
                tasks = start_error(is_temporary=is_temporary)
                await node.report(*allocs, status="failed", tasks=tasks)
            await asyncio.sleep(1)
        [run] = results(world)
        assert (run.state, run.instances[0].attempts) == ("failed", attempts)


async def test_a_run_that_fails_after_a_retried_start_is_not_repeated():
    async with running() as world:
        node = await world.node()
        await start_one(world, schedule())
        await node.report(
            *await placed(node), status="failed", tasks=start_error(is_temporary=True)
        )
        [second] = await placed(node)
        await exit_with(node, second, 1, started_at="2027-01-01T00:00:00Z")
        await asyncio.sleep(120)
        assert (len(node.allocs()), [run.state for run in results(world)]) == (2, ["failed"])


@pytest.mark.parametrize("rules", [{"ProhibitOverlap": True}, {"MaxRunning": 1}])
@pytest.mark.parametrize("is_placed", [False, True])
async def test_a_launch_that_cannot_start_gets_the_corrected_version(rules, is_placed):
    async with running() as world:
        node = await world.node()
        await start_one(world, schedule(rules=rules, memory=64 if is_placed else 900_000))
        await asyncio.sleep(60)
        [blocked] = results(world)
        await world.register(schedule(rules=rules, memory=128))

        def corrected():
            return [
                a for a in live(node) if a.job.task_groups[0].tasks[0].resources.memory_mb == 128
            ]

        [alloc] = await world.until(corrected)
        await node.report(*(a for a in node.allocs() if a.id != alloc.id), status="complete")
        await exit_with(node, alloc)
        await world.settled()
        assert [(run.id, run.state) for run in results(world)] == [(blocked.id, "succeeded")]


async def test_a_launch_that_starts_as_the_schedule_changes_keeps_its_version():
    async with running() as world:
        node = await world.node()
        await start_one(world, schedule())
        [alloc] = await placed(node)
        await world.register(schedule(memory=128))
        await asyncio.sleep(10)
        await node.report(alloc)
        await asyncio.sleep(60)
        assert [(a.id, a.desired_status) for a in node.allocs()] == [(alloc.id, "run")]


@pytest.mark.parametrize("fields", [{}, {"RunPolicy": {"MaxQueued": 5}}], ids=["plain", "runs"])
async def test_a_dispatch_token_outlives_its_child_job(fields):
    async with running() as world:
        node = await world.node()
        await world.register(work(**fields))
        request = JobDispatch(job_id="work", idempotency_token="invoice-7")
        first = body(await world.call(jobs.DISPATCH, request))
        await exit_with(node, *await placed(node))
        await world.call(operator.GARBAGE_COLLECT, Write())
        await world.until(lambda: not world.state.job("default", first["DispatchedJobID"]))
        again = body(await world.call(jobs.DISPATCH, request))
        [run] = results(world)
        assert (again["DispatchedJobID"], again["RunID"]) == (first["DispatchedJobID"], run.id)
        assert (await submit(world, key="invoice-7"))["ID"] == run.id


async def test_a_drain_lets_a_compose_schedule_of_an_earlier_release_finish():
    async with running() as world:
        node = await world.node()
        await start_one(world, schedule(group={"OnInterruption": "recover"}))
        [alloc] = await placed(node)
        await node.report(alloc)
        other = await world.node("n1")
        await world.call(nodes.DRAIN, NodeDrainWrite(node_id=node.id, spec=DrainSpec()))
        await asyncio.sleep(60)
        assert (live(node), other.allocs()) == ([world.state.alloc(alloc.id)], [])
        await exit_with(node, alloc)
        await world.until(lambda: world.state.node(node.id).drain_strategy is None)


async def test_a_reboot_in_place_keeps_services_and_holds_new_runs():
    async with running() as world:
        node = await world.node()
        await world.register(job("web"))
        await node.report(*await placed(node))
        meta = {REBOOT_DRAIN_KEY: IN_PLACE}
        await world.call(nodes.DRAIN, NodeDrainWrite(node_id=node.id, spec=DrainSpec(), meta=meta))
        await start_one(world, schedule())
        await asyncio.sleep(60)
        assert [alloc.job_id for alloc in live(node)] == ["web"]
        await world.call(nodes.DRAIN, NodeDrainWrite(node_id=node.id, mark_eligible=True))
        await world.until(lambda: len(live(node)) == 2)


@pytest.mark.parametrize("is_collected", [False, True])
async def test_a_restore_repeats_no_run_that_has_finished_since(is_collected):
    async with running(3) as world:
        node = await world.node()
        await world.register(work(max_running=1))
        submitted = [await submit(world, key=str(number)) for number in range(3)]
        await node.report(*await placed(node))
        snapshot = await save(world)
        done = [await finish(node, run) for run in submitted[:2]]
        await node.report(*await placed(node, submitted[2]["RunJobID"]), status="failed")
        await world.settled()
        if is_collected:
            await world.call(operator.GARBAGE_COLLECT, Write())
        await restore(world, snapshot)
        await asyncio.sleep(60)
        assert live(node) == []
        assert [await world.get(runs.GET, run["ID"]) for run in done] == done
        assert sorted(run.state for run in results(world)) == ["failed", "succeeded", "succeeded"]
        await finish(node, await submit(world))
        await world.caught_up()
        assert len({server.process.store.checksum() for server in world.servers}) == 1


async def test_a_restore_keeps_the_launch_times_and_the_runs_that_still_wait():
    async with running() as world:
        node = await world.node()
        await world.register(schedule(MINUTELY))
        await world.register(work(memory=900_000))
        waiting = await submit(world)
        snapshot = await save(world)
        [alloc] = await world.until(lambda: live(node), seconds=70)
        await exit_with(node, alloc)
        await restore(world, snapshot)
        await asyncio.sleep(30)
        assert live(node) == []
        assert (await world.get(runs.GET, waiting["ID"]))["State"] == "queued"
        [following] = await world.until(lambda: live(node), seconds=70)
        assert following.job_id > alloc.job_id


async def test_a_restore_holds_a_run_that_it_interrupts():
    async with running() as world:
        await world.register(work())
        run = await submit(world)
        snapshot = await save(world)
        node = await world.node()
        await node.report(*await placed(node))
        assert run["ID"] in await restore(world, snapshot, warns=True)
        assert (await world.get(runs.GET, run["ID"]))["Reason"] == HELD_BY_RESTORE


async def test_a_new_cluster_holds_the_work_whose_fate_it_cannot_know():
    async with running() as world:
        await world.register(work())
        await world.register(batch("import"))
        await world.register(batch("worker", group={"OnInterruption": "recover"}))
        await world.register(schedule(MINUTELY))
        run = await submit(world)
        snapshot = await save(world)
    async with running(seed=2) as world:
        await asyncio.sleep(3600)
        warning = await restore(world, snapshot, warns=True)
        assert (run["ID"] in warning, '"import"' in warning, "worker" in warning) == (
            True,
            True,
            False,
        )
        node = await world.node()
        await asyncio.sleep(20)
        assert [alloc.job_id for alloc in live(node)] == ["worker"]
        assert (await finish(node, await retry(world, run)))["State"] == "succeeded"
