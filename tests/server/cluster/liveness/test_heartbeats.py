"""Heartbeat TTLs, and what happens when they expire."""

import asyncio
from typing import Any

import pytest

from nomadpy.models.calls import NodeHeartbeat
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import nodes
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NotFoundError, PermissionDeniedError
from nomadpy.server.cluster.liveness.eviction_throttle import is_slow
from nomadpy.server.cluster.liveness.heartbeats import OUTDATED_AT_ONCE, Heartbeats
from nomadpy.server.kernel.settings import EvictionPace, ServerSettings
from nomadpy.simulator.loop import SimClock
from tests.support.server.server_world import FakeNode, World, job, running


class RecordingTracker:
    """A heartbeat tracker that records expired nodes and their times."""

    def __init__(self, **settings: float) -> None:
        self.loop = asyncio.get_running_loop()
        self.reported: list[tuple[float, list[str]]] = []
        self.heartbeats = Heartbeats(
            ServerSettings(id="s", name="s", rpc_address="s:1", **settings),  # type: ignore[arg-type]
            self._expired,
            clock=SimClock(self.loop),
            entropy=SeededEntropy("beats"),
        )

    async def _expired(self, nodes: list[str]) -> None:
        self.reported.append((self.loop.time(), nodes))


async def test_ttl_grows_with_the_cluster_and_has_up_to_2x_jitter() -> None:
    few = RecordingTracker().heartbeats
    assert all(10.0 <= few.reset(f"n{number}") <= 20.0 for number in range(100))
    many = RecordingTracker().heartbeats
    for number in range(5000):
        many.reset(f"n{number}")
    ttls = [many.reset(f"n{number}") for number in range(200)]
    assert 100.0 <= min(ttls) < 110.0
    assert 190.0 < max(ttls) <= 200.0


async def test_repeated_heartbeats_count_a_node_once() -> None:
    beats = RecordingTracker(heartbeats_per_second=1.0, heartbeat_min_ttl_s=0.0).heartbeats
    ttls = [beats.reset("only") for _ in range(50)]
    assert len(beats) == 1
    assert all(1.0 <= ttl <= 2.0 for ttl in ttls)


async def test_node_expires_once_after_its_ttl_and_grace_period() -> None:
    world = RecordingTracker(heartbeat_grace_s=5.0)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(world.heartbeats.run())
        ttl = world.heartbeats.reset("n")
        await asyncio.sleep(ttl + 4.9)
        assert world.reported == []
        await asyncio.sleep(100.0)
        task.cancel()
    ((timestamp, nodes),) = world.reported
    assert nodes == ["n"]
    assert timestamp == pytest.approx(ttl + 5.0)


async def test_outdated_deadlines_are_dropped_in_steps() -> None:
    world = RecordingTracker()
    many = [f"n{number}" for number in range(4 * OUTDATED_AT_ONCE)]
    world.heartbeats.restore([*many, "silent"])
    for node_id in many:
        world.heartbeats.forget(node_id)
    task = asyncio.create_task(world.heartbeats.run())
    await asyncio.sleep(0)
    assert len(world.heartbeats._heap) == 3 * OUTDATED_AT_ONCE + 1
    await asyncio.sleep(1000)
    task.cancel()
    assert [nodes for _, nodes in world.reported] == [["silent"]]


async def test_heartbeats_keep_a_node_alive_and_a_forgotten_one_is_never_reported() -> None:
    world = RecordingTracker()
    async with asyncio.TaskGroup() as group:
        task = group.create_task(world.heartbeats.run())
        world.heartbeats.reset("forgotten")
        world.heartbeats.forget("forgotten")
        for _ in range(30):
            await asyncio.sleep(world.heartbeats.reset("alive"))
        assert world.reported == []
        task.cancel()
    assert len(world.heartbeats) == 1


async def test_new_leader_uses_the_failover_ttl_until_the_first_heartbeat() -> None:
    world = RecordingTracker(heartbeat_failover_ttl_s=300.0)
    world.heartbeats.restore(["a", "b"])
    async with asyncio.TaskGroup() as group:
        task = group.create_task(world.heartbeats.run())
        await asyncio.sleep(250.0)
        # A heartbeat returns one node to the normal, shorter TTL.
        ttl = world.heartbeats.reset("a")
        await asyncio.sleep(200.0)
        task.cancel()
    expired_at = {nodes[0]: timestamp for timestamp, nodes in world.reported}
    assert expired_at == {"a": pytest.approx(260.0 + ttl), "b": pytest.approx(300.0)}


async def test_many_nodes_that_fall_silent_together_are_all_reported() -> None:
    world = RecordingTracker()
    for number in range(350):
        world.heartbeats.reset(f"n{number:03}")
    async with asyncio.TaskGroup() as group:
        task = group.create_task(world.heartbeats.run())
        await asyncio.sleep(60.0)
        task.cancel()
    names = [name for _, nodes in world.reported for name in nodes]
    assert sorted(names) == [f"n{number:03}" for number in range(350)]


# -- on a cluster -----------------------------------------------------------------------------------------

SHORT: dict[str, Any] = {
    "heartbeat_min_ttl_s": 2.0,
    "heartbeat_grace_s": 3.0,
    "heartbeat_failover_ttl_s": 30.0,
}


def node_of(world: World, node_id: str) -> Node:
    node = world.state.node(node_id)
    assert node is not None
    return node


