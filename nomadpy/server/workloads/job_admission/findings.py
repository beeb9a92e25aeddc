"""Check a job against the current nodes, variables and policies that the caller is allowed to read."""

import functools
from collections.abc import Callable

from nomadpy.acl.permission_cache import SharedRights
from nomadpy.acl.permissions import Rights
from nomadpy.acl.workload import Workload, WorkloadRights
from nomadpy.feature_state.catalog.claims import older_rival
from nomadpy.jobspec.findings.blocks import Block
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.jobspec.findings.report import findings
from nomadpy.models.calls import JobWrite
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.placement.feasibility import has_driver, has_network
from nomadpy.server.access.identity.workloads import bound_policies
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.workloads.job_admission.similar_jobs import JobShape
from nomadpy.state.engine.snapshot import Snapshot

NODES_NOT_CHECKED = (
    "drivers, volumes and node attributes were not checked because the token lacks node:read"
)
MAX_NODE_SEARCHES = 200
"""Distinct names that are looked up for one job, since each may visit every node."""

_SUBMITS = ("namespace:submit-job", "namespace:register-job")
_ON_NODE: dict[str, Callable[[Node, str], bool]] = {
    "driver": has_driver,
    "network": has_network,
    "attr": lambda node, name: name in (node.attributes or {}),
    "meta": lambda node, name: name in (node.meta or {}),
    "volume": lambda node, name: any(
        name in (key, volume.name) for key, volume in (node.host_volumes or {}).items()
    ),
    "host_network": lambda node, name: name in (node.host_networks or {}),
}


def job_findings(
    services: Services,
    request: JobWrite,
    snapshot: Snapshot,
    rights: Rights,
    shape: JobShape | None = None,
) -> list[str]:
    """Return the warnings for a job as it was submitted. rights: the caller's."""
    raw = request.job
    namespace = request.options.namespace or raw.get("Namespace") or DEFAULT_NAMESPACE
    cluster = _CurrentCluster(
        snapshot, rights, namespace, str(raw.get("ID") or ""), services.core.settings
    )
    check = shape.findings if shape else findings
    return check(raw, cluster, services.job_checks)


class _CurrentCluster(Cluster):
    def __init__(
        self,
        snapshot: Snapshot,
        rights: Rights,
        namespace: str,
        job_id: str,
        settings: ServerSettings,
    ) -> None:
        self._snapshot = snapshot
        self._permissions = rights
        self._namespace = namespace
        self._job_id = job_id
        self._acl_enabled = settings.acl_enabled
        self._external_consul = settings.external_consul
        self._on_nodes: dict[tuple[str, str], bool] = {}

    @functools.cached_property
    def _compiled(self) -> SharedRights:
        return SharedRights()

    def has(self, kind: str, name: str) -> bool | None:
        if kind == "csi_volume":
            readable = self._permissions.allows("namespace:csi-mount-volume", self._namespace)
            return (
                self._snapshot.csi_volume(self._namespace, name) is not None if readable else None
            )
        # Without any node, everything is missing; the scheduler reports that once.
        if not self._permissions.allows("node:read") or not self._snapshot.node_count():
            return None
        key = (kind, name)
        if key not in self._on_nodes and len(self._on_nodes) < MAX_NODE_SEARCHES:
            self._on_nodes[key] = any(_ON_NODE[kind](node, name) for node in self._snapshot.nodes())
        return self._on_nodes.get(key)

    def defaults_to_consul(self) -> bool | None:
        return self._external_consul

    def older_claim(self, service: str) -> str | None:
        if not any(self._permissions.allows(need, self._namespace) for need in _SUBMITS):
            return None
        rival = older_rival(self._snapshot, self._namespace, service)
        if rival and self._permissions.sees_namespace(rival):
            return f'namespace "{rival}"'
        return rival and "another namespace"

    def variable_exists(self, namespace: str, path: str) -> bool | None:
        namespace = namespace or self._namespace
        if not any(
            self._permissions.allows_variable(namespace, path, op) for op in ("list", "read")
        ):
            return None
        return self._snapshot.variable(namespace, path) is not None

    def task_may_read(self, block: Block, namespace: str, path: str) -> bool | None:
        if not self._acl_enabled:
            return True
        # Whoever may submit the job could learn this by running it. Others must not learn what its policies grant.
        if not self._permissions.allows("namespace:submit-job", self._namespace):
            return None
        workload = Workload(self._namespace, self._job_id, block.group, block.task)
        granted = self._compiled.of(
            policy.rules for policy in bound_policies(self._snapshot, workload)
        )
        return WorkloadRights(workload, granted).allows_variable(
            namespace or self._namespace, path, "read"
        )
