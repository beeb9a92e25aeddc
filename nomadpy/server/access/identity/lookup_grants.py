"""Compute which namespaces workload policies let tasks read, for the nodes' DNS servers and
proxies.
"""

from nomadpy.acl.permission_cache import SharedRights
from nomadpy.acl.workload import Workload
from nomadpy.models.nodes.proxy import LookupGrant
from nomadpy.server.access.identity.workloads import bound_policies
from nomadpy.state.engine.snapshot import Snapshot


def lookup_grants(snapshot: Snapshot, shared: SharedRights) -> list[LookupGrant]:
    """Return one grant for each namespace, job, group or task that a policy is bound to."""
    bindings = (policy.job_acl for policy in snapshot.acl_policies())
    scopes = {(b.namespace, b.job_id, b.group, b.task) for b in bindings if b and b.namespace}
    namespaces = [namespace.name for namespace in snapshot.namespaces()]
    grants = []
    for namespace, job, group, task in sorted(scopes):
        policies = bound_policies(snapshot, Workload(namespace, job, group, task))
        permissions = shared.of(policy.rules for policy in policies)
        readable = [name for name in namespaces if permissions.allows("namespace:read-job", name)]
        grants.append(
            LookupGrant(namespace=namespace, job=job, group=group, task=task, readable=readable)
        )
    return grants
