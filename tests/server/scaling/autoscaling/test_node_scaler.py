"""Node scaling on virtual time, with a provider that checks every call: within max, and only drained nodes."""

import asyncio
import contextlib
import itertools
import random
import uuid

import pytest

from nomadpy.config.autoscaler import ScaledPool
from nomadpy.daemon.settings import pool_rules
from nomadpy.feature_state.node_pool_scaling.state import pool_scaling
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.calls import JobDeregister, NodeDrainWrite
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods import jobs, nodes
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.settings import AutoscalerSettings
from nomadpy.server.scaling.autoscaling import node_pool_loop
from tests.server.access.namespaces.test_quotas import limit
from tests.server.kernel.leader.test_duties import change_leader
from tests.support.server.server_world import SECOND, job, running

TIMES = {
    "evaluation_interval": 1,
    "cooldown": 2,
    "unneeded_time": 5,
    "node_timeout": 20,
    "drain_timeout": 20,
}


class Provider:
    """machines: nodes by name, None until joined. fails: the actions that fail. complies: whether agents start and stop tasks."""

    def __init__(self, world, maximum):
        self.world, self.most = world, maximum
        self.machines, self.calls, self.faults = {}, [], []
        self.fails, self.boots, self.complies = (), True, True

    async def script(self, command, variables, _timeout_s):
        action, request = command[-1], variables["NOMADPY_REQUEST_ID"]
        self.calls.append((action, request, asyncio.get_running_loop().time()))
        if action in self.fails:
            return "no capacity"
        if action == "add":
            for number in range(int(variables["NOMADPY_COUNT"])):
                self.machines.setdefault(f"{request}-n{number}", None)
            if len(self.machines) > self.most:
                self.faults.append("above max")
        elif node := self.machines.pop(variables["NOMADPY_NODE_NAME"], None):
            drain = self.world.state.node(node.id).last_drain
            if not (
                drain and drain.status == "complete" and all(map(client_terminal, node.allocs()))
            ):
                self.faults.append("not drained")
        await asyncio.sleep(2)
        return ""

    async def run(self):
        while True:
            await asyncio.sleep(1)
            for name, node in list(self.machines.items()):
                # There may be no leader.
                with contextlib.suppress(AssertionError, NomadError):
                    if node is not None:
                        await node.heartbeat()
                        if self.complies:
                            await node.obey()
                    elif self.boots:
                        await self.join(name)

    async def join(self, name, **changes):
        self.machines[name] = await self.world.node(
            name, id=str(uuid.uuid5(uuid.NAMESPACE_DNS, name)), secret_id=name, **changes
        )

    def requests(self, action):
        return [request for kind, request, _ in self.calls if kind == action]

    @property
    def scaling(self):
        return pool_scaling(self.world.state, "default")

    async def event(self, text):
        await self.world.until(
            lambda: any(text in event.message for event in self.scaling.events), text, seconds=90
        )

    async def reaches(self, *, nodes, allocs):
        def reached():
            state = self.world.state
            live = sum(alloc.client_status == "running" for alloc in state.allocs())
            return (len(self.machines), state.node_count(), live) == (nodes, nodes, allocs)

        await self.world.until(reached, f"{nodes} nodes with {allocs} allocations", seconds=200)


@pytest.fixture
def scaled(monkeypatch):
    @contextlib.asynccontextmanager
    async def start(servers=1, present=0, pool="default", **settings):
        pool_config = ScaledPool(
            **{"max": 5, **{key: s * SECOND for key, s in TIMES.items()}, **settings}
        )
        autoscaler = AutoscalerSettings(pools=(pool_rules(pool, pool_config),))
        async with running(
            servers,
            autoscaler=autoscaler,
            heartbeat_min_ttl_s=2,
            heartbeat_grace_s=4,
            heartbeat_failover_ttl_s=12,
        ) as world:
            provider = Provider(world, pool_config.max)
            monkeypatch.setattr(node_pool_loop, "run_script", provider.script)
            for number in range(present):
                await provider.join(f"n{number}")
            world.cluster.tasks.start(provider.run(), name="provider")
            yield world, provider
            assert not provider.faults

    return start


