"""Membership changes in a running cluster: joining, promotion, removal and rejoining."""

import asyncio
import json
import logging

import pytest

from nomadpy.models.calls import AutopilotConfigWrite, Write
from nomadpy.models.cluster.operator import AutopilotConfiguration
from nomadpy.rpc.methods import operator, servers
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from tests.support.server.server_world import World, WorldServer, job, running

FAST_SETTINGS = AutopilotConfiguration(
    cleanup_dead_servers=True, max_trailing_logs=250, server_stabilization_time="3s"
)


async def settings(world: World, config: AutopilotConfiguration = FAST_SETTINGS) -> None:
    await world.call(operator.SET_AUTOPILOT_CONFIGURATION, AutopilotConfigWrite(config=config))


async def add_server(world: World) -> WorldServer:
    """Start one more server."""
    server = WorldServer(world.cluster, len(world.servers), {})
    world.cluster.servers.append(server)
    await server.start()
    return server


def voters(world: World) -> set[str]:
    return {peer.name for peer, votes in world.leader.raft.peers() if votes}


def learners(world: World) -> set[str]:
    return {peer.name for peer, votes in world.leader.raft.peers() if not votes}


async def test_a_new_leader_is_healthy_before_autopilot_takes_its_first_step(monkeypatch) -> None:
    monkeypatch.setattr("nomadpy.server.cluster.peers.autopilot.STEP_S", 3600.0)
    async with running() as world:
        health = await world.get(operator.AUTOPILOT_HEALTH)
        assert health["Healthy"]
        assert [server["Healthy"] for server in health["Servers"]] == [True]


async def wait_for_voters(world: World, names: set[str]) -> None:
    def poll() -> bool:
        return all(
            {p.name for p, votes in s.process.raft.peers() if votes} == names
            for s in world.cluster.live()
            if s.process is not None
        )

    await world.until(poll, f"{names} to vote", seconds=120)


async def test_new_server_joins_as_a_learner_and_is_then_promoted() -> None:
    async with running(3) as world:
        await settings(world)
        await world.register(job("web"))
        server = await add_server(world)
        await world.until(lambda: learners(world) == {"s3"}, "the learner")
        assert voters(world) == {"s0", "s1", "s2"}
        await wait_for_voters(world, {"s0", "s1", "s2", "s3"})
        assert learners(world) == set()
        await world.caught_up()
        assert server.process is not None
        assert server.process.store.snapshot().job("default", "web") is not None
        configuration = await world.get(operator.RAFT_CONFIGURATION)
        assert [s["Voter"] for s in configuration["Servers"]] == [True] * 4
        assert configuration["Index"] > 0


async def test_a_single_server_grows_to_three() -> None:
    async with running(1) as world:
        await settings(world)
        await add_server(world)
        await add_server(world)
        await wait_for_voters(world, {"s0", "s1", "s2"})
        first = world.leading
        await first.crash(power=True)
        await world.has_leader()
        await world.register(job("after"))


async def test_removed_server_can_rejoin_only_as_a_new_server() -> None:
    async with running(3) as world:
        await settings(world)
        victim = next(s for s in world.servers if s is not world.leading)
        await world.call(operator.REMOVE_PEER, Write(id=victim.id))
        assert victim.name not in voters(world)
        await victim.crash(power=False)
        await victim.start()
        before = world.leader.raft.configuration_index
        await asyncio.sleep(30.0)
        assert world.leader.raft.configuration_index == before
        await victim.lose_disk()
        await victim.start()
        await wait_for_voters(world, {"s0", "s1", "s2"})


async def test_host_that_lost_its_disk_replaces_its_old_entry() -> None:
    async with running(3) as world:
        await settings(world)
        lost = next(s for s in world.servers if s is not world.leading)
        old = lost.id
        await lost.lose_disk()
        await lost.start()
        await wait_for_voters(world, {"s0", "s1", "s2"})
        assert old in world.leader.raft.removed


async def test_claiming_another_servers_address_does_not_remove_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with running(3) as world:
        await settings(world)
        copied = next(s for s in world.servers if s is not world.leading)
        claimant = WorldServer(world.cluster, 3, {"rpc_address": copied.address})
        world.cluster.servers.append(claimant)
        with caplog.at_level(logging.ERROR):
            await claimant.start()
            for _ in range(60):
                await asyncio.sleep(0.5)
                assert voters(world) == {"s0", "s1", "s2"}
                assert claimant.id not in {peer.id for peer, _ in world.leader.raft.peers()}
                statuses = {m.hello.name: m.status for m in world.leader.server.members.all()}
                assert statuses == {"s0": "alive", "s1": "alive", "s2": "alive"}
        logged = [str(getattr(r, "fields", {})) for r in caplog.records]
        # Each of the others once, and the claimant itself.
        assert any(f"{copied.name} is already using {copied.address}" in line for line in logged)
        assert len(logged) < 10


