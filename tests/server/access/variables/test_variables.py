"""Variables on full servers: storage, lock timing across leader changes, and key rotation."""

import asyncio
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.fsm.commands import RootKeyUpsert
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.calls import VariableApply, VariableReply, Write
from nomadpy.models.envelope import WriteOptions
from nomadpy.pki.keyring import Keyring
from nomadpy.rpc.methods import keyring, search, variables
from nomadpy.runtime.errors import (
    ConfigError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
    UnreachableError,
)
from nomadpy.server.access.keyring.key_rotation import KeyRotation
from nomadpy.server.access.variables.endpoints import path_error
from nomadpy.server.access.variables.locks import VariableLocks
from tests.support import waiting
from tests.support.server.server_world import World, running

SECOND = 1_000_000_000
ZERO = {
    "Namespace": "default",
    "Path": "p",
    "CreateIndex": 0,
    "ModifyIndex": 0,
    "CreateTime": 0,
    "ModifyTime": 0,
}


class Client:
    """Writes one path through one server."""

    def __init__(self, world: World, path: str = "p", at: ServerProcess | None = None) -> None:
        self.world = world
        self.path = path
        self.at = at

    async def raw(self, op: str, **kwargs: Any) -> VariableReply:
        options = WriteOptions(
            namespace=kwargs.pop("namespace", "default"), request_id=kwargs.pop("request_id", "")
        )
        request = VariableApply(path=self.path, op=op, options=options, **kwargs)
        reply = await self.world.call(variables.APPLY, request, at=self.at)
        assert isinstance(reply, VariableReply)
        return reply

    async def do(self, op: str, **kwargs: Any) -> Any:
        """Return the decoded response of a write that must succeed."""
        reply = await self.raw(op, **kwargs)
        assert not reply.conflict, reply.body
        return msgspec.json.decode(reply.body) if reply.body else None

    async def conflict(self, op: str, **kwargs: Any) -> Any:
        """Return the decoded body of a write that must fail with a CAS or lock conflict."""
        reply = await self.raw(op, **kwargs)
        assert reply.conflict, reply.body
        return msgspec.json.decode(reply.body)

    async def get(self, **options: Any) -> Any:
        return await self.world.get(variables.GET, self.path, at=self.at, **options)

    async def lock(self, ttl_s: int = 10, delay_s: int = 1, **kwargs: Any) -> str:
        kwargs.setdefault("items", {"who": "a"})
        response = await self.do(
            "lock-acquire", ttl=ttl_s * SECOND, delay=delay_s * SECOND, **kwargs
        )
        lock_id = response["Lock"]["ID"]
        assert isinstance(lock_id, str)
        return lock_id


async def until(condition: Any, *, seconds: float = 60.0) -> float:
    """Wait until `condition` returns a true value, and return the elapsed time."""
    loop = asyncio.get_running_loop()
    started = loop.time()
    await waiting.until(condition, seconds=seconds, every_s=0.1)
    return loop.time() - started


# -- reads and writes -----------------------------------------------------------------------------------


async def test_write_is_immediately_readable_on_every_server() -> None:
    async with running(3) as world:
        for number, server in enumerate([world.leader, *world.followers]):
            client = Client(world, at=server)
            await client.do("set", items={"n": str(number)})
            for other in [world.leader, *world.followers]:
                variable = await Client(world, at=other).get()
                assert variable["Items"] == {"n": str(number)}


async def test_a_write_to_a_new_cluster_waits_for_its_first_key() -> None:
    seconds = 3.0

    def slow(server: Any) -> None:
        keys = server.process.server.duties.of(KeyRotation)
        make = keys._make_root_key

        async def delayed_key() -> RootKey:
            await asyncio.sleep(seconds)
            key: RootKey = await make()
            return key

        keys._make_root_key = delayed_key

    async with running(form=False) as world:
        world.cluster.wire = slow
        await world.cluster.start()
        await world.has_leader()
        assert world.state.active_root_key() is None
        await Client(world).do("set", items={"a": "b"})
        assert (await Client(world).get())["Items"] == {"a": "b"}


async def test_a_write_does_not_wait_forever_for_a_key() -> None:
    async def never() -> RootKey:
        raise UnreachableError("no key today")

    def broken(server: Any) -> None:
        server.process.server.duties.of(KeyRotation)._make_root_key = never

    async with running(form=False) as world:
        world.cluster.wire = broken
        await world.cluster.start()
        await world.has_leader()
        with pytest.raises(NomadError, match="no root key yet"):
            await Client(world).do("set", items={"a": "b"})


