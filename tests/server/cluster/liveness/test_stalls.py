"""A server does not mistake its own event loop stall for a node or leader failure."""

import asyncio
from typing import Any

from nomadpy.runtime.event_loop.loop_clock import LoopClock
from nomadpy.simulator.loop import SimClock
from tests.support.server.server_world import FakeNode, World, running


def stall(seconds: float) -> None:
    """Let virtual time pass while no task runs, as when one call keeps the event loop busy."""
    loop: Any = asyncio.get_running_loop()
    loop._jump.now += seconds


async def test_loop_clock_pauses_during_a_stall() -> None:
    real = SimClock(asyncio.get_running_loop())
    clock = LoopClock(real)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(clock.run())
        await asyncio.sleep(3.0)
        before_s = clock.monotonic()
        assert before_s == real.monotonic()
        stall(20.0)
        assert clock.monotonic() - before_s < 0.2
        await asyncio.sleep(1.0)
        assert 1.0 <= clock.monotonic() - before_s < 1.2
        running.cancel()
    assert clock.monotonic() - before_s < 1.2


async def test_a_stall_marks_no_node_down_and_unseats_no_leader() -> None:
    async with running(
        3, heartbeat_min_ttl_s=2.0, heartbeat_grace_s=3.0, heartbeat_failover_ttl_s=30.0
    ) as world:
        node = await world.node()
        await send_heartbeats(world, node, 3)
        leader, term = world.leader, world.leader.raft.term
        for number in range(5):
            # At several moments between two heartbeats of the leader.
            await asyncio.sleep(0.02 * number)
            stall(20.0)
            await send_heartbeats(world, node, 3)
        assert world.leader is leader
        assert leader.raft.term == term
        events = getattr(world.state.node(node.id), "events", None) or []
        assert [event.message for event in events] == ["Node registered"]


async def send_heartbeats(world: World, node: FakeNode, times: int) -> None:
    """The node's heartbeats come a second after a stall: before that, they wait in the sockets."""
    for _ in range(times):
        await asyncio.sleep(1.0)
        await node.heartbeat()
