"""Evaluations blocked on a device or port wake when one becomes available, and not on other node updates."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.models.calls import JobDeregister
from nomadpy.models.nodes.node import NodeDevice, NodeDeviceResource
from nomadpy.rpc.methods import jobs
from tests.support.server.server_world import FakeNode, World, job, running


def gpus(**healthy: bool) -> list[NodeDeviceResource]:
    return [
        NodeDeviceResource(
            vendor="nvidia",
            type="gpu",
            name="T4",
            instances=[NodeDevice(id=name, healthy=good) for name, good in healthy.items()],
        )
    ]


async def register_devices(node: FakeNode, devices: list[NodeDeviceResource] | None) -> None:
    """Register the node with these devices."""
    resources = msgspec.structs.replace(node.node.node_resources, devices=devices)
    await node.register(node_resources=resources)


def device_job(name: str, count: int = 1) -> dict[str, Any]:
    new_job = job(name)
    requests = [{"Name": "nvidia/gpu", "Count": count}]
    new_job["TaskGroups"][0]["Tasks"][0]["Resources"]["Devices"] = requests
    return new_job


async def waits(world: World, name: str, count: int = 1) -> None:
    response = await world.register(device_job(name, count))
    assert (await world.evaluated(response["EvalID"])).blocked_eval
    await world.settled()


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (gpus(a=False), gpus(a=True)),
        (gpus(a=True), gpus(a=True, b=True)),
        (gpus(a=True, b=False), gpus(a=False, b=True, c=True)),
        (None, gpus(a=True, b=True)),
    ],
)
async def test_healthy_or_new_device_unblocks(
    before: list[NodeDeviceResource] | None, after: list[NodeDeviceResource]
) -> None:
    async with running(1) as world:
        node = await world.node()
        await register_devices(node, before)
        count = len(after[0].instances or []) - sum(
            not instance.healthy for instance in after[0].instances or []
        )
        await waits(world, "patient", count)
        await register_devices(node, after)
        await world.until(node.wanted, "the placement")


async def test_node_of_the_same_class_with_more_devices_unblocks() -> None:
    async with running(1) as world:
        await register_devices(await world.node("n0"), gpus(a=True))
        await waits(world, "patient", 2)
        other = await world.node("n1")
        await register_devices(other, gpus(b=True, c=True))
        await world.until(other.wanted, "the placement")


async def test_unhealthy_device_does_not_unblock() -> None:
    async with running(1) as world:
        node = await world.node()
        await register_devices(node, gpus(a=True, b=True))
        await waits(world, "patient", 3)
        known = len(list(world.state.evals()))
        await register_devices(node, gpus(a=True, b=False))
        await asyncio.sleep(5)
        assert len(list(world.state.evals())) == known


async def test_freed_device_unblocks() -> None:
    async with running(1) as world:
        node = await world.node()
        await register_devices(node, gpus(a=True))
        first = await world.register(device_job("first"))
        await world.evaluated(first["EvalID"])
        (alloc,) = node.wanted()
        await waits(world, "second")
        await node.report(alloc, status="complete")
        await world.until(
            lambda: [alloc for alloc in node.wanted() if alloc.job_id == "second"], "the placement"
        )


@pytest.mark.parametrize("kind", ["service", "system"])
async def test_exit_of_a_stopping_allocation_unblocks_its_port(kind: str) -> None:
    network = {"ReservedPorts": [{"Label": "http", "Value": 8080}]}
    spec = job(Type=kind, group={"Networks": [network]})
    async with running(1) as world:
        node = await world.node()
        await world.register(spec)
        await world.settled()
        (old,) = node.wanted()
        await node.report(old, status="running")
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web"))
        response = await world.register(spec)
        assert (await world.evaluated(response["EvalID"])).blocked_eval
        assert node.wanted() == []
        await node.report(old, status="complete")
        await world.until(node.wanted, "the placement")
