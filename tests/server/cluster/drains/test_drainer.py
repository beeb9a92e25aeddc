"""Node drains: concurrency, ordering, and complete drains on a running cluster."""

import asyncio
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm.commands import AllocTransition
from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocationMetric,
    AllocDeploymentStatus,
    DesiredTransition,
    TaskState,
)
from nomadpy.models.calls import NodeDrainWrite
from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.job import Availability, EphemeralDisk, Job, MigrateStrategy, TaskGroup
from nomadpy.models.jobs.lifecycle import TaskLifecycle
from nomadpy.models.jobs.run import RunPolicy, Workers
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.drain_progress import DrainProgress
from nomadpy.models.nodes.node import DrainSpec, DrainStrategy, Node
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.rpc.methods import nodes as node_methods
from nomadpy.runtime.errors import ProposalTimeoutError
from nomadpy.server.cluster.drains.drain_order import decide, remaining, stops_within_ns
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from tests.support.server.server_world import SECOND, FakeNode, World, job, rolling, running

NOW = 1_795_000_000 * SECOND


class State:
    """A state built row by row."""

    def __init__(self) -> None:
        self.store = StateStore(SCHEMA)
        self.rows: list[tuple[Any, Any, Any]] = []
        self.number = 0

    def job(
        self, name: str, *, kind: str = "service", count: int = 1, parallel: int = 1, **fields: Any
    ) -> Job:
        fields.setdefault("migrate", MigrateStrategy(max_parallel=parallel))
        group = TaskGroup(name="group", count=count, **fields)
        job = Job(id=name, namespace="default", type=kind, task_groups=[group])
        self.rows.append((schema.JOBS, ("default", name), job))
        return job

    def alloc(self, job: Job, node: str, *, status: str = "running", **fields: Any) -> Allocation:
        self.number += 1
        alloc = Allocation(
            id=f"alloc-{self.number}",
            namespace="default",
            job_id=job.id,
            job=job,
            task_group="group",
            node_id=node,
            client_status=status,
            **{"desired_status": "run", **fields},
        )
        self.rows.append((schema.ALLOCS, alloc.id, alloc))
        return alloc

    def snapshot(self) -> Snapshot:
        with self.store.transaction(self.store.index + 1, NOW) as tx:
            for spec, key, row in self.rows:
                tx.put(spec, key, row)
        return self.store.snapshot()


def draining(**strategy: Any) -> Node:
    fields = {"deadline": 3600 * SECOND, "force_deadline": from_ns(NOW + 3600 * SECOND), **strategy}
    return Node(id="n", drain_strategy=DrainStrategy(**fields))


def ids(allocs: list[Allocation]) -> list[str]:
    return [a.id for a in allocs]


@pytest.mark.parametrize("parallel", [1, 2, 5])
def test_group_migrates_up_to_max_parallel(parallel: int) -> None:
    state = State()
    web = state.job("web", count=4, parallel=parallel)
    for _ in range(4):
        state.alloc(web, "n")
    step = decide(state.snapshot(), draining(), now_ns=NOW)
    assert len(step.migrate) == min(parallel, 4)
    assert not step.done
    assert step.deadline_ns == NOW + 3600 * SECOND


def test_allocations_missing_elsewhere_count_against_the_limit() -> None:
    state = State()
    web = state.job("web", count=3, parallel=2)
    state.alloc(web, "n")
    state.alloc(web, "n")
    state.alloc(web, "other", status="pending")
    step = decide(state.snapshot(), draining(), now_ns=NOW)
    assert len(step.migrate) == 1


def test_a_replacement_counts_once_it_is_healthy() -> None:
    state = State()
    web = state.job("web", count=2)
    state.alloc(web, "n")
    state.alloc(web, "other", deployment_id="d")
    assert decide(state.snapshot(), draining(), now_ns=NOW).migrate == []
    healthy = AllocDeploymentStatus(healthy=True)
    state.rows[-1] = (
        *state.rows[-1][:2],
        msgspec.structs.replace(state.rows[-1][2], deployment_status=healthy),
    )
    assert ids(decide(state.snapshot(), draining(), now_ns=NOW).migrate) == ["alloc-1"]


