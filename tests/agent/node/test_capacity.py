"""A node's capacity never falls below what is already allocated."""

from typing import Any

import msgspec

from nomadpy.agent.node.capacity import held_mhz, with_compute_for, without_host_cores
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.lifecycle import TaskLifecycle
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedResources,
    AllocatedTaskResources,
)
from nomadpy.models.nodes.node import (
    Node,
    NodeCore,
    NodeCpuResources,
    NodeProcessors,
    NodeReservedCpuResources,
    NodeReservedResources,
    NodeResources,
    NodeTopology,
)
from nomadpy.scheduler.capacity.fit import allocs_fit, capacity, usage
from tests.support.agent.agent_world import World, allocation, task


def node(mhz: int, **topology: Any) -> Node:
    return Node(
        attributes={"cpu.totalcompute": str(mhz), "cpu.usablecompute": str(mhz - 100)},
        node_resources=NodeResources(
            cpu=NodeCpuResources(cpu_shares=mhz),
            processors=NodeProcessors(topology=NodeTopology(**topology)),
        ),
        reserved_resources=NodeReservedResources(cpu=NodeReservedCpuResources(cpu_shares=100)),
    )


def alloc_with(**tasks: tuple[int, str, bool]) -> Allocation:
    """Each keyword maps a task name to its MHz, lifecycle hook and sidecar flag."""
    return allocation(
        allocated_resources=AllocatedResources(
            tasks={
                name: AllocatedTaskResources(cpu=AllocatedCpuResources(cpu_shares=mhz))
                for name, (mhz, _, _) in tasks.items()
            },
            task_lifecycles={
                name: TaskLifecycle(hook=hook, sidecar=sidecar) if hook else None
                for name, (_, hook, sidecar) in tasks.items()
            },
        )
    )


def test_allocated_cpu_matches_the_schedulers_count() -> None:
    for alloc in (
        alloc_with(main=(500, "", False)),
        alloc_with(
            init=(900, "prestart", False),
            log=(50, "prestart", True),
            main=(500, "", False),
            sidecar=(100, "poststart", True),
            end=(10, "poststop", False),
        ),
        alloc_with(main=(5, "", False), end=(10, "poststop", False)),
        allocation(allocated_resources=None),
    ):
        assert held_mhz(alloc) == usage(alloc).cpu


def test_a_lower_cpu_rating_still_covers_running_tasks() -> None:
    running = [alloc_with(main=(3000, "", False)), alloc_with(main=(1500, "", False))]
    lowered = with_compute_for(node(2400), running)
    assert capacity(lowered).cpu == 4500
    assert lowered.attributes == {"cpu.totalcompute": "4600", "cpu.usablecompute": "4500"}
    assert with_compute_for(node(4600), running) == node(4600)
    set_by_operator = node(2400, override_total_compute=2400)
    assert with_compute_for(set_by_operator, running) == set_by_operator
    assert with_compute_for(Node(), running) == Node()


def test_a_newly_reserved_core_is_withheld_once_its_task_has_exited() -> None:
    host = node(4000, cores=[NodeCore(id=core) for core in range(4)])
    cpu = NodeCpuResources(cpu_shares=4000, total_cpu_cores=4, reservable_cpu_cores=[2, 3])
    host = msgspec.structs.replace(
        host, node_resources=msgspec.structs.replace(host.node_resources, cpu=cpu)
    )
    on_core_0 = AllocatedTaskResources(
        cpu=AllocatedCpuResources(cpu_shares=1000, reserved_cores=[0])
    )
    running = [
        allocation(allocated_resources=AllocatedResources(tasks={"task": on_core_0})),
        alloc_with(main=(2500, "", False)),
    ]
    busy = without_host_cores(host, running)
    assert allocs_fit(busy, running).ok
    assert (capacity(busy).cpu, capacity(busy).cores) == (3500, {0, 2, 3})
    idle = capacity(without_host_cores(host, []))
    assert (idle.cpu, idle.cores) == (1900, {2, 3})


async def test_an_upgraded_agent_registers_enough_capacity_for_its_tasks() -> None:
    world = World()
    alloc = allocation(task())
    alloc = msgspec.structs.replace(
        alloc,
        allocated_resources=AllocatedResources(
            tasks={"task": AllocatedTaskResources(cpu=AllocatedCpuResources(cpu_shares=9000))}
        ),
    )

    async def rated() -> Node:
        return node(2400)

    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    world.servers.registrations.clear()
    agent = world.agent()
    agent.registration._fingerprint = rated
    async with type(world.running())(agent):
        await world.servers.until(lambda: world.servers.registrations)
        first = world.servers.registrations[0]
        assert first.node_resources is not None
        assert first.node_resources.cpu.cpu_shares == 9000
        world.servers.change(alloc.id, desired_status="stop")

        def offered() -> int:
            newest = world.servers.registrations[-1].node_resources
            return newest.cpu.cpu_shares if newest else 0

        await world.servers.until(lambda: offered() == 2400)
