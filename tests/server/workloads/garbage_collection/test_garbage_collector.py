"""Garbage collection of old terminal objects, and what it must keep."""

import asyncio
from typing import Any

import pytest

from nomadpy.fsm.commands import (
    ACLTokenUpsert,
    JobBatchPurge,
    NodeStatus,
    OneTimeTokenUpsert,
)
from nomadpy.models.access.acl import OneTimeToken, Token
from nomadpy.models.allocations.allocation import TaskState
from nomadpy.models.calls import JobDeregister, VariableApply
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.stacks.variables import restore_path
from nomadpy.rpc.methods import jobs, nodes, operator, variables
from nomadpy.runtime.errors import ProposalTimeoutError
from nomadpy.server.workloads.garbage_collection.collector import Collected, Garbage, collect
from tests.support.server.server_world import FakeNode, World, job, running

HOUR_NS = 3_600 * 10**9


def collected(world: World, *, hours: float = 0.0, force: bool = False) -> Collected:
    """Return what a sweep would collect `hours` from now."""
    core = world.leader.server.core
    now_ns = core.clock.now_ns() + int(hours * HOUR_NS)
    return collect(world.state, core.settings, now_ns=now_ns, force=force)


async def sweep(world: World) -> None:
    await world.write(operator.GARBAGE_COLLECT)


async def run_to_status(world: World, spec: dict[str, Any], *, status: str = "running") -> FakeNode:
    """Return a node on which the job's allocations have this status."""
    node = await world.node()
    await world.register(spec)
    await world.settled()
    await node.report(*node.wanted(), status="running")
    if status != "running":
        await node.report(*node.wanted(), status=status)
    await world.settled()
    return node


async def stop(world: World, job_id: str = "web", *, purge: bool = False) -> None:
    await world.call(jobs.DEREGISTER, JobDeregister(job_id=job_id, purge=purge))
    await world.settled()


async def test_live_objects_are_kept_at_any_age() -> None:
    async with running() as world:
        await run_to_status(world, job(count=2))
        garbage = collected(world, hours=10_000, force=True)
        assert (garbage.jobs, garbage.allocs, garbage.deployments, garbage.nodes) == (
            [],
            [],
            [],
            [],
        )
        await sweep(world)
        assert world.state.job("default", "web") is not None
        assert len(world.state.allocs_by_job("default", "web")) == 2


async def test_old_stopped_job_is_collected_with_its_objects() -> None:
    async with running() as world:
        node = await run_to_status(world, job())
        await stop(world)
        assert collected(world, hours=10).jobs == [], "its task still runs"
        await node.obey()
        await world.settled()
        assert collected(world).jobs == []
        late = collected(world, hours=10)
        assert late.jobs == [("default", "web")]
        assert late.allocs == [node.allocs()[0].id]
        await sweep(world)
        await world.until(lambda: world.state.job("default", "web") is None, "the job's end")
        await world.until(lambda: not list(world.state.allocs()), "its allocations' end")
        assert world.state.evals_by_job("default", "web") == []
        assert world.state.job_summary("default", "web") is None


@pytest.mark.parametrize("restored", ["web", "shop"])
async def test_a_stopped_job_is_kept_until_its_restore_finishes(restored: str) -> None:
    async with running() as world:
        node = await run_to_status(world, job(Meta={STACK_KEY: "shop"}))
        await stop(world)
        await node.obey()
        await world.settled()
        progress = VariableApply(op="set", path=restore_path(restored), items={"progress": "{}"})
        await world.call(variables.APPLY, progress)
        assert collected(world, hours=1000, force=True).jobs == []
        await world.call(variables.APPLY, VariableApply(op="delete", path=progress.path))
        assert collected(world, hours=10).jobs == [("default", "web")]


async def test_sweep_runs_automatically() -> None:
    async with running(
        gc_interval_s=60.0, job_gc_s=30.0, eval_gc_s=30.0, batch_eval_gc_s=30.0
    ) as world:
        node = await run_to_status(world, job())
        await stop(world)
        await node.obey()
        await world.until(
            lambda: world.state.job("default", "web") is None, "the sweep", seconds=130
        )


async def test_finished_batch_work_keeps_its_allocations_while_its_job_stays() -> None:
    async with running() as world:
        node = await run_to_status(world, job("work", Type="batch", Update=None), status="complete")
        assert world.state.job("default", "work").status == "dead"  # type: ignore[union-attr]
        soon = collected(world, hours=3)
        assert (soon.jobs, soon.allocs) == ([], [])
        late = collected(world, hours=48)
        assert late.jobs == [("default", "work")]
        assert late.allocs == [node.allocs()[0].id]


async def test_finished_job_is_kept_while_a_live_job_depends_on_it() -> None:
    async with running() as world:
        migrate = job("migrate", Type="batch", Update=None)
        node = await run_to_status(world, migrate, status="complete")
        await world.register(job("web", DependsOn=[{"Job": "migrate"}]))
        await world.until(lambda: len(node.wanted()) == 2)
        assert collected(world, hours=1_000, force=True).jobs == []
        # A new version can then still find its dependency.
        new = job("web", DependsOn=[{"Job": "migrate"}], config={"run_for": 9})
        await world.register(new)
        await node.obey()
        await world.sync_until(
            [node], lambda: len(world.state.allocs_by_job("default", "web")) == 2
        )
        await stop(world)
        await node.obey()
        await world.settled()
        assert len(collected(world, hours=1_000).jobs) == 2