def test_migrating_allocation_keeps_its_slot_and_is_not_marked_again() -> None:
    state = State()
    web = state.job("web", count=2)
    state.alloc(web, "n", desired_transition=DesiredTransition(migrate=True))
    state.alloc(web, "n")
    step = decide(state.snapshot(), draining(), now_ns=NOW)
    assert step.migrate == []
    assert not step.done


def test_drain_uses_the_current_job_count() -> None:
    state = State()
    old = state.job("web", count=1)
    state.alloc(old, "n")
    state.job("web", count=3)
    # Two allocations are not placed yet, so this one must stay until they are.
    assert decide(state.snapshot(), draining(), now_ns=NOW).migrate == []


def test_batch_work_stays_until_the_deadline() -> None:
    state = State()
    state.alloc(state.job("work", kind="batch"), "n")
    early = decide(state.snapshot(), draining(), now_ns=NOW)
    assert (early.migrate, early.done) == ([], False)
    late = decide(state.snapshot(), draining(), now_ns=NOW + 3600 * SECOND)
    assert ids(late.migrate) == ["alloc-1"]
    assert late.deadline_ns == 0


def test_a_drain_without_a_deadline_waits_for_batch_work_forever() -> None:
    state = State()
    state.alloc(state.job("work", kind="batch"), "n")
    node = draining(deadline=0, force_deadline=from_ns(0))
    step = decide(state.snapshot(), node, now_ns=NOW + 10**18)
    assert (step.migrate, step.done, step.deadline_ns) == ([], False, 0)


def test_forced_drain_moves_everything_in_one_step() -> None:
    state = State()
    web = state.job("web", count=3)
    for _ in range(3):
        state.alloc(web, "n")
    state.alloc(state.job("work", kind="batch"), "n")
    state.alloc(state.job("log", kind="system"), "n")
    node = draining(deadline=-1, force_deadline=from_ns(0))
    assert len(decide(state.snapshot(), node, now_ns=NOW).migrate) == 5


@pytest.mark.parametrize("kind", ["system", "sysbatch"])
def test_system_jobs_stop_last(kind: str) -> None:
    state = State()
    web = state.job("web")
    state.alloc(state.job("log", kind=kind), "n")
    state.alloc(web, "n")
    assert ids(decide(state.snapshot(), draining(), now_ns=NOW).migrate) == ["alloc-2"]
    state.rows[-1] = (
        *state.rows[-1][:2],
        msgspec.structs.replace(state.rows[-1][2], desired_status="stop", client_status="running"),
    )
    # Its task has not exited yet.
    assert decide(state.snapshot(), draining(), now_ns=NOW).migrate == []
    state.rows[-1] = (
        *state.rows[-1][:2],
        msgspec.structs.replace(state.rows[-1][2], client_status="complete"),
    )
    assert ids(decide(state.snapshot(), draining(), now_ns=NOW).migrate) == ["alloc-1"]


def test_ignored_system_jobs_do_not_block_the_drain() -> None:
    state = State()
    state.alloc(state.job("log", kind="system"), "n")
    node = draining(ignore_system_jobs=True)
    assert decide(state.snapshot(), node, now_ns=NOW).done
    forced = draining(ignore_system_jobs=True, deadline=-1)
    assert decide(state.snapshot(), forced, now_ns=NOW).done


def test_empty_node_is_done_and_non_draining_node_is_skipped() -> None:
    state = State()
    state.alloc(state.job("web"), "n", status="failed")
    snapshot = state.snapshot()
    assert decide(snapshot, draining(), now_ns=NOW).done
    step = decide(snapshot, Node(id="n"), now_ns=NOW)
    assert (step.done, step.migrate) == (False, [])


