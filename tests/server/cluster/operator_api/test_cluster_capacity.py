"""Total and allocated cluster capacity."""

import msgspec

from nomadpy.models.nodes.node import DrainStrategy
from nomadpy.models.quotas import usage
from nomadpy.server.cluster.operator_api.cluster_capacity import cluster_capacity
from tests.support.scheduler.scheduling_world import make_node


def test_only_nodes_that_are_ready_have_capacity() -> None:
    nodes = [
        make_node("a", cpu=4000, memory=8000),
        make_node("b", cpu=2000, memory=4000, drain_strategy=DrainStrategy()),
        make_node("c", scheduling_eligibility="ineligible", cpu=1000, memory=1000),
        msgspec.structs.replace(make_node("d"), status="down"),
    ]
    used = {usage.CPU: 1500, usage.MEMORY: 900, usage.ALLOCATIONS: 3}
    capacity = cluster_capacity(nodes, used)
    assert (capacity.nodes, capacity.ready, capacity.eligible, capacity.draining) == (4, 3, 2, 1)
    assert (capacity.cpu, capacity.memory_mb) == (7000, 13000)
    assert (capacity.cpu_allocated, capacity.memory_allocated_mb, capacity.allocations) == (
        1500,
        900,
        3,
    )


def test_whole_cores_count_with_their_clock_rate() -> None:
    capacity = cluster_capacity([make_node("a", cpu=4000)], {usage.CORES: 3})
    assert capacity.cpu_allocated == 3000
