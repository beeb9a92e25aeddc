"""Nodes with outside load, and generated clusters and jobs for testing advice."""

import random

import msgspec

from nomadpy.models.jobs.job import EphemeralDisk, Job
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.outside_load import OUTSIDE_LOAD_ATTRIBUTE, Load, format_load
from tests.support.scheduler.scheduling_world import (
    World,
    constraint,
    make_group,
    make_job,
    make_node,
    make_task,
    static_port,
)


def with_load(node: Node, **amounts: int) -> Node:
    """The node as its client registers it with this outside load."""
    attributes = {**node.attributes, OUTSIDE_LOAD_ATTRIBUTE: format_load(Load(**amounts))}
    return msgspec.structs.replace(node, attributes=attributes)


def report_load(world: World, node_id: str, **amounts: int) -> None:
    """Register a node again with this outside load."""
    world.add_nodes(with_load(world.snapshot.node(node_id), **amounts))


def random_node(rng: random.Random, name: str) -> Node:
    """A node of one of several sizes."""
    return make_node(name, rng.choice([1000, 2000, 4000]), rng.choice([1024, 4096, 8192]))


def random_job(rng: random.Random, name: str, *, scale: int = 1, **fields) -> Job:
    """A job of one group, sometimes with a static port, distinct hosts or a second task."""
    tasks = [
        make_task(task, cpu=rng.randint(1, 8) * 100 * scale, memory=rng.randint(1, 8) * 128 * scale)
        for task in ("task", "second")[: rng.choice([1, 1, 2])]
    ]
    group = make_group(
        count=rng.choice([1, 1, 2, 4]),
        tasks=tasks,
        networks=[static_port("http", 80)] if rng.random() < 0.25 else None,
        constraints=[constraint("", "distinct_hosts", "true")] if rng.random() < 0.25 else None,
        ephemeral_disk=EphemeralDisk(size_mb=200_000 if scale > 1 and rng.random() < 0.1 else 300),
    )
    return make_job(name, group, **fields)


def random_cluster(rng: random.Random) -> World:
    """Running jobs, placed by any algorithm, and then some new nodes and outside load."""
    world = World(rng.randrange(1000))
    world.configure(scheduler_algorithm=rng.choice(["binpack", "spread", "balanced"]))
    world.add_nodes(*(random_node(rng, f"n{number}") for number in range(rng.randint(1, 5))))
    for number in range(rng.randint(1, 8)):
        job = random_job(rng, f"j{number}", priority=rng.choice([10, 50]))
        if world.deploy(job).failed_tg_allocs:
            world.stop(job)
            world.run(job)
        for alloc in world.allocs(job):
            world.report(alloc, status="running" if alloc.desired_status == "run" else "complete")
    world.add_nodes(*(random_node(rng, f"new{number}") for number in range(rng.randint(0, 2))))
    for node in list(world.snapshot.nodes()):
        if rng.random() < 0.3:
            report_load(world, node.id, memory=rng.randrange(node.node_resources.memory.memory_mb))
    return world