async def test_a_server_that_is_down_keeps_its_vote_when_another_claims_its_address() -> None:
    async with running(3) as world:
        await settings(world)
        down = next(s for s in world.servers if s is not world.leading)
        await down.crash(power=True)
        await asyncio.sleep(8)
        claimant = WorldServer(world.cluster, 3, {"rpc_address": down.address})
        world.cluster.servers.append(claimant)
        await claimant.start()
        await asyncio.sleep(20)
        assert voters(world) == {"s0", "s1", "s2"}
        await down.start()
        await asyncio.sleep(5)
        statuses = {m.hello.name: m.status for m in world.leader.server.members.all()}
        assert statuses == {"s0": "alive", "s1": "alive", "s2": "alive"}


async def test_servers_that_all_come_back_at_other_addresses_find_each_other() -> None:
    """All machines restart with new addresses, to which the names in retry_join resolve."""
    async with running(3) as world:
        await world.register(job("web"))
        await world.caught_up()
        for server in world.servers:
            await server.crash(power=True)
        for server in world.servers:
            assert isinstance(server, WorldServer)
            server.name = f"moved{server.number}"
            server.changes = {"retry_join": [f"moved{n}:4647" for n in range(3)]}
        for server in world.servers:
            await server.start()
        await world.has_leader()
        await world.register(job("after"))
        assert world.state.job("default", "web") is not None

        def addresses() -> set[str]:
            return {peer.address for peer, votes in world.leader.raft.peers() if votes}

        await world.until(lambda: addresses() == {f"moved{n}:4647" for n in range(3)})


async def test_leader_is_removed_by_its_successor() -> None:
    async with running(3) as world:
        victim = world.leading
        await world.call(operator.REMOVE_PEER, Write(flags={"address": victim.address}))
        await world.has_leader(not_=victim.process)
        assert voters(world) == {"s0", "s1", "s2"} - {victim.name}


async def test_a_removal_that_would_leave_no_live_majority_is_rejected() -> None:
    async with running(3) as world:
        await settings(world, AutopilotConfiguration(cleanup_dead_servers=False))
        dead, alive = (s for s in world.servers if s is not world.leading)
        await dead.crash(power=False)
        await asyncio.sleep(8.0)
        with pytest.raises(ConflictError, match="without a quorum"):
            await world.call(operator.REMOVE_PEER, Write(id=alive.id))
        await world.call(operator.REMOVE_PEER, Write(id=dead.id))
        assert dead.name not in voters(world)


async def test_request_must_name_exactly_one_existing_peer() -> None:
    async with running(1) as world:
        with pytest.raises(InvalidRequestError):
            await world.call(operator.REMOVE_PEER, Write())
        with pytest.raises(NotFoundError, match="nobody"):
            await world.call(operator.REMOVE_PEER, Write(id="nobody"))
        with pytest.raises(InvalidRequestError, match="last server"):
            await world.call(servers.LEAVE, Write(id=world.servers[0].id))


async def test_leadership_transfers_to_the_requested_server() -> None:
    async with running(3) as world:
        to = next(s for s in world.servers if s is not world.leading)
        response = await world.call(operator.TRANSFER_LEADERSHIP, Write(id=to.id))
        assert json.loads(response.body)["To"]["ID"] == to.id
        await world.until(lambda: world.leading is to, "the new leader")


async def test_a_dead_server_is_cleaned_up_while_a_majority_stays() -> None:
    async with running(3) as world:
        await settings(world)
        dead = next(s for s in world.servers if s is not world.leading)
        await dead.crash(power=False)
        await world.until(lambda: dead.name not in voters(world), "the clean-up", seconds=120)
        await dead.start()
        await wait_for_voters(world, {"s0", "s1", "s2"})


@pytest.mark.slow
async def test_min_quorum_keeps_dead_servers() -> None:
    async with running(3) as world:
        await settings(
            world,
            AutopilotConfiguration(
                cleanup_dead_servers=True, min_quorum=3, server_stabilization_time="3s"
            ),
        )
        dead = next(s for s in world.servers if s is not world.leading)
        await dead.crash(power=False)
        await asyncio.sleep(200.0)
        assert dead.name in voters(world)


async def test_server_that_leaves_can_rejoin_with_the_same_id() -> None:
    async with running(3) as world:
        await settings(world)
        departing = next(s for s in world.servers if s is not world.leading)
        assert departing.process is not None
        await departing.process.server.leave()
        assert departing.name not in voters(world)
        await departing.crash(power=False)
        await departing.start()
        await wait_for_voters(world, {"s0", "s1", "s2"})


async def test_a_leader_that_leaves_hands_over_first() -> None:
    async with running(3) as world:
        departing = world.leading
        assert departing.process is not None
        await departing.process.server.leave()
        await world.has_leader(not_=departing.process)
        assert voters(world) == {"s0", "s1", "s2"} - {departing.name}
