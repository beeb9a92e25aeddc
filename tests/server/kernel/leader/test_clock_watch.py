"""What a leader does while its clock is wrong, and after it is corrected."""

import asyncio

from nomadpy.fsm.commands import ACLTokenUpsert
from nomadpy.models import calls
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods import backups, jobs, nodes
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.leader import clock_watch
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from nomadpy.state.schema import ACL_TOKENS
from tests.server.applications.backups.test_backup_policy import statuses
from tests.support.server.backup_policy import SimulatedBucket, enable
from tests.support.server.server_world import job, running
from tests.support.server.volume_storage import storage

HOUR = 3600 * SECOND
YEAR = 8760 * HOUR


async def set_clock(world, skew_ns):
    world.leader.server.core.clock.source.skew_ns = skew_ns
    await asyncio.sleep(10)


async def back_up_in_the_future(store, monkeypatch, skew_ns):
    bucket = SimulatedBucket(monkeypatch)
    await bucket.connect(store)
    await store.create()
    await set_clock(store.world, skew_ns)
    await enable(store.world, interval=2000 * HOUR)
    await store.until(lambda: set(statuses(store.world).values()) == {"ok"})
    store.world.leader.server.core.clock.source.skew_ns = 0
    return bucket


async def test_new_backups_follow_those_from_the_future(monkeypatch):
    async with storage() as store:
        bucket = await back_up_in_the_future(store, monkeypatch, YEAR)
        assert statuses(store.world)["volume"] == "failing"
        snapshots = len(bucket.saved_by)
        await store.until(lambda: len(store.repository) == 2 and len(bucket.saved_by) > snapshots)
        await store.until(lambda: set(statuses(store.world).values()) == {"ok"})


async def test_a_requested_backup_is_taken_after_even_a_small_step_back(monkeypatch):
    async with storage() as store:
        await back_up_in_the_future(store, monkeypatch, 50 * SECOND)
        await store.world.call(backups.RUN, calls.Write())
        await store.until(lambda: len(store.repository) == 2)


async def test_a_drain_that_began_in_the_future_reaches_its_deadline():
    async with running() as world:
        node = await world.node()
        await world.register(job(count=2))
        await world.sync_until([node], lambda: len(node.wanted()) == 2)
        await node.obey()
        await set_clock(world, YEAR)
        await world.call(
            nodes.DRAIN, calls.NodeDrainWrite(node_id=node.id, spec=DrainSpec(deadline=60 * SECOND))
        )
        await set_clock(world, 0)
        assert node.wanted()
        await world.until(lambda: not node.wanted(), seconds=70)


async def test_a_replacement_that_was_delayed_in_the_future_is_placed():
    policy = {"Unlimited": True, "Delay": 60 * SECOND, "DelayFunction": "constant"}
    async with running() as world:
        node = await world.node()
        await set_clock(world, YEAR)
        await world.register(job(group={"ReschedulePolicy": policy}))
        (alloc,) = await world.until(node.allocs)
        await node.report(alloc, status="failed")
        await world.settled()
        await set_clock(world, 0)
        assert len(node.allocs()) == 1
        await world.until(lambda: len(node.allocs()) == 2, seconds=70)


async def add_token(world):
    core = world.leader.server.core
    now_ns = core.clock.now_ns()
    token = ACL_TOKENS.row_type(
        accessor_id="a", secret_id="s", create_time=now_ns, expires_ns=now_ns + HOUR
    )
    await core.propose(ACLTokenUpsert(tokens=[token]))
    return world.state.rows(ACL_TOKENS).get("a")


async def test_a_clock_that_is_briefly_ahead_or_behind_costs_no_token_or_stopped_job():
    async with running() as world:
        await world.register(job())
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="web"))
        await set_clock(world, YEAR)
        token = await add_token(world)
        for skew_ns in (2 * YEAR, 0, YEAR):
            await set_clock(world, skew_ns)
            await world.leader.server.duties.of(Garbage).sweep(force=False)
        assert world.state.rows(ACL_TOKENS).get("a") == token
        assert world.state.job("default", "web")


async def test_a_token_from_the_future_does_not_last_until_then(monkeypatch):
    monkeypatch.setattr(clock_watch, "TOKEN_WAIT_S", 0)
    async with running() as world:
        await set_clock(world, YEAR)
        await add_token(world)
        await set_clock(world, 0)
        assert (
            world.state.rows(ACL_TOKENS).get("a").expires_ns
            <= world.leader.server.core.clock.now_ns() + HOUR
        )