async def test_stale_read_reports_its_staleness() -> None:
    async with running(3) as world:
        await Client(world).do("set", items={"a": "b"})
        await world.caught_up()
        (follower, *_) = world.followers
        response = await world.read(variables.GET, "p", at=follower, allow_stale=True)
        assert response.last_contact_ms >= 0
        assert msgspec.json.decode(response.body)["Items"] == {"a": "b"}


async def test_a_missing_variable_is_not_found_and_can_be_waited_for() -> None:
    async with running() as world:
        with pytest.raises(NotFoundError) as error:
            await world.read(variables.GET, "p")
        assert error.value.message == "variable not found"
        index = error.value.details["index"]
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(
                world.get(variables.GET, "p", min_index=index, wait_ns=60 * SECOND)
            )
            await asyncio.sleep(1)
            await Client(world, "other").do("set", items={"x": "y"})
            await asyncio.sleep(1)
            assert not waiting.done()
            await Client(world).do("set", items={"a": "b"})
        assert waiting.result()["Items"] == {"a": "b"}


async def test_list_is_paginated_and_omits_items_and_lock_ids() -> None:
    async with running() as world:
        for path in ("b", "a/1", "a/2", "a-/3", "c"):
            await Client(world, path).do("set", items={"secret": "value"})
        lock_id = await Client(world, "c").lock()
        response = await world.read(variables.LIST)
        rows = msgspec.json.decode(response.body)
        assert [row["Path"] for row in rows] == ["a-/3", "a/1", "a/2", "b", "c"]
        assert b"value" not in response.body
        assert lock_id.encode() not in response.body
        assert rows[-1]["Lock"] == {"TTL": "10s", "LockDelay": "1s"}
        assert set(rows[0]) == set(ZERO)
        assert [r["Path"] for r in await world.get(variables.LIST, prefix="a/")] == ["a/1", "a/2"]
        filtered = await world.get(variables.LIST, filter='Path matches "^a"', namespace="*")
        assert len(filtered) == 3
        seen: list[str] = []
        token = ""
        while True:
            page = await world.read(variables.LIST, per_page=2, next_token=token)
            seen += [row["Path"] for row in msgspec.json.decode(page.body)]
            token = page.next_token
            if not token:
                break
        assert seen == ["a-/3", "a/1", "a/2", "b", "c"]
        assert await world.get(variables.LIST, namespace="other") == []


async def test_paths_are_found_by_a_search() -> None:
    async with running() as world:
        for path in ("app/one", "app/two", "other"):
            await Client(world, path).do("set", items={"a": "b"})
        variable = await world.get(search.PREFIX, "app/", flags={"context": "vars"})
        assert variable["Matches"] == {"vars": ["app/one", "app/two"]}
        variable = await world.get(
            search.PREFIX, "app/", flags={"context": "all"}, namespace="none"
        )
        assert variable["Matches"]["vars"] == []


async def test_cas_conflict_returns_the_current_variable() -> None:
    async with running() as world:
        client = Client(world)
        assert await client.conflict("set", items={"a": "b"}, cas=5) == ZERO
        first = await client.do("set", items={"a": "b"}, cas=0)
        reply = await client.raw("set", items={"a": "c"}, cas=0)
        assert (reply.conflict, reply.index) == (True, first["ModifyIndex"])
        assert msgspec.json.decode(reply.body) == first
        second = await client.do("set", items={"a": "c"}, cas=first["ModifyIndex"])
        assert second["CreateIndex"] == first["CreateIndex"]
        assert await client.conflict("delete", cas=first["ModifyIndex"]) == second
        assert await client.do("delete", cas=second["ModifyIndex"]) is None
        assert await client.do("delete") is None
        assert await client.conflict("delete", cas=7) == ZERO


async def test_one_of_many_concurrent_cas_writes_wins() -> None:
    async with running(3) as world:
        first = await Client(world).do("set", items={"n": "0"})
        servers = [world.leader, *world.followers]
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(
                    Client(world, at=servers[n % 3]).raw(
                        "set", items={"n": str(n)}, cas=first["ModifyIndex"]
                    )
                )
                for n in range(12)
            ]
        assert sum(not task.result().conflict for task in tasks) == 1


