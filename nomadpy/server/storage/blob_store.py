"""Which nodes keep the blobs of images and run files, and how often their copies are checked. Pure."""

from nomadpy.feature_state.images import IMAGES
from nomadpy.models.gotime import to_ns
from nomadpy.models.nodes.node import (
    CLUSTER_IMAGES,
    FEATURES_ATTRIBUTE,
    Node,
    is_disposable,
    is_leaving,
    pressure_of,
)
from nomadpy.server.workloads.job_admission.namespace_rules import allows
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.reads import Reads
from nomadpy.state.schema import RUN_BLOBS

INTERVAL_S = 10.0
VERIFY_S = 600.0
SYNC_TIMEOUT_S = 60.0

COPIES = 2
_HANDOVER_NS = 300 * 10**9


def storage_nodes(reads: Reads, namespace: str) -> dict[str, Node]:
    """Return the nodes that can take a namespace's blobs, by ID. Disposable ones count only if there are too few others."""
    namespace_row = reads.namespace(namespace)
    pools = namespace_row.node_pool_configuration if namespace_row is not None else None
    usable = {
        node.id: node
        for node in reads.nodes()
        if _stores_images(node) and (pools is None or allows(pools, node.node_pool))
    }
    lasting = {node.id: node for node in usable.values() if not is_disposable(node)}
    return lasting if len(lasting) >= COPIES else usable


def last_copy_deadline_ns(snapshot: Snapshot, node: Node) -> int:
    """Return until when a node that is leaving waits for another to get the blobs that only it has, or 0."""
    drain = node.drain_strategy
    if drain is None or drain.deadline < 0 or not is_leaving(node):
        return 0
    placements = {(image.namespace, tuple(image.nodes)) for image in values(snapshot.rows(IMAGES))}
    placements.update(snapshot.tables[RUN_BLOBS.name].index_keys("placement"))
    for namespace, holders in placements:
        others = storage_nodes(snapshot, namespace) if node.id in holders else {}
        if others and others.keys().isdisjoint(holders):
            return to_ns(drain.started_at) + min(drain.deadline or _HANDOVER_NS, _HANDOVER_NS)
    return 0


def has_full_disk(node: Node) -> bool:
    """Whether the node reports disk pressure."""
    return "disk" in pressure_of(node)


def _stores_images(node: Node) -> bool:
    features = (node.attributes or {}).get(FEATURES_ATTRIBUTE, "").split(",")
    stays = node.drain_strategy is None and not is_leaving(node)
    return node.status == "ready" and stays and CLUSTER_IMAGES in features