@given(
    running_here=st.integers(0, 6),
    running_elsewhere=st.integers(0, 6),
    pending=st.integers(0, 4),
    count=st.integers(1, 12),
    parallel=st.integers(1, 6),
)
def test_drain_never_takes_a_group_below_its_minimum(
    running_here: int, running_elsewhere: int, pending: int, count: int, parallel: int
) -> None:
    state = State()
    web = state.job("web", count=count, parallel=parallel)
    for _ in range(running_here):
        state.alloc(web, "n")
    for _ in range(running_elsewhere):
        state.alloc(web, "other")
    for _ in range(pending):
        state.alloc(web, "other", status="pending")
    step = decide(state.snapshot(), draining(), now_ns=NOW)
    remaining = running_here + running_elsewhere - len(step.migrate)
    assert not step.migrate or remaining >= count - parallel


def reasons(state: State, node: Node) -> dict[str, str]:
    return {r.alloc.id: r.reason for r in remaining(state.snapshot(), node, now_ns=NOW)}


def test_each_allocation_that_remains_has_its_reason() -> None:
    state = State()
    web = state.job("web", count=3)
    state.alloc(web, "n", desired_status="stop")
    state.alloc(web, "n", desired_transition=DesiredTransition(migrate=True))
    state.alloc(web, "n")
    state.alloc(state.job("work", kind="batch"), "n")
    state.alloc(state.job("log", kind="system"), "n")
    state.alloc(state.job("lost"), "n", desired_status="stop", status="unknown")
    state.alloc(state.job("gone"), "n", desired_status="stop", status="complete")
    assert reasons(state, draining()) == {
        "alloc-1": "stopping",
        "alloc-2": "replacing",
        "alloc-3": "migrate",
        "alloc-4": "batch",
        "alloc-5": "system",
        "alloc-6": "unreachable",
    }
    waits = remaining(state.snapshot(), draining(), now_ns=NOW)[2]
    assert waits.text.startswith("waiting for its group: 1 of 3 are healthy")
    assert reasons(state, Node(id="n")) == {}


def test_a_group_whose_replacement_has_no_node_does_not_blame_max_parallel() -> None:
    state = State()
    web = state.job("web", count=2)
    state.alloc(web, "n")
    blocked = Evaluation(
        id="blocked",
        namespace="default",
        job_id="web",
        status="blocked",
        failed_tg_allocs={"group": AllocationMetric()},
    )
    state.rows.append((schema.EVALS, blocked.id, blocked))
    (waits,) = remaining(state.snapshot(), draining(), now_ns=NOW)
    assert waits.text.endswith("1 of 2 are healthy, and no node can take their replacements")


def test_a_stopping_worker_is_reported_to_wait_for_its_runs() -> None:
    state = State()
    policy = RunPolicy(workers=Workers())
    job = msgspec.structs.replace(state.job("a/workers"), parent_id="a", run_policy=policy)
    state.alloc(job, "n", desired_status="stop")
    [worker] = remaining(state.snapshot(), draining(), now_ns=NOW)
    assert worker.text == "waiting for its runs to finish (up to 1h0m0s)"


def test_the_deadline_interrupts_the_runs_of_each_worker_once() -> None:
    state = State()
    policy = RunPolicy(workers=Workers())
    job = msgspec.structs.replace(state.job("a/workers"), parent_id="a", run_policy=policy)
    state.alloc(job, "n", desired_status="stop")
    state.alloc(job, "n")
    state.alloc(job, "n", desired_transition=DesiredTransition(no_shutdown_delay=True))
    state.alloc(state.job("web"), "n")
    assert decide(state.snapshot(), draining(), now_ns=NOW).interrupt == []
    late = decide(state.snapshot(), draining(), now_ns=NOW + 3600 * SECOND)
    assert sorted(ids(late.interrupt)) == ["alloc-1", "alloc-2"]


def test_drain_respects_group_availability() -> None:
    state = State()
    web = state.job("web", count=4, parallel=4, availability=Availability(min_up="3"))
    for _ in range(4):
        state.alloc(web, "n")
    step = decide(state.snapshot(), draining(), now_ns=NOW)
    assert (len(step.migrate), step.overruled) == (1, [])
    assert list(reasons(state, draining()).values()) == ["migrate", *["availability"] * 3]
    # The deadline takes precedence, and that is reported.
    late = decide(state.snapshot(), draining(), now_ns=NOW + 3600 * SECOND)
    assert (len(late.migrate), late.overruled) == (4, ["web/group"])