async def test_a_repeated_request_is_one_write() -> None:
    async with running() as world:
        client = Client(world)
        first = await client.do("set", items={"a": "b"}, request_id="same")
        second = await client.do("set", items={"a": "b"}, request_id="same")
        assert first == second
        acquired = await client.lock(request_id="lock")
        assert await client.lock(request_id="lock") == acquired


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        ({"op": "set", "items": {}}, "RPC Error:: 400,empty variables are invalid"),
        (
            {"op": "set", "items": {"a": "x" * 65536}},
            "RPC Error:: 400,variables are limited to 64KiB in total size",
        ),
        (
            {"op": "set", "items": {"a": "é" * 32768}},
            "RPC Error:: 400,variables are limited to 64KiB in total size",
        ),
        (
            {"op": "set", "items": {"a": "b"}, "namespace": "*"},
            'RPC Error:: 400,can not target wildcard ("*")namespace',
        ),
        (
            {"op": "set", "items": {"a": "b"}, "namespace": "none"},
            'variable "p" is in nonexistent namespace "none"',
        ),
        (
            {"op": "lock-acquire", "ttl": 9 * SECOND},
            "RPC Error:: 400,TTL must be between 10 seconds and 24 hours",
        ),
        (
            {"op": "lock-acquire", "ttl": 86_401 * SECOND},
            "RPC Error:: 400,TTL must be between 10 seconds and 24 hours",
        ),
        ({"op": "lock-acquire", "ttl": -1}, "RPC Error:: 400,Lock delay and TTL must be positive"),
        (
            {"op": "lock-acquire", "delay": 86_401 * SECOND},
            "RPC Error:: 400,LockDelay must not be above 24 hours",
        ),
        ({"op": "lock-release"}, "RPC Error:: 400,missing lock information"),
        (
            {"op": "lock-release", "items": {}, "lock_id": "x"},
            "RPC Error:: 400,lock release operation doesn't take variable items",
        ),
        ({"op": "lock-renew"}, "RPC Error:: 400,missing lock information"),
        ({"op": "lock-renew", "lock_id": "x"}, "RPC Error:: 404,variable doesn't exist"),
        ({"op": "nonsense"}, "RPC Error:: 400,unknown operation 'nonsense'"),
    ],
)
async def test_invalid_write_is_rejected(request_: dict[str, Any], text: str) -> None:
    async with running() as world:
        before = world.state.table_index("variables")
        with pytest.raises(InvalidRequestError) as error:
            await Client(world).raw(**request_)
        assert error.value.message == text
        assert world.state.table_index("variables") == before


async def test_size_limit_is_exactly_64_kib() -> None:
    async with running() as world:
        client = Client(world)
        await client.do("set", items={"a": "x" * 65535})
        assert len((await client.get())["Items"]["a"]) == 65535


@pytest.mark.parametrize(
    ("path", "good"),
    [
        ("a", True),
        ("a/b-c_d~e/F9", True),
        ("x" * 128, True),
        ("x" * 129, False),
        ("", False),
        ("a b", False),
        ("a.b", False),
        ("a@b", False),
        ("ä", False),
        ("a\n", False),
        ("nomad", False),
        ("nomads/x", True),
        ("nomad/other", False),
        ("nomad/jobs", True),
        ("nomad/jobs/web/group/task", True),
        ("nomad/job-templates", False),
        ("nomad/job-templates/one", True),
        ("nomad/job-templates/one/two", False),
    ],
)
def test_path_validation(path: str, good: bool) -> None:
    assert (path_error(path) == "") is good


# -- secrets --------------------------------------------------------------------------------------------


