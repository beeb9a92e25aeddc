"""Worlds where jobs may evict each other."""

from typing import Any

from nomadpy.models.cluster.operator import PreemptionConfig
from nomadpy.models.jobs.job import Job
from tests.support.scheduler.scheduling_world import (
    World,
    make_group,
    make_job,
    make_node,
    make_task,
)

ALL = PreemptionConfig(
    system_scheduler_enabled=True,
    sys_batch_scheduler_enabled=True,
    batch_scheduler_enabled=True,
    service_scheduler_enabled=True,
)
NONE = PreemptionConfig()


def sized(
    name: str, priority: int, cpu: int, memory: int = 100, count: int = 1, **fields: Any
) -> Job:
    """Return a one-group job that requests these resources."""
    kind = fields.pop("type", "service")
    group = make_group(count=count, tasks=[make_task(cpu=cpu, memory=memory)], **fields)
    return make_job(name, group, priority=priority, type=kind)


def make_world(*nodes: str, allowed: PreemptionConfig = ALL, **fields: Any) -> World:
    """Return a world with these preemption settings. Nodes default to 4000 MHz and 8 GiB."""
    world = World()
    world.add_nodes(*(make_node(name, **fields) for name in nodes))
    world.configure(scheduler_algorithm="binpack", preemption_config=allowed)
    return world


def evicted(world: World) -> list[str]:
    """Return the names of the evicted allocations."""
    return sorted(a.name for a in world.snapshot.allocs() if a.desired_status == "evict")