@pytest.mark.slow
async def test_pool_growth_accounts_for_system_jobs_and_returns_to_zero(scaled):
    async with scaled() as (world, provider):
        await world.register(job("logs", Type="system", cpu=1100, Priority=90))
        for requests in (2, 3):
            await world.register(job(count=6, cpu=400))
            await provider.reaches(nodes=3, allocs=9)
            await asyncio.sleep(20)
            # The first scale-out adds one node to learn its capacity; the second already knows it.
            assert (len(provider.requests("add")), len(provider.machines)) == (requests, 3)
            await world.call(jobs.DEREGISTER, JobDeregister(job_id="web"))
            await provider.reaches(nodes=0, allocs=0)


async def test_min_max_step_and_cooldown_are_enforced(scaled):
    async with scaled(min=2, max_step=2, cooldown=10 * SECOND) as (world, provider):
        await provider.reaches(nodes=2, allocs=0)
        await world.register(job(count=9, cpu=1500))
        await provider.reaches(nodes=5, allocs=5)
        await world.register(job(count=0))
        await provider.reaches(nodes=2, allocs=0)
        await asyncio.sleep(40)
        assert [call[0] for call in provider.calls] == ["add"] * 3 + ["remove"] * 3
        assert all(b[2] - a[2] > 10 for a, b in itertools.pairwise(provider.calls))