def test_new_allocation_counts_only_after_its_window() -> None:
    state = State()
    availability = Availability(min_up="50%", window=60 * SECOND)
    web = state.job("web", count=2, parallel=2, availability=availability)
    state.alloc(web, "n", create_time=NOW - 3600 * SECOND)
    state.alloc(web, "other", create_time=NOW - 20 * SECOND)
    step = decide(state.snapshot(), draining(), now_ns=NOW)
    assert (step.migrate, step.deadline_ns) == ([], NOW + 40 * SECOND)
    assert ids(decide(state.snapshot(), draining(), now_ns=step.deadline_ns).migrate) == ["alloc-1"]


def test_replacement_without_a_deployment_waits_for_min_healthy_time() -> None:
    state = State()
    web = state.job("web", count=2)
    group = (web.task_groups or [])[0]
    strategy = MigrateStrategy(max_parallel=1, min_healthy_time=30 * SECOND)
    web = msgspec.structs.replace(
        web, task_groups=[msgspec.structs.replace(group, migrate=strategy)]
    )
    state.rows[-1] = (*state.rows[-1][:2], web)
    state.alloc(web, "n", create_time=NOW - 3600 * SECOND)
    # The clock of its node is an hour ahead.
    ahead = {"task": TaskState(state="running", started_at=from_ns(NOW + 3600 * SECOND))}
    times = {"create_time": NOW - 20 * SECOND, "modify_time": NOW - 10 * SECOND}
    state.alloc(web, "other", task_states=ahead, **times)
    step = decide(state.snapshot(), draining(), now_ns=NOW)
    assert (step.migrate, step.deadline_ns) == ([], NOW + 20 * SECOND)
    assert ids(decide(state.snapshot(), draining(), now_ns=step.deadline_ns).migrate) == ["alloc-1"]


@pytest.mark.parametrize(
    ("health_check", "checks", "main", "waits"),
    [
        ("checks", "", "running", False),
        ("checks", "pending", "running", True),
        ("checks", "failure", "running", True),
        ("task_states", "failure", "running", False),
        ("task_states", "", "pending", True),
    ],
)
def test_a_replacement_that_is_not_ready_holds_the_drain_until_its_deadline(
    health_check, checks, main, waits
) -> None:
    state = State()
    strategy = MigrateStrategy(
        max_parallel=1,
        health_check=health_check,
        min_healthy_time=10 * SECOND,
        healthy_deadline=300 * SECOND,
    )
    tasks = [Task(name="main"), Task(name="last", lifecycle=TaskLifecycle(hook="poststop"))]
    web = state.job("web", count=2, migrate=strategy, tasks=tasks)
    state.alloc(web, "n", create_time=NOW - 3600 * SECOND)
    states = {"main": TaskState(state=main), "last": TaskState(state="pending")}
    new = state.alloc(web, "other", create_time=NOW - 20 * SECOND, task_states=states)
    row = ServiceRegistration(id="s", namespace="default", alloc_id=new.id, status=checks)
    state.rows.append((schema.SERVICES, ("default", "s"), row))
    step = decide(state.snapshot(), draining(), now_ns=NOW)
    if waits:
        assert (step.migrate, step.deadline_ns) == ([], NOW + 280 * SECOND)
        step = decide(state.snapshot(), draining(), now_ns=step.deadline_ns)
    assert ids(step.migrate) == ["alloc-1"]


def test_stop_time_is_the_sum_of_the_kill_phases() -> None:
    sidecar, after = TaskLifecycle(hook="prestart", sidecar=True), TaskLifecycle(hook="poststop")
    tasks = [
        Task(name="main", leader=True, kill_timeout=10 * SECOND, shutdown_delay=2 * SECOND),
        Task(name="one", kill_timeout=5 * SECOND),
        Task(name="two", kill_timeout=7 * SECOND),
        Task(name="log", kill_timeout=3 * SECOND, lifecycle=sidecar),
        Task(name="last", kill_timeout=100 * SECOND, lifecycle=after),
    ]
    group = TaskGroup(name="group", tasks=tasks, shutdown_delay=1 * SECOND)
    assert stops_within_ns(group) == (1 + 12 + 7 + 3) * SECOND


