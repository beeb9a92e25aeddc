"""The KV store on whole servers. tests/consul/scenarios/kv.py compares its semantics with Consul's."""

import asyncio
import contextlib
import random

import pytest

from nomadpy.feature_state.kv import entries, lookup, operations
from nomadpy.feature_state.kv.schema import KV, KV_TOMBSTONES, SESSIONS
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models import calls
from nomadpy.models.quotas.quota import QuotaLimit, QuotaResources, QuotaSpec, QuotaStorage
from nomadpy.rpc.methods import keyring, kv, namespaces, quotas
from nomadpy.runtime.errors import (
    CorruptionError,
    IndefiniteError,
    InvalidRequestError,
    TooLargeError,
    ValidationError,
)
from nomadpy.server.integrations.kv import writes
from nomadpy.server.kernel.reads.query import Queries
from nomadpy.state.engine.table import values
from nomadpy.state.persistence import archive, persist
from tests.support.server.kv_client import KVClient
from tests.support.server.server_world import body, running

SECRET = b"correct horse battery staple"


@contextlib.asynccontextmanager
async def kv_store():
    async with running() as world:
        yield KVClient(world)


def root_keys_in_use(world):
    return {entry.sealed.key_id for entry in values(world.state.rows(KV))}


async def test_values_are_not_in_snapshots_or_remembered_results():
    async with kv_store() as store:
        await store.put("a", SECRET)
        await store.transact(("set", "b", SECRET), ("get", "a"), request_id="remembered")
        saved = b"".join(store.world.leader.state_machine.snapshot()())
        assert b"remembered" in saved
        assert SECRET not in saved
        redacted = persist.read(
            persist.write(archive.without_secrets(store.world.state)), SCHEMA
        ).snapshot
        assert not any(key.wrapped or key.data_key for key in redacted.root_keys())


async def test_a_full_rotation_reencrypts_values_without_waking_watchers():
    async with kv_store() as store:
        world = store.world
        for start in range(0, 250, 50):
            await store.transact(*(("set", f"k{n}", SECRET) for n in range(start, start + 50)))
        (old,) = root_keys_in_use(world)
        before, watcher = await store.read("", "recurse"), await store.watch("", "recurse")
        await world.write(keyring.ROTATE)
        with pytest.raises(InvalidRequestError, match="root key in use"):
            await world.write(keyring.DELETE, old)
        await world.write(keyring.ROTATE, flags={"full": "true"})
        await world.until(lambda: world.state.root_key(old).state == "inactive")
        assert root_keys_in_use(world) == {world.state.active_root_key().key_id}
        await world.write(keyring.DELETE, old)
        assert await store.read("", "recurse") == before
        assert not watcher.done()
        watcher.cancel()


async def test_a_value_whose_root_key_was_removed_is_an_error_until_it_is_replaced():
    async with kv_store() as store:
        await store.put("a", b"1")
        (old,) = root_keys_in_use(store.world)
        await store.world.write(keyring.ROTATE)
        await store.world.write(keyring.DELETE, old, flags={"force": "true"})
        with pytest.raises(CorruptionError, match="forcibly removed"):
            await store.get("a")
        await store.put("a", b"1")
        assert await store.get("a") == b"1"


@pytest.mark.slow
async def test_one_change_wakes_only_its_own_watchers_among_5000(monkeypatch):
    async with kv_store() as store:
        index = (await store.read("", "recurse")).index
        queries = [(f"app/{n}/",) for n in range(2500)]
        queries = [(f"{prefix}key",) for (prefix,) in queries] + [(*q, "recurse") for q in queries]
        tasks = [
            asyncio.create_task(store.read(*q, min_index=index, allow_stale=True)) for q in queries
        ]
        await asyncio.sleep(1)
        read_again = []
        for name in ("one", "tree"):
            real = getattr(lookup, name)
            monkeypatch.setattr(
                lookup, name, lambda *a, real=real: read_again.append(a[2]) or real(*a)
            )
        await store.put("app/7/key")
        await asyncio.sleep(1)
        assert sorted(read_again) == ["app/7/", "app/7/key"]
        assert sum(task.done() for task in tasks) == 2
        for task in tasks:
            task.cancel()


async def test_reads_visit_only_the_rows_that_they_return(monkeypatch):
    async with kv_store() as store:
        for directory in "abc":
            await store.transact(*(("set", f"{directory}/{n}") for n in range(100)))
        visited = []
        real = entries.with_prefix
        monkeypatch.setattr(
            entries, "with_prefix", lambda *a: (visited.append(row) or row for row in real(*a))
        )
        assert await store.keys("", "/") == ["a/", "b/", "c/"]
        assert len(await store.values("b/1", "recurse")) == 11
        assert len(visited) == 3 + 11