async def test_work_that_would_not_fit_a_new_node_adds_none(scaled):
    pinned = [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": "n0"}]
    async with scaled(present=1) as (world, provider):
        await limit(world, cpu=50)
        await world.register(job("over-quota"), namespace="team")
        await world.register(job("huge", cpu=9000))
        await world.register(job("far", Datacenters=["dc9"]))
        await world.register(job("pinned", count=2, cpu=1500, Constraints=pinned))
        await asyncio.sleep(10)
        assert not provider.calls
        await world.register(job("fits", cpu=1500))
        await provider.reaches(nodes=2, allocs=2)


@pytest.mark.parametrize(
    ("fields", "remaining"),
    [
        ({}, 1),
        ({"Type": "batch", "Update": None}, 2),
        ({"group": {"EphemeralDisk": {"Sticky": True}}}, 2),
        ({"Constraints": [{"Operand": "distinct_hosts", "RTarget": "true"}]}, 2),
    ],
)
async def test_underused_node_is_removed_only_if_its_work_can_move(scaled, fields, remaining):
    async with scaled(present=2) as (world, provider):
        await world.register(job(count=2, **fields))
        await asyncio.sleep(40)
        await provider.reaches(nodes=remaining, allocs=2)
        assert (
            sum("draining" in event.message for event in provider.scaling.events) == 2 - remaining
        )


async def test_servers_marked_nodes_and_those_that_an_operator_drained_stay(scaled):
    async with scaled(present=2) as (world, provider):
        await provider.join("s0")
        await provider.join("k7", meta={"autoscaler.keep": "true"})
        await world.call(
            nodes.DRAIN, NodeDrainWrite(node_id=provider.machines["n0"].id, spec=DrainSpec())
        )
        await asyncio.sleep(60)
        assert sorted(provider.machines) == ["k7", "n0", "s0"]


@pytest.mark.parametrize("reason", ["drain_timeout", "blocked allocations", "an operator"])
async def test_a_node_whose_tasks_still_run_is_not_removed_and_can_return(scaled, reason):
    async with scaled(present=2) as (world, provider):
        await world.register(job(count=2))
        await provider.reaches(nodes=2, allocs=2)
        provider.complies = False
        node_id = (await world.until(lambda: provider.scaling.removal)).node_id
        if reason == "blocked allocations":
            await world.register(job("more", count=2, cpu=1500))
        elif reason == "an operator":
            await world.call(nodes.DRAIN, NodeDrainWrite(node_id=node_id, mark_eligible=True))
        await provider.event(reason)
        assert world.state.node(node_id).scheduling_eligibility == "eligible"
        assert not provider.calls


@pytest.mark.parametrize("fails", [("add",), ()])
async def test_unfulfilled_request_is_retried_with_backoff_and_the_same_id(scaled, fails):
    async with scaled() as (world, provider):
        provider.fails, provider.boots = fails, False
        await world.register(job())
        await world.until(lambda: len(provider.calls) == 4, seconds=120)
        first, second, third = (b[2] - a[2] for a, b in itertools.pairwise(provider.calls))
        assert first + 1 < second < third - 1
        provider.fails, provider.boots = (), True
        await provider.reaches(nodes=1, allocs=1)
        assert len(set(provider.requests("add"))) == 1


async def test_partially_failed_call_does_not_order_machines_twice(scaled):
    async with scaled(min=3, max=3) as (world, provider):
        provider.fails, provider.boots = ("add",), False
        await provider.event("failed to add nodes")
        (request,) = provider.requests("add")
        await provider.join(f"{request}-n0")
        provider.machines[f"{request}-n1"], provider.fails = None, ()
        await world.until(lambda: len(provider.calls) == 2)
        provider.boots = True
        await provider.reaches(nodes=3, allocs=0)


@pytest.mark.parametrize(("maximum", "ordered"), [(3, 3), (4, 4), (9, 5)])
async def test_machines_that_never_join_are_replaced_only_within_max(scaled, maximum, ordered):
    async with scaled(min=3, max=maximum) as (_, provider):
        provider.boots = False
        await provider.event("to join")
        first, *broken = provider.machines
        await provider.join(first)
        await provider.event("only 1 of 3" if maximum == 3 else "2 did not join")
        await asyncio.sleep(10)
        assert len(provider.machines) == ordered
        await asyncio.sleep(100)
        assert len(provider.machines) == maximum
        for name in broken:
            del provider.machines[name]
        provider.boots = True
        await provider.reaches(nodes=3, allocs=0)


@pytest.mark.parametrize(("pool", "warnings"), [("default", 0), ("defualt", 1)])
async def test_mistyped_pool_produces_a_warning(scaled, caplog, pool, warnings):
    async with scaled(pool=pool):
        await asyncio.sleep(5)
    assert caplog.text.count("node pool does not exist") == warnings


async def test_a_node_that_stays_up_after_its_removal_is_not_purged(scaled):
    async with scaled(present=1) as (world, provider):
        node = provider.machines["under another name"] = provider.machines.pop("n0")
        await world.until(lambda: len(provider.calls) == 2, seconds=60)
        assert world.state.node(node.id).scheduling_eligibility == "ineligible"


async def test_a_failing_removal_drains_no_other_node_and_stops_no_addition(scaled):
    async with scaled(present=3) as (world, provider):
        provider.fails = ("remove",)
        await world.until(lambda: len(provider.calls) == 3)
        assert sum(node.last_drain is not None for node in world.state.nodes()) == 1
        await world.register(job(count=3, cpu=1500))
        await provider.reaches(nodes=4, allocs=3)
        provider.fails = ()
        await provider.reaches(nodes=3, allocs=3)


@pytest.mark.slow
async def test_a_new_leader_continues_from_every_phase(scaled):
    async with scaled(3) as (world, provider):
        provider.boots = False
        await world.register(job())
        for phase in ("more: ", "to join"):
            await provider.event(phase)
            await change_leader(world)
        provider.boots = True
        await provider.reaches(nodes=1, allocs=1)
        await world.register(job(count=0))
        for phase in ("draining", "requesting its removal", "to go down"):
            await provider.event(phase)
            await change_leader(world)
        await provider.reaches(nodes=0, allocs=0)
        for action in ("add", "remove"):
            first, repeated = provider.requests(action)
            assert first == repeated


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
async def test_a_pool_settles_after_random_load_failures_and_elections(scaled, seed):
    rng = random.Random(seed)
    async with scaled(3, min=1) as (world, provider):
        for _ in range(10):
            await world.register(job(count=rng.choice([0, 1, 4, 12]), cpu=900))
            provider.fails = rng.choice([(), (), ("add",), ("remove",)])
            await asyncio.sleep(rng.uniform(0, 15))
            await change_leader(world)
        provider.fails = ()
        await world.register(job(count=4, cpu=900))
        await provider.reaches(nodes=2, allocs=4)
