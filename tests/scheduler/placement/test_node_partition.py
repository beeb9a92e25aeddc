"""Concurrent planners each prefer the nodes in their own lane."""

from collections import Counter

from bench.in_process import START_NS, Cluster, one_group
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.scheduler.placement.node_partition import Lane
from nomadpy.scheduler.schedule import schedule
from nomadpy.simulator.nodes import simulated


def test_equally_full_nodes_score_differently_inside_and_outside_the_lane():
    nodes = simulated("uniform", 20, datacenter="dc1", entropy=SeededEntropy(1))
    cluster, lane = Cluster(nodes, "spread"), Lane(0, 2)
    first = cluster.run(one_group("web", 20, 100, 100, kind="batch"))
    assert set(Counter(alloc.node_id for alloc in first.plan.placements).values()) == {1}
    grown = one_group("web", 30, 100, 100, kind="batch")
    cluster.register(grown)
    decision = schedule(
        cluster.evaluation(grown),
        cluster.store.snapshot(),
        now_ns=START_NS,
        entropy=cluster.entropy,
        lane=lane,
    )
    new = [alloc for alloc in decision.plan.placements if not alloc.create_index]
    assert [lane.weight(alloc.node_id) for alloc in new] == [1.0] * 10