# -- on a cluster -----------------------------------------------------------------------------------------


async def drain(world: World, node: FakeNode, **spec: Any) -> None:
    spec = {"deadline": 3600 * SECOND, **spec}
    await world.call(node_methods.DRAIN, NodeDrainWrite(node_id=node.id, spec=DrainSpec(**spec)))


def done(world: World, node: FakeNode) -> bool:
    stored_node = world.state.node(node.id)
    return stored_node is not None and stored_node.drain_strategy is None


async def full_cluster(world: World, count: int) -> list[FakeNode]:
    nodes = [await world.node(f"n{number}") for number in range(3)]
    await world.register(job(count=count, cpu=300, group={"Migrate": {"MaxParallel": 1}}))
    await world.settled()
    for node in nodes:
        await node.obey()
    return nodes


async def test_drain_migrates_one_at_a_time_and_keeps_the_group_available() -> None:
    async with running() as world:
        nodes = await full_cluster(world, 6)
        drained = max(nodes, key=lambda n: len(n.wanted()))
        await drain(world, drained)
        node = world.state.node(drained.id)
        assert node is not None
        assert (node.drain, node.scheduling_eligibility) == (True, "ineligible")
        lowest = 6
        for _ in range(400):
            if done(world, drained):
                break
            alive = [
                a
                for a in world.state.allocs()
                if a.client_status == "running" and a.desired_status == "run"
            ]
            lowest = min(lowest, len(alive))
            for member in nodes:
                await member.obey()
            await asyncio.sleep(0.1)
        assert done(world, drained)
        assert lowest >= 5
        assert drained.wanted() == []
        assert sum(len(n.wanted()) for n in nodes) == 6
        node = world.state.node(drained.id)
        assert node is not None
        assert node.last_drain is not None
        assert (node.last_drain.status, node.scheduling_eligibility) == ("complete", "ineligible")
        assert node.events is not None
        assert node.events[-1].message == "Node drain complete"


async def test_concurrent_drains_respect_availability() -> None:
    async with running() as world:
        nodes = [await world.node(f"n{number}") for number in range(4)]
        group = {
            "Migrate": {"MaxParallel": 4},
            "Availability": {"MinUp": "75%", "Window": 10 * SECOND},
        }
        await world.register(job(count=4, cpu=300, group=group))
        await world.settled()
        for node in nodes:
            await node.obey()
        await asyncio.sleep(10)
        drained = [node for node in nodes if node.wanted()][:2]
        for node in drained:
            await drain(world, node)
        lowest = 4
        for _ in range(900):
            alive = [
                a
                for a in world.state.allocs()
                if a.client_status == "running" and a.desired_status == "run"
            ]
            lowest = min(lowest, len(alive))
            if all(done(world, node) for node in drained):
                break
            for node in nodes:
                await node.obey()
            await asyncio.sleep(0.1)
        assert all(done(world, node) for node in drained)
        assert lowest == 3


async def test_deadline_stops_everything() -> None:
    async with running() as world:
        node = await world.node("n0")
        await world.register(job("work", Type="batch", Update=None))
        await world.settled()
        await node.obey()
        await drain(world, node, deadline=30 * SECOND)
        await asyncio.sleep(25)
        assert len(node.wanted()) == 1
        await asyncio.sleep(6)
        await world.settled()
        assert node.wanted() == []
        await node.obey()
        await world.until(lambda: done(world, node), "the end of the drain")


async def test_a_drain_of_an_empty_node_is_done_immediately() -> None:
    async with running() as world:
        node = await world.node()
        await drain(world, node)
        await world.until(lambda: done(world, node), "the end of the drain", seconds=2)


