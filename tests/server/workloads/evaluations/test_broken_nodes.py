"""A node on which a batch job fails fast does not fail its queue, and bad inputs do not condemn a good node."""

import asyncio
import random

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models import gotime
from nomadpy.models.allocations.history import history_key
from nomadpy.models.allocations.outcome import OUTPUTS_REJECTED
from nomadpy.models.scheduling.precedence import FAILING_NODE, PATIENCE_S
from nomadpy.rpc.methods import jobs, runs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.scheduler.explain.obstacles import explain_job
from nomadpy.scheduler.failing_nodes import streaks
from nomadpy.state.engine.table import Table
from nomadpy.state.persistence import persist
from tests.support.server.alert_world import advance_clocks, alerts
from tests.support.server.run_fleet import ONE_RETRY, Fleet, retries
from tests.support.server.run_world import batch, exit_with, live, placed, submit, work
from tests.support.server.server_world import job, running

PORT = {"Networks": [{"ReservedPorts": [{"Label": "http", "Value": 8080}]}]}
ALERT = "job-avoids-node"


def on(name):
    return {"Constraints": [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": name}]}


def now_ns(world):
    return world.leader.server.core.clock.now_ns()


def blamed(world):
    key = history_key(world.state.job("default", "work"), "group")
    found = streaks(world.state, key, now_ns(world))
    return {world.state.node(node_id).name for node_id in found if found[node_id].is_blamed}


async def fail_beside(world, neighbor, spec=None):
    """Fill n1 with a neighbor, and fail the first attempt of the job `work` on n0."""
    nodes = [await world.node("n0"), await world.node("n1")]
    await world.register({**neighbor, **on("n1")})
    if "ParameterizedJob" in neighbor:
        await submit(world, neighbor["ID"])
    await placed(nodes[1])
    await world.register(spec or batch("work", cpu=1000, group=ONE_RETRY))
    await exit_with(nodes[0], *await placed(nodes[0]), 1, gotime.from_ns(now_ns(world)))
    await asyncio.sleep(10)
    return nodes


@pytest.mark.parametrize("broken", [{"n0"}, {"n1"}, {"n2"}])
async def test_one_broken_node_of_three_fails_no_run(broken):
    async with running() as world:
        fleet = await Fleet.of(world, 3, broken)
        await world.register(work(cpu=1000, group=ONE_RETRY))
        assert await fleet.finish(await fleet.submit(30)) == ["succeeded"] * 30
        assert blamed(world) == broken


async def test_the_evidence_survives_a_snapshot():
    async with running() as world:
        fleet = await Fleet.of(world, 2, {"n0"})
        await world.register(work(cpu=1000, group=ONE_RETRY))
        await fleet.finish(await fleet.submit(12))
        restored = persist.read(persist.write(world.state), SCHEMA).snapshot
        key = ("default", "work", "group")
        assert list(streaks(restored, key, now_ns(world))) == [fleet.nodes[0].id]


async def test_the_instances_of_a_plain_job_survive_a_broken_node():
    async with running() as world:
        fleet = await Fleet.of(world, 3, {"n0"})
        await world.register(batch("work", cpu=1000, count=20, group=ONE_RETRY))
        assert await fleet.finish([await world.get(runs.GET, "work")]) == ["succeeded"]


async def test_a_retry_waits_for_another_node_says_why_and_is_still_the_last_attempt():
    async with running() as world:
        first, second = await fail_beside(world, batch("other", cpu=2000))
        assert not live(first)
        reason = (await world.get(jobs.HEALTH, "work"))["Reason"]
        assert reason.startswith('task "task" exited with code 1; no node fits')
        assert "1 excluded by its earlier failure on the node" in reason
        spec = world.state.job("default", "work")
        explained = explain_job(spec, world.state, SeededEntropy("x"), now_ns=now_ns(world))
        texts = {node.node_name: node.obstacles[0].text for node in explained.groups[0].nodes}
        assert "the retry waits for another node" in texts["n0"]
        await exit_with(second, *live(second))
        await exit_with(second, *await placed(second, "work"), 1)
        await asyncio.sleep(10)
        run = await world.get(runs.GET, "work")
        assert (run["State"], run["Instances"][0]["Attempts"]) == ("failed", 2)


@pytest.mark.parametrize(
    ("neighbor", "spec"),
    [
        (job("web", cpu=1500), None),
        (batch("other", cpu=100), batch("work", group=ONE_RETRY, **on("n0"))),
        (job("web", group=PORT), batch("work", group=ONE_RETRY | PORT)),
        (
            batch("other", cpu=2000),
            batch("work", group=ONE_RETRY | {"EphemeralDisk": {"SizeMB": 110, "Sticky": True}}),
        ),
        (batch("other", cpu=2000), job("work", group=ONE_RETRY)),
    ],
    ids=["full-of-services", "constraint", "port-in-use", "sticky-disk", "service"],
)
async def test_a_retry_uses_the_same_node_if_waiting_cannot_help(neighbor, spec):
    async with running() as world:
        first, _ = await fail_beside(world, neighbor, spec)
        assert live(first, "work")


async def test_a_single_node_gets_every_retry():
    async with running() as world:
        fleet = await Fleet.of(world, 1, {"n0"})
        await world.register(work(cpu=1000, group=retries(2)))
        assert await fleet.finish(await fleet.submit(6), seconds=30) == ["failed"] * 6
        assert len(fleet.started) == 18


async def test_a_waiting_retry_returns_to_its_node_when_the_other_is_gone():
    async with running() as world:
        first, second = await fail_beside(world, batch("other", cpu=2000))
        await second.heartbeat("down")
        await world.until(lambda: live(first, "work"), seconds=70)


@pytest.mark.parametrize(
    ("neighbor", "gives_up"), [(batch("other", cpu=2000), True), (work("other", cpu=2000), False)]
)
async def test_a_retry_outwaits_a_long_run_but_not_a_plain_job(neighbor, gives_up):
    async with running() as world:
        first, _ = await fail_beside(world, neighbor)
        advance_clocks(world, PATIENCE_S)
        await asyncio.sleep(70)
        assert bool(live(first, "work")) == gives_up


async def test_a_retry_goes_before_the_runs_that_have_not_started():
    async with running() as world:
        fleet = await Fleet.of(world, 2)
        await world.register(work(cpu=2000, group=ONE_RETRY))
        queued = await fleet.submit(20)
        (failed,) = await placed(fleet.nodes[0])
        await exit_with(fleet.nodes[0], failed, 1)
        await fleet.finish([run for run in queued if run["RunJobID"] == failed.job_id])
        assert len(fleet.started) <= 10


async def test_a_job_without_retries_avoids_the_node_and_tests_it_with_one_run_at_a_time():
    async with running(3) as world:
        fleet = await Fleet.of(world, 3, {"n0"})
        await world.register(work(cpu=1000))
        while not blamed(world):
            assert len(fleet.started) < 90
            await fleet.submit(3)
            await fleet.run_for(2)
        await fleet.run_for(1)
        fleet.run_s["work"] = 10_000
        queued = await fleet.submit(12)
        failures = len(fleet.started_on("n0"))
        before = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=before)
        await fleet.run_for(25)
        assert len(fleet.started_on("n0")) == failures
        assert FAILING_NODE in (await world.get(runs.GET, queued[-1]["ID"]))["Reason"]
        (alert,) = alerts(world, ALERT)
        assert 'node "n0"' in alert.cause

        (probe,) = await world.until(lambda: live(fleet.nodes[0]), seconds=130)
        await asyncio.sleep(5)
        assert live(fleet.nodes[0]) == [probe]
        await exit_with(fleet.nodes[0], probe)
        await world.until(lambda: len(live(fleet.nodes[0])) == 2, seconds=2)
        await world.until(lambda: not alerts(world, ALERT), seconds=60)


async def test_an_idle_cluster_does_not_send_every_run_to_the_broken_node():
    async with running() as world:
        fleet = await Fleet.of(world, 3)
        await world.register(work())
        await fleet.finish(await fleet.submit(1))
        fleet.broken.add(fleet.started[0].node_name)
        states = [(await fleet.finish(await fleet.submit(1)))[0] for _ in range(8)]
        assert states == ["failed"] * 3 + ["succeeded"] * 5


async def test_rejected_outputs_are_not_held_against_a_node():
    async with running() as world:
        fleet = await Fleet.of(world, 3)
        await world.register(work())
        used = set()
        for _ in range(5):
            await submit(world)
            (node,) = await world.until(lambda: [node for node in fleet.nodes if live(node)])
            used.add(node.id)
            await exit_with(node, *live(node), 1, client_description=OUTPUTS_REJECTED + "a link")
            await world.settled()
        assert len(used) == 1
        assert not streaks(world.state, ("default", "work", "group"), now_ns(world))


async def test_other_jobs_still_use_a_node_that_one_job_avoids():
    async with running() as world:
        fleet = await Fleet.of(world, 2, {"n0"})
        await world.register(work(cpu=1000, group=ONE_RETRY))
        await fleet.submit(16)
        while not blamed(world):
            await fleet.tick()
        await fleet.submit(6)
        await world.register(work("other", cpu=1000))
        run = await submit(world, "other")
        await world.until(lambda: live(fleet.nodes[0], run["RunJobID"]), seconds=1)


async def test_the_cost_of_a_run_does_not_grow_with_finished_runs_or_waiting_retries(monkeypatch):
    async with running() as world:
        fleet = await Fleet.of(world, 2, {"n0"})
        await world.register(work(cpu=500, group=ONE_RETRY))
        await fleet.submit(70)
        await fleet.run_for(20)
        index = world.state.index
        await exit_with(fleet.nodes[1], live(fleet.nodes[1])[0])
        await asyncio.sleep(0.5)
        assert sum(evaluation.modify_index > index for evaluation in world.state.evals()) <= 8

        reads, get = [], Table.get
        await fleet.run_for(25)
        counts = []
        for _ in range(2):
            with monkeypatch.context() as patch:
                patch.setattr(Table, "get", lambda *args: reads.append(1) or get(*args))
                assert blamed(world) == {"n0"}
            counts.append(len(reads))
            reads.clear()
            await fleet.run_for(25)
        assert counts[1] <= counts[0] * 1.1


@pytest.mark.parametrize("seed", range(12))
async def test_only_broken_nodes_are_blamed_whatever_the_inputs(seed):
    rng = random.Random(seed)
    size, count = rng.choice((1, 2, 3, 5)), 36
    broken = {f"n{number}" for number in rng.sample(range(size), min(seed % 3, size - 1))}
    first = rng.randrange(count // 2)
    bad = rng.choice(
        [
            set(),
            set(range(first, first + 12)),
            {number for number in range(count) if number // 5 % 2},
            set(rng.sample(range(count), count // 5)),
            set(rng.sample(range(count), count // 2)),
        ]
    )
    attempts = max(len(broken), rng.choice((0, 1, 2)))
    gap_s = rng.choice((0, 0, 0.5, 2))
    async with running(seed=seed) as world:
        fleet = await Fleet.of(world, size, broken)
        await world.register(work(cpu=rng.choice((500, 1000)), group=retries(attempts)))
        queued, ever_blamed, tick = [], set(), fleet.tick

        async def watch():
            await tick()
            ever_blamed.update(blamed(world))

        fleet.tick = watch
        for number in range(count):
            queued += await fleet.submit(1, bad={0} if number in bad else ())
            await fleet.run_for(gap_s)
        states = await fleet.finish(queued)
        assert states == ["failed" if number in bad else "succeeded" for number in range(count)]
        assert ever_blamed <= broken
        assert len(fleet.started) <= count * (attempts + 1)