async def test_batch_job_scaled_to_zero_is_kept() -> None:
    async with running() as world:
        policy = {"Min": 0, "Max": 3, "Enabled": True}
        scaled = {"Type": "batch", "Update": None, "count": 0, "group": {"Scaling": policy}}
        await world.register(job("asleep", **scaled))
        await world.register(job("over", **scaled | {"group": {}}))
        await world.settled()
        assert collected(world, hours=48).jobs == [("default", "over")]


async def test_old_evaluations_of_a_live_job_are_collected_but_not_its_allocations() -> None:
    async with running() as world:
        node = await run_to_status(world, job(count=1))
        await world.register(job(count=1, Priority=60))
        await world.settled()
        late = collected(world, hours=2)
        assert late.allocs == []
        placed_by = {a.eval_id for a in node.wanted()}
        assert placed_by.isdisjoint(late.evals)


async def test_a_failed_allocation_that_is_yet_to_be_replaced_stays() -> None:
    policy = {"Attempts": 0, "Unlimited": True, "Delay": 5 * 10**9, "DelayFunction": "constant"}
    async with running() as world:
        node = await world.node()
        await world.register(job(group={"ReschedulePolicy": policy}))
        await world.settled()
        (alloc,) = node.wanted()
        await node.report(alloc, status="running")
        await node.report(alloc, status="failed")
        assert alloc.id not in collected(world, hours=100).allocs
        await world.until(lambda: world.state.alloc(alloc.id).next_allocation, "its replacement")  # type: ignore[union-attr]
        await world.settled()
        assert alloc.id in collected(world, hours=100).allocs


async def test_long_down_node_is_collected_unless_it_may_still_run_tasks() -> None:
    async with running() as world:
        node = await run_to_status(world, job())
        core = world.leader.server.core
        await core.propose(NodeStatus(node_id=node.id, status="down"))
        assert collected(world, hours=1).nodes == []
        assert collected(world, hours=25).nodes == [], "its allocation was not given up"
        await world.write(nodes.EVALUATE, node.id)
        await world.settled()
        assert collected(world, hours=1).nodes == []
        assert collected(world, hours=25).nodes == [node.id]
        await sweep(world)
        assert world.state.node(node.id) is None
        assert [alloc.client_status for alloc in node.allocs()] == ["lost"]


async def test_finished_deployment_is_collected_after_its_allocations() -> None:
    async with running() as world:
        node = await run_to_status(world, job(Update={"MaxParallel": 1}))
        await node.report(*node.wanted(), healthy=True)
        await world.until(
            lambda: world.state.latest_deployment("default", "web").status == "successful"  # type: ignore[union-attr]
        )
        assert collected(world, hours=10).deployments == []
        await stop(world)
        await node.obey()
        assert len(collected(world, hours=10).deployments) == 1


async def test_a_failed_deployment_is_kept_for_the_job_history() -> None:
    async with running() as world:
        node = await run_to_status(world, job(Update={"MaxParallel": 1, "ProgressDeadline": 0}))
        await node.report(*node.wanted(), status="failed", healthy=False)
        await world.until(
            lambda: world.state.latest_deployment("default", "web").status == "failed"
        )
        failed = world.state.latest_deployment("default", "web").id
        await world.register(job(count=0))
        await world.settled()
        await node.obey()
        assert failed not in collected(world, hours=10).deployments
        assert failed in collected(world, force=True).deployments


async def test_a_job_that_was_registered_again_in_the_meantime_is_not_collected() -> None:
    async with running() as world:
        node = await run_to_status(world, job())
        await stop(world)
        await node.obey()
        await world.settled()
        garbage = collected(world, force=True)
        assert garbage.jobs == [("default", "web")]
        core = world.leader.server.core
        propose = core.propose
        proposed: list[str] = []

        async def delayed_propose(command: Any, **kwargs: Any) -> Any:
            if isinstance(command, JobBatchPurge) and not proposed:
                # The job is re-registered between the decision and its log entry.
                proposed.append("purge")
                await world.register(job())
            return await propose(command, **kwargs)

        core.propose = delayed_propose  # type: ignore[method-assign]
        await sweep(world)
        assert proposed
        assert world.state.job("default", "web") is not None
        await world.settled()
        assert len(node.wanted()) == 1


async def test_a_purged_job_leaves_nothing_once_its_tasks_have_finished() -> None:
    async with running() as world:
        node = await run_to_status(world, job(count=3, Update={"MaxParallel": 1}))
        await stop(world, purge=True)
        await asyncio.sleep(3)
        assert len(node.allocs()) == 3
        await node.obey()
        await world.until(lambda: not node.allocs(), "the allocations' end")
        assert world.state.evals_by_job("default", "web") == []
        assert world.state.deployments_by_job("default", "web") == []


