"""Per-task CPU and memory usage, for recommendations."""

from collections.abc import Iterator

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.autoscaling.recommendation import CPU, MEMORY, Target
from nomadpy.runtime.errors import NomadError
from nomadpy.server.scaling.metric_sources.allocation_usage import NodeCaller, usage_of

_MIB = 1 << 20


async def task_samples(nodes: NodeCaller, alloc: Allocation) -> dict[Target, float]:
    """Return each running task's usage in MHz and MiB, or nothing if the node does not respond."""
    try:
        alloc_usage = await usage_of(nodes, alloc)
    except NomadError, msgspec.MsgspecError:
        return {}
    samples: dict[Target, float] = {}
    for name, task in (alloc_usage.tasks or {}).items():
        used = task.resource_usage
        if used is None or (memory := used.memory_stats) is None:
            continue
        if memory.held > 0:
            samples[_target(alloc, name, MEMORY)] = memory.held / _MIB
            if used.cpu_stats is not None:
                samples[_target(alloc, name, CPU)] = used.cpu_stats.total_ticks
    return samples


def oom_kills(alloc: Allocation) -> Iterator[tuple[Target, int, int]]:
    """Yield each OOM kill's time and memory limit in MiB. Sampling misses tasks that die on startup."""
    for name, state in (alloc.task_states or {}).items():
        if not state.restarts and state.state == "running":
            continue
        tasks = (alloc.allocated_resources.tasks if alloc.allocated_resources else None) or {}
        for event in state.events or ():
            if (event.details or {}).get("oom_killed") == "true" and name in tasks:
                memory = tasks[name].memory
                yield (
                    _target(alloc, name, MEMORY),
                    event.time,
                    max(memory.memory_mb, memory.memory_max_mb),
                )


def _target(alloc: Allocation, task: str, resource: str) -> Target:
    return (alloc.namespace, alloc.job_id, alloc.task_group, task, resource)
