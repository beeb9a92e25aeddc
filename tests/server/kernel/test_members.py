"""Server discovery, bootstrapping and failure detection."""

import asyncio
import logging
from typing import Any

import pytest

from nomadpy.models.calls import Read, ServerAddress, ServerHello
from nomadpy.rpc.methods import status
from nomadpy.runtime.errors import (
    AddressError,
    ConfigError,
    ConflictError,
    NoLeaderError,
    NomadError,
)
from nomadpy.server.kernel.members import (
    FAILED_AFTER_S,
    HELLO_INTERVAL_S,
    HELLO_TIMEOUT_S,
    Members,
)
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.simulator.loop import SimClock
from tests.support.server.server_world import World, WorldServer, body, job, running


def statuses(world: World, number: int) -> dict[str, str]:
    """Return one server's view of all member statuses."""
    process = world.servers[number].process
    assert process is not None
    return {m.hello.name: m.status for m in process.server.members.all()}


def configured(world: World, number: int) -> list[str]:
    process = world.servers[number].process
    assert process is not None
    return sorted(server.name for server in process.configuration())


async def test_three_servers_that_know_each_other_form_one_cluster_of_three() -> None:
    async with running(3, form=False) as world:
        for server in world.servers:
            await server.start()
            # Regardless of the delay between their starts.
            await asyncio.sleep(7)
        await world.has_leader()
        await asyncio.sleep(2)
        for number in range(3):
            assert configured(world, number) == ["s0", "s1", "s2"]
            assert set(statuses(world, number).values()) == {"alive"}
        assert sum(s.process.raft.is_leader for s in world.servers if s.process) == 1


async def test_too_few_servers_do_not_bootstrap() -> None:
    async with running(3, form=False) as world:
        for server in world.servers[:2]:
            await server.start()
        await asyncio.sleep(30)
        assert world.cluster.leader() is None
        assert configured(world, 0) == []
        process = world.servers[0].process
        assert process is not None
        with pytest.raises(NoLeaderError):
            await world.register(job("web"), at=process)
        # The third one completes them.
        await world.servers[2].start()
        await world.has_leader()


async def test_mismatched_bootstrap_expect_prevents_bootstrap() -> None:
    async with running(3, form=False) as world:
        outlier = world.servers[2]
        assert isinstance(outlier, WorldServer)
        outlier.changes = {**outlier.changes, "bootstrap_expect": 5}
        for server in world.servers:
            await server.start()
        await asyncio.sleep(20)
        assert world.cluster.leader() is None
        assert [configured(world, number) for number in range(3)] == [[], [], []]


