"""Authenticate a node by the secret that it registered with."""

import hmac

from nomadpy.models.nodes.node import Node
from nomadpy.runtime.errors import NotFoundError, PermissionDeniedError
from nomadpy.state.engine.snapshot import Snapshot


def known_node(snapshot: Snapshot, node_id: str, secret_id: str) -> Node:
    """Authenticate a node by its secret. Raises NotFoundError or PermissionDeniedError."""
    node = snapshot.node(node_id)
    if node is None:
        raise NotFoundError("node not found")
    if not secret_id or not hmac.compare_digest(node.secret_id, secret_id):
        raise PermissionDeniedError("node secret ID does not match")
    return node
