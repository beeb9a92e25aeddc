"""Warn about tasks that may run on a node from which they cannot reach anything outside the cluster."""

from collections.abc import Iterable

from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.network.overlay import IPV6_ONLY_ATTRIBUTE
from nomadpy.server.kernel.extensions import AdmissionRule, Submission
from nomadpy.state.engine.snapshot import Snapshot

_ALL_POOLS = "all"
_CONTAINER_DRIVERS = ("docker", "podman")
_WARNING = (
    "A node has only IPv6, and containers have only IPv4, so tasks there cannot connect to anything outside the cluster. "
    "Use host networking for a task that must, or keep it off such nodes with the constraint "
    f"${{attr.{IPV6_ONLY_ATTRIBUTE}}} is_not_set."
)


class EgressRule(AdmissionRule):
    """See AdmissionRule."""

    def __init__(self) -> None:
        self._nodes_index = -1
        self._pools: set[str] = set()

    def warnings(self, job: Job, submission: Submission) -> Iterable[str]:
        """See AdmissionRule."""
        pools = self._ipv6_only_pools(submission.snapshot)
        if not pools or (job.node_pool or "default") not in {*pools, _ALL_POOLS}:
            return ()
        is_affected = any(
            _has_own_network(group) and not _mentions_attribute(job, group)
            for group in job.task_groups or ()
        )
        return [_WARNING] if is_affected else ()

    def _ipv6_only_pools(self, snapshot: Snapshot) -> set[str]:
        """Scan the nodes only after they have changed, so that a registration does not cost more in a large cluster."""
        if (index := snapshot.table_index("nodes")) != self._nodes_index:
            self._nodes_index = index
            self._pools = {
                node.node_pool
                for node in snapshot.nodes()
                if node.status == "ready" and IPV6_ONLY_ATTRIBUTE in (node.attributes or ())
            }
        return self._pools


def _has_own_network(group: TaskGroup) -> bool:
    if any(network.mode == "bridge" for network in group.networks or ()):
        return True
    return any(
        task.driver in _CONTAINER_DRIVERS
        and (task.config or {}).get("network_mode", "bridge") in ("", "bridge")
        for task in group.tasks or ()
    )


def _mentions_attribute(job: Job, group: TaskGroup) -> bool:
    constraints = [*(job.constraints or ()), *(group.constraints or ())]
    return any(IPV6_ONLY_ATTRIBUTE in constraint.l_target for constraint in constraints)