async def test_too_many_servers_do_not_bootstrap_and_log_why(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with running(4, form=False, bootstrap_expect=3) as world:
        with caplog.at_level(logging.ERROR):
            for server in world.servers:
                await server.start()
            await asyncio.sleep(20)
        assert world.cluster.leader() is None
        assert all(configured(world, number) == [] for number in range(4))
        messages = [r.getMessage() for r in caplog.records if "bootstrap_expect" in r.getMessage()]
        # Once each, not every second.
        assert 4 <= len(messages) <= 8


async def test_server_that_missed_the_bootstrap_is_still_a_member() -> None:
    async with running(3, form=False) as world:
        for server in world.servers:
            await server.start()
        late = world.servers[2]
        await world.until(
            lambda: set(statuses(world, 0)) == set(statuses(world, 2)) == {"s0", "s1", "s2"},
            "all to be known",
        )
        # It stops just before the others bootstrap, and returns afterward.
        await late.crash(power=True)
        await asyncio.sleep(10)
        await late.start()
        await world.has_leader()
        await world.until(lambda: configured(world, 2) == ["s0", "s1", "s2"], "its list")
        await world.register(job("web"))
        await world.caught_up()
        assert late.process is not None
        assert late.process.store.snapshot().job("default", "web") is not None


async def test_single_server_bootstraps_alone() -> None:
    async with running(1) as world:
        assert configured(world, 0) == ["s0"]
        assert body(await world.call(status.LEADER, Read())) == "s0:4647"
        assert body(await world.call(status.PEERS, Read())) == ["s0:4647"]


async def test_a_server_that_falls_silent_is_failed_and_one_that_returns_is_alive() -> None:
    async with running(3) as world:
        await asyncio.sleep(2)
        gone = world.servers.index(next(s for s in world.servers if s is not world.leading))
        other = next(n for n in range(3) if n != gone)
        await world.servers[gone].crash(power=False)
        await asyncio.sleep(4)
        assert statuses(world, other)[f"s{gone}"] == "alive"
        await asyncio.sleep(4)
        assert statuses(world, other)[f"s{gone}"] == "failed"
        members = body(await world.call(status.MEMBERS, Read()))["Members"]
        assert {m["Name"]: m["Status"] for m in members}[f"s{gone}.global"] == "failed"
        # Agents get only live servers, with the leader first.
        known = world.leader.server.members.addresses()
        assert [known[0].name, len(known)] == [world.leading.name, 2]
        await world.servers[gone].start()
        await asyncio.sleep(3)
        assert statuses(world, other)[f"s{gone}"] == "alive"


async def test_a_host_without_power_does_not_make_live_servers_look_failed() -> None:
    async with running(3) as world:
        await asyncio.sleep(2)
        gone = next(s for s in world.servers if s is not world.leading)
        await gone.crash(power=True)
        live = [n for n, server in enumerate(world.servers) if server is not gone]
        for _ in range(300):
            await asyncio.sleep(0.1)
            for number in live:
                actual_statuses = statuses(world, number)
                assert {actual_statuses[f"s{n}"] for n in live} == {"alive"}
        assert statuses(world, live[0])[gone.name] == "failed"


async def test_force_left_server_stays_left_until_it_makes_contact() -> None:
    async with running(3) as world:
        await asyncio.sleep(2)
        gone = next(s for s in world.servers if s is not world.leading)
        members = world.leader.server.members
        await gone.crash(power=False)
        await asyncio.sleep(8)
        members.force_leave(f"{gone.name}.global", prune=False)
        members.force_leave("nobody", prune=False)
        by_name = {m.hello.name: m.status for m in members.all()}
        assert by_name[gone.name] == "left"
        await asyncio.sleep(3)
        assert {m.hello.name: m.status for m in members.all()}[gone.name] == "left"
        await gone.start()
        await asyncio.sleep(3)
        assert {m.hello.name: m.status for m in members.all()}[gone.name] == "alive"


async def test_a_pruned_server_is_forgotten_until_it_returns_even_if_others_list_it() -> None:
    async with running(3) as world:
        await asyncio.sleep(2)
        gone = next(s for s in world.servers if s is not world.leading)
        await gone.crash(power=False)
        await asyncio.sleep(8)
        members = world.leader.server.members
        members.force_leave(gone.name, prune=True)
        await asyncio.sleep(3)
        assert gone.name not in {m.hello.name for m in members.all()}
        await gone.start()
        await asyncio.sleep(3)
        assert {m.hello.name: m.status for m in members.all()}[gone.name] == "alive"
        assert not members.pruned


async def test_server_in_another_region_is_not_a_member() -> None:
    async with running(1) as world:
        foreign = ServerHello(
            id="x",
            name="far",
            region="elsewhere",
            datacenter="dc1",
            rpc="far:1",
            http="",
            version="1",
        )
        members = world.leader.server.members
        reply = members.handle_hello(foreign)
        assert reply.me.name == "s0"
        assert [m.hello.name for m in members.all()] == ["s0"]


# -- one server with fake peers --------------------------------------------------------------------


class FakeRaft:
    initialized = False
    leader = None
    last_index = 0
    term = 0
    removed: frozenset[str] = frozenset()


class FakeCore:
    def __init__(self, settings: ServerSettings) -> None:
        self.settings = settings
        self.raft = FakeRaft()


class Silence:
    def __init__(self, error: NomadError) -> None:
        self.error = error

    async def call(self, *_: Any, **__: Any) -> Any:
        raise self.error


class SingleServer:
    """One server's member list, fed manually with peers."""

    def __init__(
        self,
        expect: int = 3,
        *,
        join: str = "",
        error: NomadError = NoLeaderError("nobody there"),  # noqa: B008
    ) -> None:
        self.started: list[list[str]] = []
        self.fails = False
        settings = ServerSettings(
            id="a",
            name="a",
            rpc_address="a:1",
            bootstrap_expect=expect,
            retry_join=[join] if join else [],
        )
        self.core = FakeCore(settings)
        self.members = Members(
            self.core,  # type: ignore[arg-type]
            Silence(error),
            self._bootstrap,
            lambda: [],
            clock=SimClock(asyncio.get_running_loop()),
        )

    async def _bootstrap(self, servers: list[ServerAddress]) -> None:
        if self.fails:
            self.core.raft.initialized = True
            raise ConflictError("raft: this server already has a configuration")
        self.started.append([s.id for s in servers])
        self.core.raft.initialized = True

    def receive_hello(self, name: str, *, known: str = "abc", **fields: Any) -> None:
        self.members.handle_hello(
            ServerHello(
                id=name,
                name=name,
                region="global",
                datacenter="dc1",
                http="",
                version="1",
                known=list(known),
                **{"expect": 3, "rpc": f"{name}:1", **fields},
            )
        )

    async def live(self, seconds: float) -> None:
        try:
            async with asyncio.timeout(seconds):
                await self.members.run()
        except TimeoutError:
            return


async def test_all_servers_bootstrap_from_the_same_ordered_list() -> None:
    single = SingleServer()
    single.receive_hello("c")
    single.receive_hello("b")
    await single.live(2)
    assert single.started == [["a", "b", "c"]]


@pytest.mark.parametrize(
    "other",
    [
        {"known": "ab"},
        {"known": "abcd"},
        {"expect": 1},
        {"initialized": True, "configuration": [ServerAddress(name="c", rpc="c:1", id="c")]},
    ],
)
async def test_no_server_bootstraps_while_views_differ(other: dict[str, Any]) -> None:
    single = SingleServer()
    single.receive_hello("b")
    single.receive_hello("c", **other)
    await single.live(10)
    assert single.started == []


async def test_server_that_expects_peers_never_bootstraps_alone() -> None:
    single = SingleServer(expect=0)
    await single.live(10)
    assert single.started == []


async def test_concurrently_received_configuration_is_not_an_error() -> None:
    single = SingleServer()
    single.fails = True
    single.receive_hello("b")
    single.receive_hello("c")
    await single.live(5)
    assert single.core.raft.initialized


async def test_server_with_a_mistyped_join_address_waits_and_logs_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    single = SingleServer(
        expect=1, join="node-b..example:4647", error=AddressError("not a valid host name")
    )
    await single.live(10)
    assert single.started == []
    assert len([r for r in caplog.records if "is not responding" in r.getMessage()]) == 1
    # An address that is only down or unusable from here does not block the first server.
    for error in (NoLeaderError("nobody there"), ConfigError("not a loopback address")):
        first = SingleServer(expect=1, join="node-b:4647", error=error)
        await first.live(10)
        assert first.started == [["a"]]


async def test_servers_with_the_same_address_do_not_bootstrap() -> None:
    for claimed in ("b:1", "a:1"):
        single = SingleServer()
        single.receive_hello("b", rpc="b:1")
        single.receive_hello("c", rpc=claimed)
        await single.live(10)
        assert single.started == []


def test_one_lost_hello_is_not_a_failure() -> None:
    assert HELLO_INTERVAL_S + HELLO_TIMEOUT_S < FAILED_AFTER_S