async def test_indexes_advance_with_every_changed_result_and_never_go_back(monkeypatch):
    async with kv_store() as store:
        monkeypatch.setattr(entries, "MAX_TOMBSTONES", 3)
        shared = await store.namespace("shared", shared_with=["*"])
        keys = ["a", "a/", "a/b", "a/b/c", "a/\U0010ffff/x", "a/\U0010ffffy", "ab", "b/c"]
        queries = [("a/b",), ("a/", "recurse"), ("a", "keys"), ("a/", "keys"), ("", "recurse")]
        model, last, rng = {store: set(), shared: set()}, {}, random.Random(1)
        for step in range(200):
            writer, key = rng.choice([store, shared]), rng.choice(keys)
            verb = rng.choice(["set", "set", "set", "delete", "delete-tree"])
            await writer.apply(verb, key, b"%d" % step)
            model[writer] = {
                "set": model[writer] | {key},
                "delete": model[writer] - {key},
                "delete-tree": {name for name in model[writer] if not name.startswith(key)},
            }[verb]
            present = model[store] | model[shared]
            assert await store.keys() == sorted(present)
            directories = {"".join(name.partition("/")[:2]) for name in present}
            assert await store.keys("", "/") == sorted(directories)
            for query in queries:
                response = await store.read(*query, separator="/")
                before = last.get(query, response)
                assert response.index >= before.index + (response.body != before.body), (
                    step,
                    query,
                )
                last[query] = response
        assert len(store.world.state.rows(KV_TOMBSTONES)) <= 2 * 3


async def test_shared_keys_are_a_fallback_and_writes_stay_in_the_callers_namespace():
    async with kv_store() as store:
        infra = await store.namespace("infra", shared_with=["red"])
        red, blue = await store.namespace("red"), await store.namespace("blue")
        await infra.put("db", b"shared")
        assert (await red.get("db"), await blue.get("db")) == (b"shared", None)
        assert await red.values("db", "local") == {}
        await red.put("db", b"own")
        assert await red.values("", "recurse") == {"db": b"own"}
        watcher = await red.watch("db")
        await red.apply("delete-tree", "")
        assert len(body(await watcher)) == 1
        assert await red.get("db") == await infra.get("db") == b"shared"


async def test_a_team_cannot_take_over_a_key_that_another_already_shares():
    async with kv_store() as store:
        older = await store.namespace("older", shared_with=["*"])
        private = await store.namespace("private")
        await private.put("db", b"squatted")
        newer = await store.namespace("newer", shared_with=["*"])
        await newer.put("db", b"first")
        await older.put("db", b"second")
        await store.namespace("private", shared_with=["*"])
        await newer.put("db", b"updated")
        assert await store.values("db") == await store.values("", "recurse") == {"db": b"updated"}


async def test_a_blocked_query_follows_changes_to_sharing():
    async with kv_store() as store:
        infra = await store.namespace("infra")
        await infra.put("db")
        for shared_with, count in ((["default"], 1), (None, 0)):
            watcher = await store.watch("db")
            await store.namespace("infra", shared_with=shared_with)
            assert len(body(await asyncio.wait_for(watcher, 1))) == count


async def test_keys_count_toward_the_quota_and_keep_their_namespace():
    async with kv_store() as store:
        limit = QuotaResources(storage=QuotaStorage(variables_mb=1))
        quota = QuotaSpec(name="small", limits=[QuotaLimit(region="global", region_limit=limit)])
        await store.call(quotas.UPSERT, calls.QuotaWrite, quota=quota)
        team = await store.namespace("team", quota="small")
        for key in "ab":
            await team.put(key, bytes(500_000))
        with pytest.raises(InvalidRequestError, match='key "c" does not fit into quota "small"'):
            await team.put("c", bytes(100_000))
        (error,) = (await team.transact(("set", "d"), ("set", "c", bytes(100_000))))["Errors"]
        assert (error["OpIndex"], await team.keys()) == (1, ["a", "b"])
        with pytest.raises(ValidationError, match="has KV entries"):
            await store.world.write(namespaces.DELETE, "team")
        await store.world.node()
        await team.session()
        await team.apply("delete-tree", "")
        await store.world.write(namespaces.DELETE, "team")
        for table in (SESSIONS, KV_TOMBSTONES):
            assert not len(store.world.state.rows(table))
        for request in (team.put("a"), team.get("a")):
            with pytest.raises(InvalidRequestError, match='namespace "team" does not exist'):
                await request


async def test_a_full_namespace_can_still_shrink_and_does_not_affect_others(monkeypatch):
    async with kv_store() as store:
        monkeypatch.setattr(entries, "MAX_NAMESPACE_KEYS", 2)
        monkeypatch.setattr(entries, "MAX_NAMESPACE_BYTES", 1 << 20)
        for key in "ab":
            await store.put(key, bytes(524_000))
        with pytest.raises(InvalidRequestError, match="limit of 2 keys"):
            await store.put("c")
        await store.put("a", bytes(524_288))
        with pytest.raises(InvalidRequestError, match="limit of 1 MiB"):
            await store.put("b", bytes(524_288))
        await store.put("a", b"small")
        await (await store.namespace("other")).put("c")


