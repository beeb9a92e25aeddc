"""Find clients that are too old to check tokens. ACLs do not protect anything that such a client
serves.
"""

from collections.abc import Iterable

from nomadpy.models.nodes.node import VERSION_ATTRIBUTE, Node
from nomadpy.runtime.errors import ConflictError
from nomadpy.state.engine.snapshot import Snapshot

MAX_NAMED = 10


def require_readiness(nodes: Iterable[Node]) -> None:
    """Raise ConflictError listing the nodes that do not check tokens. Down nodes are ignored.

    Token checks arrived in the same release as version reporting.
    """
    old = [
        f"{node.name} ({node.id}, {_version(node)})"
        for node in nodes
        if node.status != "down" and VERSION_ATTRIBUTE not in (node.attributes or {})
    ]
    if not old:
        return
    suffix = f" and {len(old) - MAX_NAMED} more" if len(old) > MAX_NAMED else ""
    raise ConflictError(
        "ACLs require clients that can check tokens, and these cannot: "
        f"{', '.join(old[:MAX_NAMED])}{suffix}. Upgrade or stop them, then try again"
    )


def require_ready_node(snapshot: Snapshot, node: Node, *, acl_enabled: bool) -> None:
    """Like `require_readiness`, for a node that is about to become ready after ACLs are bootstrapped."""
    cluster = snapshot.cluster_metadata()
    if acl_enabled and cluster is not None and cluster.acl_bootstrap:
        require_readiness([node])


def _version(node: Node) -> str:
    reported = (node.attributes or {}).get("nomad.version", "")
    return f"an older version with the Nomad {reported} API" if reported else "an older version"