@pytest.fixture
def logged(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    with caplog.at_level("DEBUG"):
        yield caplog


async def test_secrets_never_appear_in_entries_snapshots_logs_or_reprs(
    logged: pytest.LogCaptureFixture,
) -> None:
    secret = "correct-horse-battery-staple"
    async with running(3) as world:
        client = Client(world)
        await client.do("set", items={"password": secret})
        await client.conflict("set", items={"password": secret}, cas=0)
        lock_id = await client.lock(items={"password": secret})
        await client.do("set", items={"password": secret}, lock_id=lock_id)
        await world.call(keyring.ROTATE, Write(flags={"full": "true"}))
        await world.until(lambda: _states(world) == ["active", "inactive"])
        for server in world.servers:
            assert server.process is not None
            snapshot = b"".join(server.process.state_machine.snapshot()())
            assert secret.encode() not in snapshot
            assert b"PRIVATE KEY" not in snapshot
            disk = b"".join(_disk(server))
            assert len(disk) > 1000
            assert secret.encode() not in disk
            assert b"PRIVATE KEY" not in disk
        row = world.state.variable("default", "p")
        request = VariableApply(path="p", op="set", items={"a": secret}, lock_id=lock_id)
        reply = await client.raw("set", items={"password": secret}, lock_id=lock_id)
        text = f"{row!r} {request!r} {reply!r} {world.state.root_keys()!r}"
        assert secret not in text
        assert lock_id not in text
        assert secret not in logged.text
        assert lock_id not in logged.text


def _disk(server: Any) -> Iterator[bytes]:
    for content in server.files._names.values():
        yield bytes(content.data)


async def test_moved_ciphertext_is_reported_as_an_error() -> None:
    async with running() as world:
        await Client(world, "a").do("set", items={"x": "y"})
        row = world.state.variable("default", "a")
        assert row is not None
        endpoint_ring = Keyring()
        key = world.state.root_key(row.sealed.key_id)
        assert key is not None
        opened = endpoint_ring.open(key)
        assert endpoint_ring.decrypt(opened, "default", "a", row.sealed) == {"x": "y"}
        with pytest.raises(NomadError, match="moved from another path"):
            endpoint_ring.decrypt(opened, "default", "b", row.sealed)


# -- locks ----------------------------------------------------------------------------------------------


async def test_lock_is_acquired_renewed_and_released() -> None:
    async with running() as world:
        client = Client(world)
        acquired = await client.do(
            "lock-acquire", items={"who": "a"}, ttl=15 * SECOND, delay=1 * SECOND
        )
        lock = acquired["Lock"]
        assert (lock["TTL"], lock["LockDelay"]) == ("15s", "1s")
        assert await client.conflict("lock-acquire", items={"who": "b"}) == ZERO
        assert await client.conflict("set", items={"who": "c"}) == ZERO
        assert await client.conflict("delete") == ZERO
        assert await client.conflict("lock-renew", lock_id="other") == ZERO
        assert await client.conflict("lock-release", lock_id="other") == ZERO
        renewed = await client.do("lock-renew", lock_id=lock["ID"])
        assert renewed == {k: v for k, v in acquired.items() if k != "Items"}
        released = await client.do("lock-release", lock_id=lock["ID"])
        assert released["ModifyIndex"] > acquired["ModifyIndex"]
        assert (released["ModifyTime"], "Lock" in released) == (acquired["ModifyTime"], False)
        assert (await client.get())["Items"] == {"who": "a"}
        assert await client.conflict("lock-renew", lock_id=lock["ID"]) == ZERO
        # No delay follows a release.
        await client.lock()


async def test_lock_has_default_timings_and_keeps_existing_items() -> None:
    async with running() as world:
        client = Client(world)
        await client.do("set", items={"a": "b"})
        acquired = await client.do("lock-acquire")
        assert acquired["Items"] == {"a": "b"}
        assert (acquired["Lock"]["TTL"], acquired["Lock"]["LockDelay"]) == ("15s", "15s")
        assert "Items" not in await Client(world, "q").do("lock-acquire")
        assert "Items" not in await Client(world, "q").get()


async def test_a_lock_expires_a_ttl_after_its_last_renewal_and_then_its_delay_runs() -> None:
    async with running() as world:
        client = Client(world)
        lock_id = await client.lock(ttl_s=10, delay_s=20)
        for _ in range(5):
            await asyncio.sleep(8)
            await client.do("lock-renew", lock_id=lock_id)
        await asyncio.sleep(9.5)
        await client.do("set", items={"who": "still a"}, lock_id=lock_id)
        await asyncio.sleep(1)
        # The holder has lost it, and nobody else has it yet.
        assert await client.conflict("set", items={"who": "late"}, lock_id=lock_id) == ZERO
        assert await client.conflict("lock-renew", lock_id=lock_id) == ZERO
        assert await client.conflict("lock-acquire", lock_id=lock_id) == ZERO
        assert await client.conflict("set", items={"who": "other"}) == ZERO

        async def free() -> bool:
            return not (await client.raw("lock-acquire", items={"who": "b"})).conflict

        elapsed = await until(free)
        assert 18.5 < elapsed < 21
        assert (await client.get())["Items"] == {"who": "b"}


async def test_many_locks_expire_independently() -> None:
    async with running() as world:
        loop = asyncio.get_running_loop()
        started = loop.time()
        for number in range(20):
            await Client(world, f"p{number}").lock(ttl_s=10 + number % 4, delay_s=1)
        await world.until(lambda: not world.state.locked_variables(), seconds=20)
        assert 13.5 < loop.time() - started < 16
        assert len(world.leader.server.duties.of(VariableLocks)) == 0


async def test_new_leader_resets_every_lock_ttl() -> None:
    async with running(3) as world:
        loop = asyncio.get_running_loop()
        held = Client(world, "held")
        lock_id = await held.lock(ttl_s=20, delay_s=10)
        delayed = Client(world, "delayed")
        await delayed.lock(ttl_s=10, delay_s=15)
        await asyncio.sleep(15)  # the second is in its delay, the first has 5 seconds left
        old = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=old)
        started = loop.time()
        client = Client(world, "held")
        await asyncio.sleep(10)
        assert await client.conflict("set", items={"who": "thief"}) == ZERO | {"Path": "held"}
        await client.do("lock-renew", lock_id=lock_id)
        await client.do("set", items={"who": "holder"}, lock_id=lock_id)

        async def free() -> bool:
            reply = await Client(world, "delayed").raw("lock-acquire", items={"who": "b"})
            return not reply.conflict

        await until(free)
        assert loop.time() - started > 14

        async def gone() -> bool:
            return not (await client.raw("lock-acquire", items={"who": "b"})).conflict

        await until(gone)
        # The renewal, a full TTL after it, and the delay.
        assert 39 < loop.time() - started < 43


