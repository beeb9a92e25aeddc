"""`with_job` and `without_job` on whole servers."""

import asyncio
import random

import pytest

from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.calls import JobDeregister
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.schedule import schedule
from tests.support.selection import seeds
from tests.support.server.server_world import job, running


def rule(operator, value, **fields):
    return {"Operand": operator, "RTarget": value, **fields}


def pinned(name, node):
    return job(name, Constraints=[rule("=", node, LTarget="${node.unique.name}")])


def nodes_of(world, name):
    allocs = world.state.allocs_by_job("default", name)
    return sorted(world.state.node(a.node_id).name for a in allocs if not terminal(a))


async def run(world, spec):
    await world.register(spec)
    await asyncio.sleep(1)
    await world.settled()


async def test_a_job_waits_for_the_job_that_it_runs_with():
    async with running() as world:
        for name in ("n0", "n1", "n2"):
            await world.node(name)
        await run(world, job("web", count=3, Constraints=[rule("with_job", "absent, cache")]))
        assert nodes_of(world, "web") == []
        (blocked,) = (e for e in world.state.evals() if e.status == "blocked")
        assert blocked.failed_tg_allocs["group"].constraint_filtered == {
            "with_job: absent, cache": 3
        }
        await run(world, pinned("cache", "n1"))
        assert nodes_of(world, "web") == ["n1"] * 3


@pytest.mark.parametrize("first", ["web", "db"])
async def test_jobs_stay_apart_in_either_order_until_one_stops(first):
    specs = {"web": job("web", Constraints=[rule("without_job", "db")]), "db": job("db")}
    (second,) = specs.keys() - {first}
    async with running() as world:
        await world.node("n0")
        await run(world, specs[first])
        await run(world, specs[second])
        assert (nodes_of(world, first), nodes_of(world, second)) == (["n0"], [])
        await world.call(jobs.DEREGISTER, JobDeregister(job_id=first))
        await world.until(lambda: nodes_of(world, second) == ["n0"], seconds=5)


async def test_a_rule_can_compare_any_attribute():
    async with running() as world:
        for name, rack in (("n0", "1"), ("n1", "1"), ("n2", "2")):
            await world.node(name, meta={"rack": rack})
        await run(world, pinned("db", "n0"))
        for operator, expected in (("with_job", {"n0", "n1"}), ("without_job", {"n2"})):
            rules = [rule(operator, "db", LTarget="${meta.rack}")]
            await run(world, job(operator, count=4, Constraints=rules))
            assert set(nodes_of(world, operator)) == expected


async def test_an_affinity_is_only_a_preference():
    async with running() as world:
        await world.node("n0")
        await world.node("n1")
        await run(world, pinned("db", "n0"))
        # Bin-packing alone would choose the other node each time.
        await run(world, job("far", cpu=900, Affinities=[rule("without_job", "db", Weight=100)]))
        await run(world, job("near", Affinities=[rule("with_job", "db", Weight=100)]))
        await run(world, job("big", cpu=1500, Affinities=[rule("with_job", "far", Weight=100)]))
        assert [nodes_of(world, name) for name in ("far", "near", "big")] == [
            ["n1"],
            ["n0"],
            ["n0"],
        ]


async def test_adding_a_rule_moves_the_allocations_that_violate_it():
    async with running() as world:
        await world.node("n0")
        await run(world, job("db"))
        await run(world, job("web"))
        await world.node("n1")
        await run(world, job("web", Constraints=[rule("without_job", "db")]))
        assert (nodes_of(world, "db"), nodes_of(world, "web")) == (["n0"], ["n1"])


@pytest.mark.parametrize("order", [1, -1])
async def test_concurrent_plans_cannot_break_a_rule(order):
    async with running(schedulers=0) as world:
        await world.node("n0")
        specs = [job("web", Constraints=[rule("without_job", "db")]), job("db")]
        eval_ids = [(await world.register(spec))["EvalID"] for spec in specs]
        entropy = SeededEntropy("plans")
        plans = [
            schedule(world.state.eval(eval_id), world.state, now_ns=1, entropy=entropy).plan
            for eval_id in eval_ids[::order]
        ]
        outcomes = await asyncio.gather(*map(world.leader.server.applier.submit, plans))
        assert [outcome.complete for outcome in outcomes] == [True, False]


@pytest.mark.parametrize("seed", seeds(3))
async def test_jobs_that_exclude_each_other_never_share_a_node(seed):
    chance = random.Random(seed)
    names = list("pqrstu")
    avoided = {name: chance.choice([other for other in names if other != name]) for name in names}
    async with running() as world:
        for name in ("n0", "n1", "n2", "n3"):
            await world.node(name)
        placed = 0
        for _ in range(20):
            specs = [
                job(
                    name,
                    count=chance.randrange(4),
                    Constraints=[rule("without_job", avoided[name])],
                )
                for name in chance.sample(names, 3)
            ]
            await asyncio.gather(*map(world.register, specs))
            await world.settled()
            for name, other in avoided.items():
                placed += len(nodes_of(world, name))
                assert not set(nodes_of(world, name)) & set(nodes_of(world, other))
        assert placed


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"Constraints": [rule("with_job", "")]}, "1 to 100 job IDs"),
        ({"Affinities": [rule("with_job", "a,,b", Weight=5)]}, "1 to 100 job IDs"),
        ({"Constraints": [rule("with_job", "db", LTarget="rack")]}, "takes a node attribute"),
        ({"Constraints": [rule("without_job", "web")]}, "must name another job"),
        ({"Constraints": [rule("with_job", "db")], "Type": "system"}, "service and batch"),
    ],
)
async def test_a_rule_that_cannot_work_is_rejected(fields, message):
    async with running() as world:
        with pytest.raises(NomadError, match=message):
            await world.register(job(**fields))


async def test_a_batch_job_that_is_kept_away_does_not_hold_up_a_similar_one():
    async with running() as world:
        node = await world.node("n0")
        await run(world, job("db", Constraints=[rule("without_job", "noisy")]))
        await run(world, job("big", cpu=1800))
        for name in ("noisy", "quiet"):
            await run(world, job(name, cpu=1000, Type="batch", Update=None))
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="big"))
        await world.settled()
        await node.obey()
        await world.until(lambda: nodes_of(world, "quiet") == ["n0"], seconds=5)
        assert nodes_of(world, "noisy") == []