async def test_a_job_purged_while_it_waits_for_capacity_leaves_nothing() -> None:
    async with running() as world:
        await world.register(job())
        await world.settled()
        await stop(world, purge=True)
        await world.until(lambda: not world.state.evals_by_job("default", "web"), "the end")
        node = await world.node()
        await asyncio.sleep(5)
        assert node.allocs() == []


async def test_a_purged_job_that_comes_back_keeps_the_record_of_the_old_one() -> None:
    async with running() as world:
        node = await run_to_status(world, job())
        (old,) = node.allocs()
        await stop(world, purge=True)
        await world.register(job(Meta={"again": "1"}))
        await world.settled()
        await node.obey()
        await asyncio.sleep(5)
        assert world.state.alloc(old.id) is not None
        assert len(node.wanted()) == 1


@pytest.mark.parametrize("purge", [False, True])
async def test_force_collects_only_terminal_objects(purge: bool) -> None:
    async with running() as world:
        node = await run_to_status(world, job("gone"))
        await world.register(job("stays"))
        await world.settled()
        await stop(world, "gone", purge=purge)
        await node.obey()
        await node.report(*node.wanted(), status="running")
        await sweep(world)
        await world.until(lambda: [a.job_id for a in world.state.allocs()] == ["stays"])
        assert [j.id for j in world.state.jobs(None)] == ["stays"]


async def test_a_purged_job_stays_until_its_poststop_tasks_have_run() -> None:
    async with running() as world:
        node = await run_to_status(world, job())
        (alloc,) = node.allocs()
        await stop(world, purge=True)
        # Between the end of the main tasks and the start of poststop tasks, an allocation is pending again.
        between = {"task": TaskState(state="dead"), "after": TaskState(state="pending")}
        await node.report(alloc, status="pending", tasks=between)
        await asyncio.sleep(5)
        await sweep(world)
        assert world.state.alloc(alloc.id) is not None
        await node.report(alloc, status="complete")
        await world.until(lambda: world.state.alloc(alloc.id) is None, "the end")


async def test_collector_survives_a_failed_sweep() -> None:
    async with running(gc_interval_s=10.0, job_gc_s=1.0, eval_gc_s=1.0) as world:
        node = await run_to_status(world, job())
        core = world.leader.server.core
        propose = core.propose
        failures = 0

        async def fails(command: Any, **kwargs: Any) -> Any:
            nonlocal failures
            if type(command).__name__ in ("EvalDelete", "JobBatchPurge") and failures < 3:
                failures += 1
                raise ProposalTimeoutError("no answer in time")
            return await propose(command, **kwargs)

        core.propose = fails  # type: ignore[method-assign]
        await stop(world)
        await node.obey()
        await world.until(
            lambda: world.state.job("default", "web") is None, "the sweep", seconds=90
        )
        assert failures == 3


async def test_sweep_calls_before_deleting_only_if_there_is_garbage() -> None:
    async with running() as world:
        job_existed: list[bool] = []

        async def run_inline(scan):
            return scan()

        async def before_deleting() -> None:
            job_existed.append(world.state.job("default", "web") is not None)

        garbage = Garbage(world.leader.server.core, run_inline, before_deleting)
        await garbage.sweep(force=True)
        assert job_existed == []

        await world.register(job())
        await stop(world)
        await garbage.sweep(force=True)
        assert job_existed == [True]
        assert world.state.job("default", "web") is None


async def test_only_long_expired_tokens_are_collected() -> None:
    async with running() as world:
        core = world.leader.server.core
        end = core.clock.now_ns() + HOUR_NS
        tokens = [
            Token(accessor_id="kept", secret_id="s1"),
            Token(accessor_id="ends", secret_id="s2", expires_ns=end),
            Token(accessor_id="over", secret_id="s3", expires_ns=1),
        ]
        await core.propose(ACLTokenUpsert(tokens=tokens))
        once = OneTimeToken(one_time_secret_id="o1", accessor_id="kept", expires_ns=1)
        await core.propose(OneTimeTokenUpsert(token=once))
        assert collected(world, hours=1.5).tokens == ["over"]
        assert collected(world, hours=1.5, force=True).tokens == ["ends", "over"]
        assert collected(world, hours=2.5).tokens == ["ends", "over"]
        await sweep(world)
        assert [token.accessor_id for token in world.state.acl_tokens()] == ["ends", "kept"]
        assert not list(world.state.one_time_tokens())


async def test_a_node_that_returns_during_a_sweep_stays() -> None:
    async with running() as world:
        node = await run_to_status(world, job())
        core = world.leader.server.core
        await core.propose(NodeStatus(node_id=node.id, status="down"))
        await world.write(nodes.EVALUATE, node.id)
        await world.settled()

        async def scan_during_return(scan):
            garbage = scan()
            assert garbage.nodes == [node.id]
            await core.propose(NodeStatus(node_id=node.id, status="ready"))
            return garbage

        await Garbage(core, scan_during_return).sweep(force=True)
        assert world.state.node(node.id).status == "ready"