@pytest.mark.parametrize(("key", "error"), [("é" * 513, "1026 bytes"), ("a\0b", "NUL")])
async def test_invalid_keys_are_rejected(key, error):
    async with kv_store() as store:
        with pytest.raises(InvalidRequestError, match=error):
            await store.put(key)


async def test_a_transaction_with_too_many_results_writes_nothing(monkeypatch):
    async with kv_store() as store:
        monkeypatch.setattr(operations, "MAX_TXN_RESULTS", 2)
        with pytest.raises(TooLargeError, match="more than 2 keys"):
            await store.transact(("set", "a"), ("set", "b"), ("get-tree", ""))
        assert await store.keys() == []


async def test_a_retried_transaction_is_applied_once():
    async with kv_store() as store:
        small, large = [("cas", "a", b"1"), ("get", "a")], [("cas", "b", bytes(9000)), ("get", "b")]
        first = await store.transact(*small, request_id="small")
        assert await store.transact(*small, request_id="small") == first
        assert len((await store.transact(*large, request_id="large"))["Results"]) == 2
        with pytest.raises(IndefiniteError, match="was committed"):
            await store.transact(*large, request_id="large")


async def test_a_large_tree_is_deleted_in_batches_and_never_inside_a_transaction(monkeypatch):
    for module in (operations, writes):
        monkeypatch.setattr(module, "MAX_DELETED_KEYS", 10)
    monkeypatch.setattr(writes, "DELETE_BATCH", 4)
    async with kv_store() as store:
        await store.transact(("set", "kept"), *(("set", f"tree/{n}") for n in range(20)))
        with pytest.raises(TooLargeError, match="more than 10 keys"):
            await store.transact(("delete-tree", "tree/"), ("set", "a"))
        sizes = []
        store.world.leader.store.subscribe(
            lambda changes: sizes.append(sum(change.table == "kv" for change in changes.changes))
        )
        await store.transact(("delete-tree", "tree/"))
        assert ([size for size in sizes if size], await store.keys()) == ([4, 4, 2, 10], ["kept"])


async def test_a_trees_size_is_measured_after_the_leader_has_caught_up(monkeypatch):
    for module in (operations, writes):
        monkeypatch.setattr(module, "MAX_DELETED_KEYS", 10)
    async with kv_store() as store:
        unapplied = [("set", f"tree/{n}") for n in range(20)]
        core = store.world.leader.server.core
        propose = core.propose

        async def catch_up(_queries=None):
            if backlog := unapplied.copy():
                unapplied.clear()
                await store.transact(*backlog)

        async def propose_in_log_order(command, **options):
            await catch_up()
            return await propose(command, **options)

        monkeypatch.setattr(Queries, "consistent", catch_up)
        monkeypatch.setattr(core, "propose", propose_in_log_order)
        await store.transact(("delete-tree", "tree/"))
        assert await store.keys() == []


async def test_a_namespace_has_a_limited_number_of_locks(monkeypatch):
    monkeypatch.setattr(operations, "MAX_NAMESPACE_LOCKS", 1)
    async with kv_store() as store:
        await store.world.node()
        session = await store.session()
        for value in (b"first", b"again"):
            assert await store.apply("lock", "a", value, session=session)
        with pytest.raises(InvalidRequestError, match="limit of 1 locked keys"):
            await store.apply("lock", "b", session=session)


@pytest.mark.parametrize("flag", ["keys", "recurse"])
async def test_scanning_a_large_tree_lets_other_work_run(monkeypatch, flag):
    async with kv_store() as store:
        await store.transact(*(("set", f"k{n}") for n in range(100)))
        listing = await store.read("", flag)
        monkeypatch.setattr(lookup, "SCAN_STEP", 1)
        scan, iterations = asyncio.create_task(store.read("", flag, allow_stale=True)), 0
        while not scan.done():
            await asyncio.sleep(0)
            iterations += 1
        assert iterations >= 100
        assert scan.result().body == listing.body


async def test_readers_of_a_large_tree_share_one_response_until_it_changes():
    async with kv_store() as store:

        async def read(prefix):
            request = calls.Read(id=prefix, flags={"recurse": ""})
            return (await store.world.call(kv.GET, request)).body

        for name in "abc":
            await store.put(f"big/{name}", bytes(500_000))
        first, *others = await asyncio.gather(*map(read, ("big/", "big/", "b")))
        assert all(other is first for other in others)
        await store.put("big/a", b"1" * 500_000)
        assert await read("big/") != first