async def test_a_silent_node_goes_down_and_its_work_moves() -> None:
    async with running(**SHORT) as world:
        first = await world.node("n0")
        await world.register(job())
        await world.settled()
        await first.obey()
        (lost,) = first.wanted()
        second = await world.node("n1")
        loop = asyncio.get_running_loop()
        start = loop.time()
        while node_of(world, first.id).status != "down":
            assert loop.time() - start < 8.0
            await second.heartbeat()
            await asyncio.sleep(0.5)
        assert loop.time() - start > 4.0
        events = node_of(world, first.id).events or []
        assert events[-1].message == "Node heartbeat missed"
        await world.settled()
        assert world.state.alloc(lost.id).client_status == "lost"  # type: ignore[union-attr]
        (moved,) = second.wanted()
        assert (moved.previous_allocation, moved.name) == (lost.id, lost.name)


@pytest.mark.parametrize(
    ("silent", "nodes", "slow"),
    [
        (2, 2, False),
        (1, 3, False),
        (2, 3, True),
        (2, 4, False),
        (10, 19, True),
        (6, 20, False),
        (7, 20, True),
        (1, 1000, False),
        (301, 1000, True),
    ],
)
def test_throttling_needs_a_share_of_a_large_cluster_or_most_of_a_small_one(
    silent: int, nodes: int, slow: bool
) -> None:
    assert is_slow(EvictionPace(), silent=silent, nodes=nodes) is slow


async def test_nodes_that_return_from_a_mass_outage_keep_their_work() -> None:
    pace = EvictionPace(min_nodes=10, interval_s=5.0)
    async with running(**SHORT, eviction_pace=pace) as world:
        fleet = [await world.node(f"n{number}") for number in range(12)]
        await world.register(job(count=12, cpu=600))
        await world.settled()
        for node in fleet:
            await node.obey()
        before = {alloc.id: alloc.node_id for alloc in world.state.allocs()}
        cut, others = fleet[:8], fleet[8:]

        async def send_heartbeats(nodes: list[FakeNode], seconds: int) -> None:
            for _ in range(seconds):
                for node in nodes:
                    await node.heartbeat()
                await asyncio.sleep(1.0)

        # Every TTL has expired, but only two nodes are marked down.
        await send_heartbeats(others, 18)
        down = [node for node in cut if node_of(world, node.id).status == "down"]
        assert 1 <= len(down) <= 3
        event = (node_of(world, down[0].id).events or [])[-1]
        assert event.message == "Node heartbeat missed"
        assert event.details is not None
        assert int(event.details["silent_nodes"]) >= 5
        await send_heartbeats(fleet, 20)
        await world.settled()
        assert all(node_of(world, node.id).status == "ready" for node in fleet)
        lost = {node.id for node in down}
        kept = {a.id for a in world.state.allocs() if a.desired_status == "run"}
        assert {i for i, node_id in before.items() if node_id not in lost} <= kept
        # A single silent node is still marked down immediately.
        await send_heartbeats(fleet[1:], 8)
        assert node_of(world, fleet[0].id).status == "down"


async def test_a_node_that_comes_back_is_ready_again_and_its_system_jobs_are_placed() -> None:
    async with running(**SHORT) as world:
        node = await world.node()
        await world.until(lambda: node_of(world, node.id).status == "down", "the node's end")
        await world.register(job("everywhere", Type="system"))
        await world.settled()
        assert node.wanted() == []
        reply = await node.heartbeat()
        assert reply.eval_ids
        assert reply.ttl_ns >= 2e9
        assert node_of(world, node.id).status == "ready"
        await world.settled()
        assert len(node.wanted()) == 1


async def test_an_agent_that_leaves_is_down_immediately_and_not_reported_later() -> None:
    async with running(**SHORT) as world:
        node = await world.node()
        reply = await node.heartbeat("down")
        assert reply.ttl_ns == 0
        assert node_of(world, node.id).status == "down"
        events = node_of(world, node.id).events
        await asyncio.sleep(30)
        assert node_of(world, node.id).events == events


async def test_nodes_get_the_failover_ttl_after_an_election() -> None:
    async with running(3, **SHORT) as world:
        node = await world.node()
        await world.caught_up()
        await world.leading.crash(power=False)
        await world.has_leader()
        await asyncio.sleep(20)
        assert node_of(world, node.id).status == "ready"
        await world.until(lambda: node_of(world, node.id).status == "down", "its end")


async def test_a_heartbeat_needs_the_secret_of_a_node_that_is_known() -> None:
    async with running() as world:
        node = await world.node()
        for secret in ("", "wrong"):
            request = NodeHeartbeat(node_id=node.id, secret_id=secret, status="ready")
            with pytest.raises(PermissionDeniedError):
                await world.call(nodes.HEARTBEAT, request)
        request = NodeHeartbeat(node_id="x" * 36, secret_id="s", status="ready")
        with pytest.raises(NotFoundError):
            await world.call(nodes.HEARTBEAT, request)


async def test_a_node_whose_work_may_outlive_a_disconnection_is_disconnected_and_reconciled() -> (
    None
):
    async with running(**SHORT) as world:
        first = await world.node("n0")
        await world.register(job(group={"Disconnect": {"LostAfter": 600_000_000_000}}))
        await world.settled()
        await first.obey()
        (kept,) = first.wanted()
        second = await world.node("n1")
        while node_of(world, first.id).status == "ready":
            await second.heartbeat()
            await asyncio.sleep(0.5)
        assert node_of(world, first.id).status == "disconnected"
        await world.settled()
        assert world.state.alloc(kept.id).client_status == "unknown"  # type: ignore[union-attr]
        assert len(second.wanted()) == 1
        await second.obey()
        # It is back, and says that its task never stopped.
        await first.heartbeat()
        await first.report(kept, status="running")
        await world.settled()
        assert node_of(world, first.id).status == "ready"
        assert len(first.wanted() + second.wanted()) == 1
