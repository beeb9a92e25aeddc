"""Decide whether a new node can register.

`server.client_introduction` may require a signed token. The node must also not be running
another cluster's tasks, because servers would stop tasks that they do not know.
"""

from nomadpy.models.nodes.node import Node
from nomadpy.pki.identity import INTRODUCTION, verify_identity
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError, ConflictError, PermissionDeniedError
from nomadpy.server.kernel.core import Core
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import RESTORED

log = logs.get(__name__)


def check_home(snapshot: Snapshot, node: Node, cluster_id: str) -> None:
    """Raise ConflictError for a new node that runs another cluster's tasks, unless a snapshot was
    restored here.

    `cluster_id` is the cluster that the node's tasks came from, or "" if it has none.
    """
    metadata = snapshot.cluster_metadata()
    if not cluster_id or snapshot.table_index(RESTORED):
        return
    if metadata is None or metadata.cluster_id != cluster_id:
        raise ConflictError(
            f"node {node.name} is running tasks from another cluster, {cluster_id}. Restore that "
            "cluster's snapshot here. To register it as a new node instead, which stops its "
            "tasks, stop the client, rename client/client.db in its data_dir, and restart it"
        )


class Introductions:
    """Checks introduction tokens on one server."""

    def __init__(self, core: Core, keyring: Keyring) -> None:
        self._core = core
        self._keyring = keyring

    def check(self, snapshot: Snapshot, node: Node, token: str) -> None:
        """Raise PermissionDeniedError if a new node requires an introduction token and lacks a
        valid one.
        """
        enforcement = self._core.settings.introduction_enforcement
        if enforcement == "none":
            return
        problem = self._problem(snapshot, node, token)
        if not problem:
            return
        if enforcement == "strict":
            raise PermissionDeniedError(
                f"node {node.name} is new to this cluster, and {problem}. Create a token with "
                "`nomadpy node intro create`, set it as client.intro_token in the client's "
                "configuration, and restart the client"
            )
        log.warning(
            "new node is registering without a valid introduction token",
            node=node.name,
            reason=problem,
        )

    def _problem(self, snapshot: Snapshot, node: Node, token: str) -> str:
        if not token:
            return "it has no introduction token"
        try:
            keys = [self._keyring.open(key) for key in snapshot.root_keys()]
            claims = verify_identity(token, keys, now_ns=self._core.clock.now_ns())
        except PermissionDeniedError, ConfigError:
            return "its introduction token is invalid or has expired"
        if not str(claims.get("sub")).startswith(f"{INTRODUCTION}:"):
            return "its token is not an introduction token"
        name, pool = claims.get("nomad_node_name"), claims.get("nomad_node_pool")
        if name and name != node.name:
            return f'its introduction token is for the name "{name}"'
        if pool != node.node_pool:
            return f'its introduction token is for the node pool "{pool}"'
        return ""