async def test_partitioned_leader_cannot_renew_locks() -> None:
    async with running(3) as world:
        client = Client(world, at=world.leader)
        lock_id = await client.lock(ttl_s=10, delay_s=1)
        old = world.leading
        others = [s.name for s in world.servers if s is not old]
        world.cluster.network.partition([old.name], others)
        stale = asyncio.ensure_future(client.raw("lock-renew", lock_id=lock_id))
        await asyncio.sleep(0)

        def new_leader() -> Any:
            leader = world.cluster.leader()
            return leader if leader is not None and leader is not old else None

        await world.until(new_leader)
        second = Client(world, at=world.leader)

        async def free() -> bool:
            return not (await second.raw("lock-acquire", items={"who": "b"})).conflict

        await until(free)
        world.cluster.network.heal()
        (outcome,) = await asyncio.gather(stale, return_exceptions=True)
        assert isinstance(outcome, NomadError) or outcome.conflict
        assert (await second.get())["Items"] == {"who": "b"}


async def test_a_lock_outlives_snapshots_and_restarts_of_all_servers() -> None:
    async with running(3) as world:
        client = Client(world)
        lock_id = await client.lock(ttl_s=30, delay_s=1)
        for number in range(150):
            await Client(world, f"x{number}").do("set", items={"n": str(number)})
        for server in world.servers:
            await server.crash(power=True)
        for server in world.servers:
            await server.start()
        await world.has_leader()
        assert await client.conflict("set", items={"who": "thief"}) == ZERO
        await client.do("set", items={"who": "holder"}, lock_id=lock_id)
        assert (await Client(world, "x149").get())["Items"] == {"n": "149"}


async def test_restore_resets_lock_ttls() -> None:
    async with running() as world:
        client = Client(world)
        lock_id = await client.lock(ttl_s=10, delay_s=1)
        await asyncio.sleep(8)
        world.leader.store.replace(world.state)
        await asyncio.sleep(8)
        await client.do("set", items={"who": "holder"}, lock_id=lock_id)
        await world.until(lambda: not world.state.locked_variables(), seconds=5)


# -- keys -----------------------------------------------------------------------------------------------


def _states(world: World) -> list[str]:
    return sorted(key.state for key in world.state.root_keys())


