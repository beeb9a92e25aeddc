"""Leader duties are restored from the state on election and stopped when leadership is lost."""

import asyncio

import msgspec
import pytest

from nomadpy.models.calls import JobDeregister, NodeDrainWrite, Read
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods import jobs, operator
from nomadpy.rpc.methods import nodes as node_methods
from nomadpy.runtime.errors import DefiniteError
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import Rounds
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from nomadpy.simulator.loop import SimClock
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from tests.support.server.server_world import World, WorldServer, job, rolling, running


async def change_leader(world: World) -> None:
    """Crash the leader and restart it as a follower."""
    old = world.leading
    process = old.process
    await world.caught_up()
    await old.crash(power=False)
    await world.has_leader(not_=process)
    await old.start()


async def test_a_new_cluster_gets_its_id_its_settings_and_a_key_once() -> None:
    async with running(3, scheduler_algorithm="spread") as world:
        await world.until(lambda: world.state.cluster_metadata() is not None)
        config = world.state.scheduler_config()
        assert config.scheduler_algorithm == "spread"
        assert config.preemption_config.system_scheduler_enabled
        assert world.state.autopilot_config().cleanup_dead_servers
        keys = list(world.state.root_keys())
        assert [key.state for key in keys] == ["active"]
        cluster = world.state.cluster_metadata()
        await change_leader(world)
        await asyncio.sleep(3)
        assert list(world.state.root_keys()) == keys
        assert world.state.cluster_metadata() == cluster


async def test_leader_reports_the_last_run_of_each_duty() -> None:
    async with running(3) as world:
        await world.node()
        await world.evaluated((await world.register(job()))["EvalID"])
        response = await world.call(operator.LOOPS, Read())
        loops = {row["Name"]: row for row in msgspec.json.decode(response.body)}
        for name in ("workers", "plan-applier", "establish-leadership"):
            assert loops[name]["Rounds"] > 0
            assert not loops[name]["LastStart"].startswith("0001-")
        assert loops["drainer"]["Rounds"] == 0
        assert all(row["Running"] for row in loops.values())


async def test_failed_round_reports_its_error_and_duration() -> None:
    clock = SimClock(asyncio.get_running_loop())
    rounds = Rounds()
    with pytest.raises(DefiniteError), rounds.one(clock):
        await asyncio.sleep(2.0)
        raise DefiniteError("the log is full")
    summary = rounds.summary("drainer", running=True)
    assert (summary.rounds, summary.failures, summary.last_duration) == (1, 1, 2_000_000_000)
    assert summary.last_error == "the log is full"


async def test_new_leader_resumes_pending_work() -> None:
    async with running(3, schedulers=0) as world:
        node = await world.node()
        response = await world.register(job())
        await asyncio.sleep(2)
        assert world.state.eval(response["EvalID"]).status == "pending"  # type: ignore[union-attr]
        for server in world.servers:
            assert isinstance(server, WorldServer)
            server.changes["schedulers"] = 1
        for server in world.servers:
            await server.crash(power=True)
        for server in world.servers:
            await server.start()
        await world.has_leader()
        assert (await world.evaluated(response["EvalID"])).status == "complete"
        assert len(node.wanted()) == 1


async def test_new_leader_restores_blocked_evaluations() -> None:
    async with running(3) as world:
        response = await world.register(job())
        waiting = (await world.evaluated(response["EvalID"])).blocked_eval
        await change_leader(world)
        node = await world.node()
        await world.until(lambda: node.wanted(), "the placement")
        assert world.state.eval(waiting).status == "complete"  # type: ignore[union-attr]


async def test_former_leader_runs_no_duties() -> None:
    async with running(3) as world:
        old = world.leading
        assert old.process is not None
        duties = old.process.server.duties
        assert duties.active
        assert duties.of(EvalQueue).broker.enabled
        world.cluster.network.partition([old.name], [s.name for s in world.servers if s is not old])
        await world.has_leader(not_=old.process)
        await world.until(lambda: not duties.active, "the old leader to notice")
        assert not duties.of(EvalQueue).broker.enabled
        assert not duties.of(EvalQueue).blocked.enabled
        world.cluster.network.heal()
        response = await world.register(job())
        await world.evaluated(response["EvalID"])
        await world.caught_up()
        assert duties.of(EvalQueue).broker.stats().ready == 0
        assert len(duties.of(EvalQueue).blocked) == 0
        names = [task.get_name() for task in asyncio.all_tasks()]
        assert names.count("plan-applier") == 1
        assert names.count("worker-0") == 1


class RecordingDuty(Duty):
    """A duty that records its calls."""

    name = "noted"

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.commands: list[str] = []

    def restore(self, snapshot: Snapshot) -> None:
        self.calls.append("restore")

    def changed(self, changes: ChangeSet) -> None:
        self.commands.append(changes.command)

    async def run(self) -> None:
        self.calls.append("run")

    def stop(self) -> None:
        self.calls.append("stop")


async def test_duty_follows_the_log_throughout_a_leadership() -> None:
    async with running(3) as world:
        duties = {}
        for server in world.servers:
            assert server.process is not None
            duties[server.process] = RecordingDuty()
            server.process.server.duties.add(duties[server.process])
        await change_leader(world)
        assert world.leading.process is not None
        duty = duties[world.leading.process]
        await world.register(job())
        assert duty.calls == ["restore", "run"]
        assert "JobRegister" in duty.commands
        world.cluster.network.partition(
            [world.leading.name], [s.name for s in world.servers if s is not world.leading]
        )
        await world.until(lambda: duty.calls == ["restore", "run", "stop"], "the end of the duty")


async def test_restarted_single_server_resumes_its_duties() -> None:
    async with running(1) as world:
        server = world.leading
        await server.crash(power=True)
        await server.start()
        await world.has_leader()
        node = await world.node()
        response = await world.register(job())
        await world.evaluated(response["EvalID"])
        assert len(node.wanted()) == 1


async def test_a_drain_continues_under_the_next_leader() -> None:
    async with running(3) as world:
        nodes = [await world.node(f"n{number}") for number in range(2)]
        await world.register(job(count=2, cpu=900))
        await world.settled()
        for node in nodes:
            await node.obey()
        drained = next(n for n in nodes if n.wanted())
        spec = DrainSpec(deadline=3600 * 10**9)
        await world.call(node_methods.DRAIN, NodeDrainWrite(node_id=drained.id, spec=spec))
        await change_leader(world)
        await world.sync_until(
            nodes,
            lambda: world.state.node(drained.id).drain_strategy is None,  # type: ignore[union-attr]
            "the drain to end",
        )
        assert drained.wanted() == []


async def test_a_deployment_continues_under_the_next_leader() -> None:
    async with running(3) as world:
        node = await world.node()
        await world.register(job(count=3, Update=rolling()))
        await world.settled()
        await change_leader(world)
        await world.sync_until(
            [node],
            lambda: (
                (d := world.state.latest_deployment("default", "web")) is not None
                and d.status == "successful"
            ),
            "the deployment",
        )


async def test_new_leader_finishes_an_interrupted_purge() -> None:
    async with running(3) as world:
        node = await world.node()
        await world.register(job())
        await world.settled()
        await node.obey()
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web", purge=True))
        await world.settled()
        # Its task has not exited yet, so the allocation must stay.
        await asyncio.sleep(3)
        assert len(world.state.allocs_by_job("default", "web")) == 1
        await change_leader(world)
        await node.obey()
        await world.until(lambda: not world.state.allocs_by_job("default", "web"), "the end")
        assert world.state.evals_by_job("default", "web") == []
