"""What a node reports about the programs and devices that it depends on, and which work each failure affects.

The report is a node attribute, so servers of every version store it.
"""

import functools
from collections.abc import Sequence

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.base import Wire
from nomadpy.models.jobs.job import Job, find_group, is_tagged_for_routing, proxied_services_of
from nomadpy.models.nodes.node import DEPENDENCIES_ATTRIBUTE, Node

RESTARTED = "restarted"
"""The stage of a dependency that works, but was recently interrupted."""
FAILING = "failing"
"""The stage of one that has been down for longer than a restart takes, or that keeps going down."""
FAILED = "failed"
"""The stage of one that has been failing for so long that the node's work should not wait for it."""

ALLOCATIONS = "allocations"
"""The scope of a dependency that every allocation on the node needs. A node takes no new ones once it has failed."""
NETWORKS = "networks"
"""The scope of one that the node's allocations need if they have a bridge network."""
ROUTES = "routes"
"""The scope of one that serves the ingress routes of every job, wherever the job runs."""
PROXY_PORTS = "proxy-ports"
"""The same for the ports of proxied services."""


class DependencyFailure(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """One dependency's failure.

    summary: a clause that names the dependency, which every team may read. detail: the error, for operators.
    drivers, alloc_ids: the tasks whose state the node cannot determine. scopes: the work that it impairs besides.
    """

    name: str
    stage: str
    summary: str
    detail: str = ""
    fix: str = ""
    drivers: tuple[str, ...] = ()
    alloc_ids: tuple[str, ...] = ()
    scopes: tuple[str, ...] = ()

    @property
    def is_current(self) -> bool:
        """Whether the dependency cannot be relied on now."""
        return self.stage != RESTARTED

    def hides(self, alloc: Allocation) -> bool:
        """Whether the state of one of the node's allocations is unknown because of this failure."""
        group = find_group(alloc.job, alloc.task_group)
        tasks = (group.tasks if group else None) or ()
        return alloc.id in self.alloc_ids or any(task.driver in self.drivers for task in tasks)

    def impairs_alloc(self, alloc: Allocation) -> bool:
        """Whether one of the node's allocations needs the dependency."""
        return ALLOCATIONS in self.scopes or (NETWORKS in self.scopes and has_bridge(alloc))

    def impairs_job(self, job: Job) -> bool:
        """Whether requests for a job pass through the dependency, even if the job runs on other nodes."""
        services = proxied_services_of(job)
        has_routes = any(service.ingress for service in services) or is_tagged_for_routing(job)
        has_ports = any(service.proxy for service in services)
        return (ROUTES in self.scopes and has_routes) or (PROXY_PORTS in self.scopes and has_ports)

    def on(self, node: Node) -> str:
        """Return the summary with the node's name."""
        return f'{self.summary} on node "{node.name}"'


def has_bridge(alloc: Allocation) -> bool:
    """Whether an allocation is in the cluster network, or else on its node's bridge."""
    group = find_group(alloc.job, alloc.task_group)
    return any(network.mode == "bridge" for network in (group.networks if group else None) or ())


def attribute_of(failures: Sequence[DependencyFailure]) -> dict[str, str]:
    """Return the node attribute that reports the failures, or {} if there are none."""
    return {DEPENDENCIES_ATTRIBUTE: msgspec.json.encode(failures).decode()} if failures else {}


def reported_failures(node: Node | None) -> tuple[DependencyFailure, ...]:
    """Return a node's failures of every stage. The last report of a node that is not ready does not count."""
    if node is None or node.status != "ready":
        return ()
    return parse_failures((node.attributes or {}).get(DEPENDENCIES_ATTRIBUTE, ""))


def current_failures(node: Node | None) -> list[DependencyFailure]:
    """Return the failures that affect a node's work now."""
    return [failure for failure in reported_failures(node) if failure.is_current]


@functools.lru_cache(maxsize=256)
def parse_failures(attribute: str) -> tuple[DependencyFailure, ...]:
    """Decode the node attribute. A value that cannot be decoded is reported as a failure itself."""
    if not attribute:
        return ()
    try:
        return msgspec.json.decode(attribute, type=tuple[DependencyFailure, ...])
    except (msgspec.DecodeError, RecursionError) as error:
        unreadable = DependencyFailure(
            name="report",
            stage=FAILING,
            summary="the report of failing dependencies is unreadable",
            detail=str(error),
            fix="Upgrade the servers to the node's version.",
        )
        return (unreadable,)
