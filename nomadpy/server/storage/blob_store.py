"""Which nodes keep the blobs of images and run files, and how often their copies are checked. Pure."""

from __future__ import annotations

from nomadpy.models.nodes.node import CLUSTER_IMAGES, FEATURES_ATTRIBUTE, Node, pressure_of
from nomadpy.server.workloads.job_admission.namespace_rules import allows
from nomadpy.state.reads import Reads

INTERVAL_S = 10.0
VERIFY_S = 600.0
SYNC_TIMEOUT_S = 60.0

COPIES = 2


def storage_nodes(reads: Reads, namespace: str) -> dict[str, Node]:
    """Return the nodes that can take a namespace's blobs, by ID."""
    namespace_row = reads.namespace(namespace)
    pools = namespace_row.node_pool_configuration if namespace_row is not None else None
    return {
        node.id: node
        for node in reads.nodes()
        if _stores_images(node) and (pools is None or allows(pools, node.node_pool))
    }


def has_full_disk(node: Node) -> bool:
    """Whether the node reports disk pressure."""
    return "disk" in pressure_of(node)


def _stores_images(node: Node) -> bool:
    features = (node.attributes or {}).get(FEATURES_ATTRIBUTE, "").split(",")
    return node.status == "ready" and node.drain_strategy is None and CLUSTER_IMAGES in features
