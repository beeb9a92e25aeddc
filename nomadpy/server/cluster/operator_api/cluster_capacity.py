"""Compute the cluster's total and allocated capacity. Pure.

Allocated capacity comes from the totals that the state maintains for quotas, so the cost is
independent of the number of allocations.
"""

from collections.abc import Iterable

from nomadpy.models.cluster.operator import ClusterCapacity
from nomadpy.models.nodes.node import Node
from nomadpy.models.quotas import usage
from nomadpy.models.quotas.usage import Use
from nomadpy.scheduler.capacity.fit import capacity


def cluster_capacity(nodes: Iterable[Node], taken: Use) -> ClusterCapacity:
    """Compute the totals. `taken` is the usage of all namespaces; reserved cores count at the mean
    clock rate.
    """
    total = ready = eligible = draining = cpu = memory_mb = cores = core_mhz = 0
    for node in nodes:
        total += 1
        draining += node.drain_strategy is not None
        if node.status != "ready":
            continue
        ready += 1
        eligible += node.scheduling_eligibility != "ineligible"
        node_capacity = capacity(node)
        cpu += node_capacity.cpu
        memory_mb += node_capacity.memory_mb
        cores += len(node_capacity.cores)
        core_mhz += len(node_capacity.cores) * node_capacity.mhz_per_core
    whole_cores = taken.get(usage.CORES, 0) * core_mhz // cores if cores else 0
    return ClusterCapacity(
        nodes=total,
        ready=ready,
        eligible=eligible,
        draining=draining,
        allocations=taken.get(usage.ALLOCATIONS, 0),
        cpu=cpu,
        cpu_allocated=taken.get(usage.CPU, 0) + whole_cores,
        memory_mb=memory_mb,
        memory_allocated_mb=taken.get(usage.MEMORY, 0),
    )
