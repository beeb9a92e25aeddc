"""A snapshot restore leaves locks with their current holders."""

import asyncio

from nomadpy.feature_state.kv.schema import KV
from nomadpy.models.calls import Write
from nomadpy.rpc.methods import keyring
from tests.server.access.variables.test_variables import Client as VariableClient
from tests.server.cluster.snapshots.test_snapshots import restore, save
from tests.support.server.kv_client import SECOND, KVClient
from tests.support.server.server_world import body, job, running


async def holder(store, key):
    return next((entry.get("Session") for entry in body(await store.read(key))), None)


async def acquire(store, key, value=b"", **settings):
    session = await store.session(**settings)
    assert await store.apply("lock", key, value, session=session)
    return session


async def test_a_lock_stays_with_its_current_holder_and_other_keys_are_restored():
    async with running(3) as world:
        await world.node()
        store = KVClient(world)
        former = await acquire(store, "db/leader", b"a", ttl="10s", behavior="delete")
        await store.put("db/config", b"saved")
        snapshot = await save(world)
        await store.destroy(former)
        current = await acquire(store, "db/leader", b"b", ttl="10s", behavior="delete")
        await store.put("db/config", b"newer")

        warning = await restore(world, snapshot, warns=True, follower=True)

        assert warning.splitlines()[1:] == ['  key "db/leader" in namespace default']
        assert await store.values("db/", "recurse") == {"db/config": b"saved", "db/leader": b"b"}
        assert (await holder(store, "db/leader"), await store.sessions()) == (current, [current])
        await store.renew(current)
        await world.caught_up()
        assert len({server.process.store.checksum() for server in world.servers}) == 1
        await asyncio.sleep(21)
        assert await store.get("db/leader") is None


async def test_a_released_lock_stays_released_and_its_delay_continues():
    async with running() as world:
        await world.node()
        store = KVClient(world)
        free = await acquire(store, "free", b"kept")
        delayed = await acquire(store, "delayed", lock_delay_ns=15 * SECOND)
        waiting = await store.session()
        snapshot = await save(world)
        assert await store.apply("unlock", "free", b"changed", session=free)
        await store.destroy(delayed)

        assert await restore(world, snapshot) == ""

        assert (await holder(store, "free"), await store.get("free")) == (None, b"kept")
        assert await store.apply("lock", "free", session=waiting)
        assert not await store.apply("lock", "delayed", session=waiting)
        await asyncio.sleep(16)
        assert await store.apply("lock", "delayed", session=waiting)


async def test_locked_values_stay_readable_if_the_snapshot_lacks_their_root_key():
    async with running() as world:
        await world.node()
        store, variable = KVClient(world), VariableClient(world)
        snapshot = await save(world)
        saved_key = world.state.active_root_key().key_id
        await world.call(keyring.ROTATE, Write())
        newer_key = world.state.active_root_key().key_id
        await acquire(store, "leader", b"b")
        await variable.lock(ttl_s=60, items={"who": "b"})

        await restore(world, snapshot, warns=True)

        assert world.state.active_root_key().key_id == saved_key
        await world.until(lambda: not world.state.encrypted_with(newer_key))
        assert await store.get("leader") == b"b"
        assert (await variable.get())["Items"] == {"who": "b"}


async def test_variable_locks_stay_with_their_current_holders():
    async with running() as world:
        moved, released = VariableClient(world, "moved"), VariableClient(world, "released")
        former = {client: await client.lock(ttl_s=60) for client in (moved, released)}
        snapshot = await save(world)
        for client, lock_id in former.items():
            await client.do("lock-release", lock_id=lock_id)
        current = await moved.lock(ttl_s=60, items={"who": "b"})

        warning = await restore(world, snapshot, warns=True)

        assert warning.splitlines()[1:] == ['  variable "moved" in namespace default']
        assert (await moved.get())["Items"] == {"who": "b"}
        await moved.conflict("set", items={"who": "a"}, lock_id=former[moved])
        await moved.do("set", items={"who": "b"}, lock_id=current)
        assert [variable.path for variable in world.state.locked_variables()] == ["moved"]


async def test_sessions_end_if_the_snapshot_lacks_their_namespace_or_nothing_would_end_them():
    async with running() as world:
        snapshot = await save(world)
        await world.node()
        store = KVClient(world)
        await acquire(await store.namespace("team"), "leader")
        await acquire(store, "without-ttl")
        timed = await acquire(store, "timed", ttl="10s")

        warning = await restore(world, snapshot, warns=True)

        assert warning.splitlines()[1:] == ['  key "timed" in namespace default']
        assert await store.sessions() == [timed]
        assert await holder(store, "without-ttl") is None
        assert not world.state.rows(KV).count("locked", "team")


async def test_a_snapshot_of_another_cluster_brings_its_locks():
    async with running() as world:
        await world.node()
        session = await acquire(KVClient(world), "leader", b"a", ttl="10s")
        snapshot = await save(world)
    async with running(seed=2) as world:
        assert await restore(world, snapshot) == ""
        assert await holder(KVClient(world), "leader") == session


async def test_the_warning_lists_20_locks_and_escapes_their_names():
    async with running() as world:
        await world.node()
        store = KVClient(world)
        snapshot = await save(world)
        for number in range(23):
            await acquire(store, f"{number:02}\u202e", ttl="60s")

        lines = (await restore(world, snapshot, warns=True)).splitlines()

        assert lines[1] == r'  key "00\u202e" in namespace default'
        assert lines[21:] == ["  and 3 more"]


async def start_database(world):
    """Return the store, and the session of the primary "a", whose synchronous replica is "b"."""
    await world.node()
    store = KVClient(world)
    await world.register(job(Meta={"nomadpy_postgres": "web-1"}))
    for key, value in (("initialize", b"1"), ("config", b"saved"), ("sync", b"a b")):
        await store.put(f"service/web-1/{key}", value)
    return store, await acquire(store, "service/web-1/leader", b"a", ttl="60s", behavior="delete")


async def test_a_restore_during_a_failover_keeps_the_record_of_who_has_every_commit():
    async with running(3) as world:
        store, primary = await start_database(world)
        await store.put("service/web-1/failover", b"to a")
        snapshot = await save(world)
        await store.destroy(primary)
        await world.call(keyring.ROTATE, Write())
        await store.apply("delete", "service/web-1/failover")
        await store.put("service/web-1/sync", b"b c")
        await store.put("service/web-1/config", b"newer")

        assert await restore(world, snapshot) == ""

        assert await store.values("service/", "recurse") == {
            "service/web-1/config": b"saved",
            "service/web-1/initialize": b"1",
            "service/web-1/sync": b"b c",
        }
        await world.caught_up()
        assert len({server.process.store.checksum() for server in world.servers}) == 1


async def test_a_restore_leaves_a_database_with_its_current_primary():
    async with running() as world:
        store, primary = await start_database(world)
        snapshot = await save(world)
        assert "Database" not in await restore(world, snapshot, warns=True)
        assert await holder(store, "service/web-1/leader") == primary


async def test_new_servers_do_not_give_the_lock_to_the_primary_of_the_snapshot():
    async with running() as world:
        await start_database(world)
        snapshot = await save(world)
    async with running(seed=2) as world:
        warning = await restore(world, snapshot, warns=True)
        assert warning.startswith('Database "web" in namespace default elects its primary')
        assert await KVClient(world).get("service/web-1/leader") is None
        assert await KVClient(world).get("service/web-1/sync") == b"a b"
