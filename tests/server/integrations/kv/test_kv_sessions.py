"""How sessions end: TTLs, lock delays, node failures and leader changes, on virtual time."""

import asyncio
from unittest.mock import Mock

import pytest

from nomadpy.feature_state.kv import sessions
from nomadpy.feature_state.kv.schema import SESSIONS
from nomadpy.fsm import commands
from nomadpy.models.calls import ServiceReport
from nomadpy.models.consul.catalog import CheckState, ServiceDetails
from nomadpy.models.jobs.service import ReportedService
from nomadpy.rpc.methods import service_registrations
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.integrations.kv.session_timers import SessionTimers
from tests.support.server.kv_client import SECOND, KVClient
from tests.support.server.server_world import body, job, running


@pytest.mark.slow
async def test_a_session_expires_twice_its_ttl_after_a_renewal_that_is_not_logged():
    async with running(3) as world:
        await world.node()
        store = KVClient(world, at=world.followers[0])
        session = await store.session(ttl="10s", behavior="delete")
        assert await store.apply("lock", "leader", session=session)
        proposed = []
        world.leader.store.subscribe(lambda changes: proposed.append(changes.command))
        for _ in range(3):
            await asyncio.sleep(19)
            await store.renew(session)
        assert not [name for name in proposed if name.startswith(("Session", "KV"))]
        renewed_s = asyncio.get_running_loop().time()
        assert body(await (await store.watch("leader"))) == []
        assert 19.9 < asyncio.get_running_loop().time() - renewed_s < 20.5
        with pytest.raises(NotFoundError):
            await store.renew(session)


async def test_a_new_leader_restarts_ttls_and_lock_delays_in_full():
    async with running(3) as world:
        await world.node()
        store = KVClient(world)
        timed, waiting = await store.session(ttl="10s"), await store.session()
        holder = await store.session(lock_delay_ns=20 * SECOND)
        assert await store.apply("lock", "a", session=holder)
        await store.destroy(holder)
        await asyncio.sleep(15)
        old = world.leader
        await world.cluster.leader().crash(power=False)
        await world.has_leader(not_=old)
        await asyncio.sleep(19)
        assert timed in await store.sessions()
        assert not await store.apply("lock", "a", session=waiting)
        await asyncio.sleep(2)
        assert await store.sessions() == [waiting]
        assert await store.apply("lock", "a", session=waiting)


async def test_a_lock_delay_lasts_at_most_a_minute():
    async with running() as world:
        await world.node()
        store = KVClient(world)
        holder, waiting = await store.session(lock_delay_ns=3600 * SECOND), await store.session()
        assert await store.apply("lock", "a", session=holder)
        await store.destroy(holder)
        await asyncio.sleep(59)
        assert not await store.apply("lock", "a", session=waiting)
        await asyncio.sleep(2)
        assert await store.apply("lock", "a", session=waiting)


async def test_a_failed_node_ends_the_sessions_that_check_it_and_a_removed_one_ends_all():
    async with running() as world:
        node, _ = await world.node(), await world.node("n1")
        store, propose = KVClient(world), world.leader.server.core.propose
        checked, unchecked = await store.session(), await store.session(node_checks=())
        elsewhere = await store.session("n1")
        assert await store.apply("lock", "a", b"kept", session=checked)
        await propose(commands.NodeStatus(node_id=node.id, status="down"))
        assert set(await store.sessions()) == {unchecked, elsewhere}
        (entry,) = body(await store.read("a"))
        assert ("Session" in entry, await store.get("a")) == (False, b"kept")
        with pytest.raises(InvalidRequestError, match="Check 'serfHealth' is in critical state"):
            await store.session()
        await propose(commands.NodeDeregister(node_ids=[node.id]))
        assert await store.sessions() == [elsewhere]


@pytest.mark.slow
async def test_a_session_on_a_server_ends_when_that_server_stops_responding():
    async with running(3) as world:
        store, leader = KVClient(world), world.cluster.leader()
        failing, healthy = (server for server in world.servers if server is not leader)
        await store.session(failing.name)
        kept = {await store.session(server.name) for server in (leader, healthy)}
        await asyncio.sleep(30)
        assert len(await store.sessions()) == 3
        await failing.crash(power=False)
        await asyncio.sleep(30)
        assert set(await store.sessions()) == kept


@pytest.mark.parametrize("ending", ["critical", "stopped"])
async def test_a_session_ends_with_the_check_of_a_jobs_service(ending):
    async with running() as world:
        node, store = await world.node(), KVClient(world)
        await world.register(job("db"))
        await world.settled()
        (alloc,) = node.allocs()

        async def report(status):
            details = ServiceDetails(checks=[CheckState(id="ready", status=status)])
            row = ReportedService(id="db", service_name="db", details=details)
            request = ServiceReport(
                node_id=node.id, secret_id=node.node.secret_id, services={alloc.id: [row]}
            )
            await world.call(service_registrations.REPORT, request)

        await report("passing")
        session = await store.session(service_checks=("ready",))
        with pytest.raises(InvalidRequestError, match="Missing check 'ready'"):
            await (await store.namespace("other")).session(service_checks=("ready",))
        await report("warning")
        assert await store.sessions() == [session]
        await (report("critical") if ending == "critical" else node.report(alloc, status="failed"))
        assert await store.sessions() == []


async def test_sessions_are_private_to_their_namespace_and_limited(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_NAMESPACE_SESSIONS", 1)
    async with running() as world:
        await world.node()
        store = KVClient(world)
        other = await store.namespace("other")
        session = await store.session()
        with pytest.raises(InvalidRequestError, match="limit of 1 sessions"):
            await store.session()
        with pytest.raises(InvalidRequestError, match="up to 16 checks"):
            await other.session(name="x" * 513)
        with pytest.raises(InvalidRequestError, match="invalid session"):
            await other.apply("lock", "a", session=session)
        with pytest.raises(NotFoundError):
            await other.renew(session)
        await other.destroy(session)
        assert await other.sessions() == []
        await other.session()
        assert len(world.state.rows(SESSIONS)) == 2


async def test_a_session_that_has_ended_cannot_take_a_lock():
    async with running() as world:
        await world.node()
        store = KVClient(world)
        session = await store.session()
        await store.destroy(session)
        with pytest.raises(InvalidRequestError, match="invalid session"):
            await store.apply("lock", "leader", session=session)
        assert await store.get("leader") is None


async def test_a_session_past_its_deadline_is_not_renewed_while_its_end_is_uncommitted():
    async with running() as world:
        await world.node()
        session_id = await KVClient(world).session(ttl="10s")
        state = world.state
    session = state.rows(SESSIONS).get(("default", session_id))
    core = Mock()
    core.clock.monotonic.return_value = 0
    timers = SessionTimers(core)
    timers.restore(state)
    for now_s, is_renewed in [(19, True), (38, True), (58, False), (59, False)]:
        core.clock.monotonic.return_value = now_s
        assert timers.renew(session) == is_renewed
