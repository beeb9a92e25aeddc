"""Measure the leader's CPU time for node scaling and recommendations in a large cluster.

python -m bench.sizing [NODES]

Each node has 20 allocations, in jobs of 100 with recommendations enabled. Agent responses are stubbed, so the
recommender's result excludes RPC costs.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from typing import Any, cast

from msgspec.structs import replace

from nomadpy.config.autoscaler import ScaledPool
from nomadpy.daemon.settings import pool_rules
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.models.envelope import Answer
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.scheduler.explain.what_if import World
from nomadpy.scheduler.node_pool_scaling.decide import decide
from nomadpy.scheduler.node_pool_scaling.requests import Pool
from nomadpy.server.autoscaling.recommender import Recommender
from nomadpy.server.core import Core, Replication
from nomadpy.server.settings import AutoscalerSettings, ServerSettings
from nomadpy.simulator.cluster import make_node
from nomadpy.state.engine.store import StateStore
from nomadpy.state.tables import allocs, jobs, nodes

NOW_NS = 1_800_000_000_000_000_000
SAMPLED_S = 15
rng = SeededEntropy("sizing")


def add_nodes(world: World, count: int) -> int:
    """Register identical nodes, and return the MHz per node."""
    model = replace(make_node("n0", "", "", SeededEntropy("node")), status="ready")
    with world.entry() as tx:
        for _ in range(count):
            nodes.register(tx, replace(model, id=rng.uuid()))
    assert model.node_resources is not None
    return model.node_resources.cpu.cpu_shares


def run_job(world: World, name: str, count: int, cpu: int) -> None:
    """Register a job, and run the allocations that fit."""
    task = {
        "Name": "task",
        "Driver": "mock_driver",
        "Resources": {"CPU": cpu, "MemoryMB": 10},
        "ScalingPolicies": [{"Type": "vertical_cpu"}, {"Type": "vertical_mem"}],
    }
    group = {"Name": "group", "Count": count, "EphemeralDisk": {"SizeMB": 10}, "Tasks": [task]}
    raw = {"ID": name, "Update": {"MaxParallel": 0}, "TaskGroups": [group]}
    with world.entry() as tx:
        jobs.register(tx, canonicalize(raw, region="global"))
    world.schedule_job(("default", name))
    with world.entry() as tx:
        placed = tx.allocs_by_job("default", name)
        allocs.update_from_clients(
            tx, [replace(alloc, client_status="running") for alloc in placed]
        )


def decision(label: str, world: World) -> None:
    """Print the cost of one decision when every underutilized node is due for removal."""
    snapshot, rules = world.snapshot(), pool_rules("default", ScaledPool(max=100_000))
    unneeded = {node.id: 0 for node in snapshot.nodes()}
    started_s = time.process_time()
    step, _ = decide(Pool(snapshot, rules, NOW_NS), unneeded, servers=(), entropy=rng)
    message = step.scaling.events[0].message if step else "no step"
    print(f"{label:<28} {time.process_time() - started_s:6.2f} s  {message}")


class Agents:
    """Stubs all nodes and counts the calls."""

    calls = 0

    async def call_node(self, *_: Any, **_named: Any) -> Any:
        """The usage of any allocation."""
        self.calls += 1
        return Answer(
            body=b'{"Tasks":{"task":{"ResourceUsage":{"MemoryStats":{"RSS":9000000},"CpuStats":{}}}}}'
        )


async def sampling(world: World) -> None:
    """Print the recommender's share of a core. It proposes nothing in this time, so it needs no Raft."""
    store, agents = StateStore(), Agents()
    store.replace(world.snapshot())
    core = Core(
        ServerSettings(id="s", name="s", rpc_address=""),
        store,
        cast("Replication", None),
        clock=SystemClock(),
        entropy=rng,
    )
    started_s = time.process_time()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(SAMPLED_S):
            await Recommender(core, AutoscalerSettings(sample_interval_s=0), agents).run()
    share = (time.process_time() - started_s) / SAMPLED_S
    print(f"recommender: {share:.1%} of a core, {agents.calls / SAMPLED_S:.0f} calls a second")


def main(count: int) -> None:
    """Fill a cluster and measure."""
    world = World(StateStore().snapshot(), NOW_NS, rng)
    cpu = add_nodes(world, count) // 20
    for number in range(count // 5):
        run_job(world, f"job-{number}", 100, cpu)
    print(f"{count} nodes, {sum(1 for _ in world.snapshot().allocs())} allocations")
    asyncio.run(sampling(world))
    decision("nothing to do", world)
    add_nodes(world, 2)
    run_job(world, "small", 2, cpu)
    decision("a node can be drained", world)
    run_job(world, "blocked", 500, cpu)
    decision("a job is blocked", world)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 10_000)
