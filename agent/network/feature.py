"""Register the address at which other nodes reach this one. The daemon connects the rest of networking, which needs a real host."""

from functools import partial

import msgspec

from nomadpy.agent.core_agent import ADDRESS_ATTRIBUTE, CoreAgent
from nomadpy.agent.proxy.listen_addresses import peer_attribute
from nomadpy.models.network.overlay import NAT_ATTRIBUTE
from nomadpy.models.nodes.node import Node


def register(agent: CoreAgent) -> None:
    """Add the feature to a client."""
    agent.extension_points.node_descriptions.append(partial(_describe, agent))


def _describe(agent: CoreAgent, node: Node) -> Node:
    attributes = node.attributes or {}
    address = attributes.get(NAT_ATTRIBUTE) or attributes.get(ADDRESS_ATTRIBUTE, "")
    peer = peer_attribute(agent.config.options, address)
    return msgspec.structs.replace(node, attributes={**attributes, **peer})
