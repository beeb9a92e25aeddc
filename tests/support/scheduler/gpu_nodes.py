"""Nodes with GPUs for tests."""

import msgspec

from nomadpy.models.jobs.resources import Attribute
from nomadpy.models.nodes.node import Node, NodeDevice, NodeDeviceResource
from tests.support.scheduler.scheduling_world import make_node


def gpus(model: str, number: int, memory: int = 16) -> NodeDeviceResource:
    return NodeDeviceResource(
        vendor="nvidia",
        type="gpu",
        name=model,
        instances=[NodeDevice(id=f"{model}-{n}", healthy=True) for n in range(number)],
        attributes={"memory": Attribute(int_val=memory, unit="GiB")},
    )


def node_with(name: str, *devices: NodeDeviceResource) -> Node:
    node = make_node(name)
    resources = msgspec.structs.replace(node.node_resources, devices=list(devices))
    return msgspec.structs.replace(node, node_resources=resources)


def with_gpus(node: Node, number: int) -> Node:
    """Return the node with `number` GPUs added."""
    gpus = NodeDeviceResource(
        vendor="nvidia",
        type="gpu",
        name="T4",
        instances=[NodeDevice(id=f"T4-{n}", healthy=True) for n in range(number)],
    )
    resources = msgspec.structs.replace(node.node_resources, devices=[gpus])
    return msgspec.structs.replace(node, node_resources=resources)
