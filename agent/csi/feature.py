"""Register CSI plugins and volumes."""

from functools import partial
from pathlib import Path

import msgspec

from nomadpy.agent.core_agent import CoreAgent
from nomadpy.agent.csi.hooks import CSIPluginHook, CSIVolumesHook
from nomadpy.agent.csi.host import PluginHost
from nomadpy.agent.csi.node import NodeCSI
from nomadpy.agent.rpc_registry import Registry
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import csi


def register(agent: CoreAgent, host: PluginHost | None) -> NodeCSI:
    """Add the feature to a client, and return it. host: replaces the real one."""
    config = agent.config
    node_csi = NodeCSI(
        agent.caller,
        host or PluginHost(),
        sockets_dir=str(Path(config.data_dir) / "csi"),
        mounts_dir=config.csi_dir or str(Path(config.data_dir).parent / "csi"),
        credentials=agent.credentials,
        allocations=lambda: agent.sync,
        changed=agent.registration.refresh,
        clock=agent.clock,
        entropy=agent.entropy,
    )
    points = agent.extension_points
    points.hooks.alloc_mounts.append(CSIVolumesHook(node_csi))
    points.hooks.task_mounts.append(CSIPluginHook(node_csi, agent.drivers, agent.clock))
    points.node_descriptions.append(partial(_describe, node_csi))
    points.endpoints.append(partial(_serve, node_csi))
    return node_csi


def _describe(node_csi: NodeCSI, node: Node) -> Node:
    return msgspec.structs.replace(
        node,
        attributes={**(node.attributes or {}), **node_csi.plugins.attributes()},
        csi_controller_plugins=node_csi.plugins.reported("controller"),
        csi_node_plugins=node_csi.plugins.reported("node"),
    )


def _serve(node_csi: NodeCSI, registry: Registry) -> None:
    registry.register(csi.CONTROLLER, node_csi.call_controller)
    registry.register(csi.UNMOUNT, node_csi.mounts.release)
    registry.register(csi.EXPAND, node_csi.mounts.expand)
