"""Report the CPU and memory that blocked evaluations are waiting for, by job and by exhausted
nodes.

The gauges are `nomad.nomad.blocked_evals.*`, in MHz and MiB. Each task counts once, regardless
of how many instances are waiting. See collect.py for the number of blocked evaluations.
"""

import collections
from collections.abc import Iterable

from nomadpy.models.nodes.node import DEFAULT_POOL
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.runtime.metrics import Registry


class BlockedGauges:
    """Gauges for the currently blocked evaluations."""

    def __init__(self, registry: Registry) -> None:
        name = "nomad.nomad.blocked_evals"
        self._jobs = registry.table(f"{name}.job.cpu", f"{name}.job.memory")
        self._nodes = registry.table(f"{name}.cpu", f"{name}.memory")

    def update(self, blocked: Iterable[Evaluation]) -> None:
        """Update the gauges from the blocked evaluations. Each job has at most one."""
        jobs = set()
        nodes: dict[tuple[str, str, str], list[float]] = collections.defaultdict(lambda: [0, 0])
        for evaluation in blocked:
            metrics = (evaluation.failed_tg_allocs or {}).values()
            requested = [
                resources for m in metrics for resources in (m.resources_exhausted or {}).values()
            ]
            if not requested:
                continue
            cpu = sum(resources.cpu or 0 for resources in requested)
            memory_mb = sum(resources.memory_mb or 0 for resources in requested)
            key = (evaluation.namespace, evaluation.job_id)
            jobs.add(key)
            self._jobs.put(key, {"namespace": key[0], "job": key[1]}, [cpu, memory_mb])
            datacenters = {name for m in metrics for name in m.nodes_available or ()}
            classes = {name for m in metrics for name in m.class_exhausted or ()}
            pool = max(m.node_pool for m in metrics) or DEFAULT_POOL
            for datacenter in sorted(datacenters):
                for node_class in sorted(classes) or [""]:
                    total = nodes[datacenter, node_class, pool]
                    total[0] += cpu
                    total[1] += memory_mb
        self._jobs.keep(jobs)
        for row_key, total in nodes.items():
            labels = {"datacenter": row_key[0], "node_class": row_key[1], "node_pool": row_key[2]}
            self._nodes.put(row_key, labels, total)
        self._nodes.keep(nodes)