async def test_drain_waits_for_tasks_to_exit_and_reports_why() -> None:
    async with running() as world:
        node = await world.node("n0")
        await world.register(job())
        await world.settled()
        await node.obey()
        await drain(world, node, deadline=-1)
        await world.until(lambda: not node.wanted(), "the servers to want it stopped")
        # Its tasks take a minute to stop.
        await asyncio.sleep(60)
        assert not done(world, node)
        progress = msgspec.json.decode(
            (await world.read(node_methods.DRAIN_PROGRESS, node.id)).body, type=DrainProgress
        )
        (remaining,) = progress.allocations or []
        assert (progress.draining, remaining.reason, remaining.client_status) == (
            True,
            "stopping",
            "running",
        )
        await node.obey()
        await world.until(lambda: done(world, node), "the end of the drain")
        response = await world.read(node_methods.DRAIN_PROGRESS, node.id)
        progress = msgspec.json.decode(response.body, type=DrainProgress)
        assert (progress.draining, progress.allocations) == (False, [])


async def test_a_canceled_drain_does_not_move_the_remaining_allocations() -> None:
    async with running() as world:
        nodes = await full_cluster(world, 6)
        drained = max(nodes, key=lambda n: len(n.wanted()))
        before = len(drained.wanted())
        await drain(world, drained)
        await asyncio.sleep(2)
        await world.call(node_methods.DRAIN, NodeDrainWrite(node_id=drained.id, mark_eligible=True))
        for _ in range(20):
            for member in nodes:
                await member.obey()
            await asyncio.sleep(0.25)
        assert len(drained.wanted()) >= before - 1
        node = world.state.node(drained.id)
        assert node is not None
        assert node.scheduling_eligibility == "eligible"
        assert node.last_drain is not None
        assert node.last_drain.status == "canceled"


async def test_during_a_deployment_a_drain_waits_for_health() -> None:
    async with running() as world:
        nodes = [await world.node(f"n{number}") for number in range(3)]
        await world.register(job(count=2, cpu=900, Update=rolling()))
        await world.settled()
        drained = next(n for n in nodes if n.wanted())
        await drain(world, drained)
        for node in nodes:
            for alloc in node.wanted():
                await node.report(alloc, status="running")
        await asyncio.sleep(5)
        # Both are running, but neither is reported healthy.
        assert len(drained.wanted()) >= 1
        await world.sync_until(nodes, lambda: done(world, drained), "the drain to end")
        assert sum(len(n.wanted()) for n in nodes) == 2


async def test_failed_step_is_retried() -> None:
    async with running() as world:
        nodes = await full_cluster(world, 3)
        core = world.leader.server.core
        propose = core.propose
        failures = 0

        async def fails_twice(command: Any, **kwargs: Any) -> Any:
            nonlocal failures
            if isinstance(command, AllocTransition) and failures < 2:
                failures += 1
                raise ProposalTimeoutError("no answer in time")
            return await propose(command, **kwargs)

        core.propose = fails_twice  # type: ignore[method-assign]
        drained = next(n for n in nodes if n.wanted())
        await drain(world, drained)
        await world.sync_until(nodes, lambda: done(world, drained), "the drain to end")
        assert failures == 2


def test_an_allocation_that_fails_its_check_migrates_first():
    state = State()
    web = state.job("web", count=2)
    _, sick = state.alloc(web, "n"), state.alloc(web, "n")
    row = ServiceRegistration(id="s", namespace="default", alloc_id=sick.id, status="failure")
    state.rows.append((schema.SERVICES, ("default", "s"), row))
    assert ids(decide(state.snapshot(), draining(), now_ns=NOW).migrate) == [sick.id]


@pytest.mark.parametrize("status", ["pending", "running"])
def test_a_drain_waits_for_a_disk_to_be_copied_until_its_deadline(status):
    state = State()
    web = state.job("web", ephemeral_disk=EphemeralDisk(migrate=True))
    new = state.alloc(web, "other", status=status)
    state.alloc(web, "n", status="complete", desired_status="stop", next_allocation=new.id)
    node = msgspec.structs.replace(draining(), status="ready")
    assert decide(state.snapshot(), node, now_ns=NOW).done == (status == "running")
    assert decide(state.snapshot(), node, now_ns=NOW + 3600 * SECOND).done