async def test_keys_are_wrapped_in_the_state_and_carry_a_data_key() -> None:
    async with running() as world:
        (key,) = world.state.root_keys()
        assert key.wrapped is not None
        assert (key.data_key, key.signing_key_pem, key.ca_key_pem) == (b"", b"", b"")
        assert len(Keyring().open(key).data_key) == 32
        keys = await world.get(keyring.JWKS)
        assert [k["kid"] for k in keys["keys"]] == [key.key_id]
        listed = await world.get(keyring.LIST)
        assert set(listed[0]) == {
            "KeyID",
            "Algorithm",
            "CreateTime",
            "CreateIndex",
            "ModifyIndex",
            "State",
            "PublishTime",
        }


async def test_a_rotation_keeps_old_variables_readable_and_uses_the_new_key() -> None:
    async with running() as world:
        await Client(world, "old").do("set", items={"a": "1"})
        (first,) = world.state.root_keys()
        response = await world.write(keyring.ROTATE)
        new_id = response["Key"]["KeyID"]
        assert response["Key"]["State"] == "active"
        await Client(world, "new").do("set", items={"a": "2"})
        row = world.state.variable("default", "new")
        assert row is not None
        assert row.sealed.key_id == new_id
        assert (await Client(world, "old").get())["Items"] == {"a": "1"}
        with pytest.raises(NomadError, match="root key in use, cannot delete"):
            await world.write(keyring.DELETE, first.key_id)
        with pytest.raises(NomadError, match="active root key cannot be deleted"):
            await world.write(keyring.DELETE, new_id)
        await Client(world, "old").do("set", items={"a": "3"})
        await world.write(keyring.DELETE, first.key_id)
        assert _states(world) == ["active"]


async def test_full_rotation_reencrypts_everything_without_changing_indexes() -> None:
    async with running(3) as world:
        for number in range(230):
            await Client(world, f"p{number}").do("set", items={"n": str(number)})
        lock_id = await Client(world, "locked").lock(ttl_s=600)
        before = {v.path: v for v in world.state.variables()}
        response = await world.write(keyring.ROTATE, flags={"full": "true"})
        await world.until(lambda: _states(world) == ["active", "inactive"])
        for variable in world.state.variables():
            previous = before[variable.path]
            assert variable.sealed.key_id == response["Key"]["KeyID"]
            assert msgspec.structs.replace(variable, sealed=previous.sealed) == previous
            assert variable.sealed.data != previous.sealed.data
        assert (await Client(world, "p229").get())["Items"] == {"n": "229"}
        await Client(world, "locked").do("set", items={"a": "b"}, lock_id=lock_id)
        await world.caught_up()
        sums = {s.process.state_machine.checksum() for s in world.servers if s.process is not None}
        assert len(sums) == 1


async def test_writes_continue_during_a_full_rotation() -> None:
    async with running(3) as world:
        for number in range(120):
            await Client(world, f"p{number}").do("set", items={"n": "old"})
        stop = False

        async def write(name: int) -> int:
            count = 0
            client = Client(world, f"p{name}", at=world.followers[name % 2])
            while not stop:
                await client.do("set", items={"n": str(count)})
                count += 1
            return count

        async with asyncio.TaskGroup() as group:
            writers = [group.create_task(write(n)) for n in range(6)]
            await asyncio.sleep(0.2)
            for _ in range(3):
                await world.write(keyring.ROTATE, flags={"full": "true"})
            await world.until(lambda: _states(world) == ["active", *["inactive"] * 3])
            stop = True
        active = world.state.active_root_key()
        assert active is not None
        assert all(v.sealed.key_id == active.key_id for v in world.state.variables())
        for number, writer in enumerate(writers):
            variable = await Client(world, f"p{number}").get()
            assert variable["Items"] == {"n": str(writer.result() - 1)}


async def test_a_new_leader_finishes_a_rotation() -> None:
    async with running(3) as world:
        for number in range(60):
            await Client(world, f"p{number}").do("set", items={"n": str(number)})
        old = world.leader
        await world.write(keyring.ROTATE, flags={"full": "true"})
        await world.leading.crash(power=True)
        await world.has_leader(not_=old)
        await world.until(lambda: _states(world) == ["active", "inactive"], seconds=60)
        assert (await Client(world, "p59").get())["Items"] == {"n": "59"}


async def test_prepublished_key_activates_on_time() -> None:
    async with running() as world:
        now_ns = world.leader.server.core.clock.now_ns()
        flags = {"publish_time": str(now_ns + 60 * SECOND)}
        response = await world.write(keyring.ROTATE, flags=flags)
        assert response["Key"]["State"] == "prepublished"
        assert _states(world) == ["active", "prepublished"]
        assert len((await world.get(keyring.JWKS))["keys"]) == 2
        await asyncio.sleep(50)
        assert _states(world) == ["active", "prepublished"]
        await asyncio.sleep(20)
        active = world.state.active_root_key()
        assert active is not None
        assert active.key_id == response["Key"]["KeyID"]


@pytest.mark.slow
async def test_a_key_is_rotated_by_age_and_removed_when_nothing_needs_it() -> None:
    async with running(
        root_key_rotation_s=1000.0,
        root_key_gc_interval_s=10.0,
        root_key_gc_s=100.0,
        task_certificate_ttl_s=200.0,
    ) as world:
        (first,) = world.state.root_keys()
        await Client(world).do("set", items={"a": "b"})
        await world.until(lambda: _states(world) == ["active", "prepublished"], seconds=700)
        await world.until(lambda: _states(world) == ["active", "inactive"], seconds=700)
        # It encrypts a variable, so it stays, whatever its age.
        await asyncio.sleep(400)
        assert world.state.root_key(first.key_id) is not None
        await Client(world).do("set", items={"a": "c"})
        await world.until(lambda: world.state.root_key(first.key_id) is None, seconds=30)


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"algo": "rot13"}, 'root key algorithm is "aes256-gcm"'),
        ({"full": "true", "publish_time": "5"}, "at the same time"),
        ({"publish_time": "tomorrow"}, "Unix timestamp in nanoseconds"),
    ],
)
async def test_invalid_rotation_is_rejected(flags: dict[str, str], words: str) -> None:
    async with running() as world:
        with pytest.raises(InvalidRequestError, match=words):
            await world.write(keyring.ROTATE, flags=flags)
        assert len(world.state.root_keys()) == 1


async def test_reading_a_variable_with_a_force_removed_key_fails_with_a_reason() -> None:
    async with running() as world:
        await Client(world).do("set", items={"a": "b"})
        (first,) = world.state.root_keys()
        await world.write(keyring.ROTATE)
        await world.write(keyring.DELETE, first.key_id, flags={"force": "true"})
        with pytest.raises(NotFoundError, match="forcibly removed"):
            await Client(world).get()
        # It can still be overwritten or deleted.
        await Client(world).do("set", items={"a": "b"})
        assert (await Client(world).get())["Items"] == {"a": "b"}


def _with_file(world: World, key: bytes | None) -> None:
    """Load a file key into every server, as a restart would."""
    for server in world.servers:
        assert server.process is not None
        ring = server.process.server.duties.of(KeyRotation)._keyring
        ring.__init__(key)  # type: ignore[misc]


async def test_adding_a_key_file_removes_every_key_from_the_state() -> None:
    kek = bytes(range(32))
    async with running(3) as world:
        await Client(world).do("set", items={"a": "b"})
        await world.write(keyring.ROTATE)
        _with_file(world, kek)
        world.leader.server.duties.of(KeyRotation).look_again()
        await world.until(
            lambda: all(k.wrapped and k.wrapped.provider == "file" for k in world.state.root_keys())
        )
        assert kek not in b"".join(world.leader.state_machine.snapshot()())
        assert (await Client(world).get())["Items"] == {"a": "b"}
        assert len((await world.get(keyring.JWKS))["keys"]) == 2
        # A server without the file cannot read or write, and names the missing key.
        _with_file(world, None)
        with pytest.raises(ConfigError, match="every server needs the same file"):
            await Client(world).get()
        with pytest.raises(ConfigError, match="every server needs the same file"):
            await Client(world).do("set", items={"a": "c"})
        _with_file(world, b"x" * 32)
        with pytest.raises(ConfigError, match="this server's file contains key"):
            await Client(world).get()
        # The failed attempts did no damage.
        _with_file(world, kek)
        assert (await Client(world).get())["Items"] == {"a": "b"}


async def test_leader_wraps_legacy_unwrapped_keys() -> None:
    async with running() as world:
        old = RootKey(key_id="old", signing_key_pem=b"PRIVATE KEY", state="inactive")
        await world.leader.server.core.propose(RootKeyUpsert(key=old))

        def wrapped() -> bool:
            key = world.state.root_key("old")
            return key is not None and key.wrapped is not None

        await world.until(wrapped)
        assert b"PRIVATE KEY" not in b"".join(world.leader.state_machine.snapshot()())
