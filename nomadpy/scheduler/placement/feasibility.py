"""Check whether a node can run a task group, ignoring capacity: drivers, constraints, networks, volumes, and devices.

The result for each node is "" or the reason shown in allocation metrics (`missing drivers`,
`${attr.kernel.name} = plan9`). See capacity/fit.py for capacity, and distinct.py for rules that depend on the job's
other allocations.
"""

from collections import Counter
from collections.abc import Iterable

import msgspec

from nomadpy.models.csi.volume import csi_requests
from nomadpy.models.jobs.constraint import Affinity, Constraint
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.host_volume import host_requests, source_of
from nomadpy.models.nodes.node import ALL_POOL, DEFAULT_POOL, Node, pressure_of
from nomadpy.models.nodes.proxy import PEER_ATTRIBUTE
from nomadpy.models.nodes.volume_names import find_volume
from nomadpy.scheduler.capacity import devices
from nomadpy.scheduler.capacity.devices import DeviceRequest
from nomadpy.scheduler.capacity.readiness import ready_for_placements
from nomadpy.scheduler.job_nodes import in_datacenters
from nomadpy.scheduler.operators import ALLOCATION_OPERATORS, holds
from nomadpy.scheduler.snapshot import Snapshot

DEFAULT_WEIGHT = 50
_PLAIN_TARGETS = {
    "node.datacenter": "datacenter",
    "node.class": "node_class",
    "node.pool": "node_pool",
    "node.unique.id": "id",
    "node.unique.name": "name",
}


class ReadyNodes(msgspec.Struct):
    """The nodes that a job is allowed to use, by ID. `in_pool` counts the ready nodes in its pool across all datacenters."""

    nodes: list[Node]
    in_pool: int
    by_datacenter: dict[str, int]


class Requirements(msgspec.Struct, frozen=True):
    """A task group's node requirements, collected from the job, the group, and its tasks.

    escaped: a constraint uses a node-unique value or the group has CSI volumes, so nodes in the same class may differ. proxied: the group has
    services that older clients would expose to everyone, or upstreams that they do not support.
    """

    constraints: tuple[Constraint, ...]
    drivers: tuple[str, ...]
    network_modes: tuple[str, ...]
    host_volumes: tuple[tuple[str, bool], ...]
    escaped: bool
    devices: tuple[DeviceRequest, ...] = ()
    proxied: bool = False
    namespace: str = ""
    """Where `host_volumes` are looked up."""


def ready_nodes(snapshot: Snapshot, job: Job) -> ReadyNodes:
    """Return the nodes that are ready, in the job's pool, and in one of its datacenters."""
    nodes: list[Node] = []
    by_datacenter: dict[str, int] = {}
    in_pool = 0
    for node in sorted(pool_nodes(snapshot, job.node_pool), key=_node_id):
        if not ready_for_placements(node):
            continue
        in_pool += 1
        if in_datacenters(node.datacenter, job.datacenters):
            nodes.append(node)
            by_datacenter[node.datacenter] = by_datacenter.get(node.datacenter, 0) + 1
    return ReadyNodes(nodes, in_pool, by_datacenter)


def nodes_under_pressure(snapshot: Snapshot, job: Job) -> dict[str, int]:
    """Count the live nodes in the job's pool and datacenters that report pressure, by reason."""
    return Counter(
        f"node pressure ({pressure})"
        for node in pool_nodes(snapshot, job.node_pool)
        if (pressure := pressure_of(node))
        and node.status == "ready"
        and in_datacenters(node.datacenter, job.datacenters)
    )


def pool_nodes(snapshot: Snapshot, pool: str) -> Iterable[Node]:
    """Return the nodes of a pool; every node for the pool `all`."""
    if pool == ALL_POOL:
        return snapshot.nodes()
    return snapshot.nodes_by_pool(pool or DEFAULT_POOL)


def requirements(job: Job, group: TaskGroup, index: int = 0) -> Requirements:
    """Return the group's node requirements. index: the allocation's index, for per_alloc volumes."""
    gathered = [*(job.constraints or ()), *(group.constraints or ())]
    tasks = group.tasks or []
    for task in tasks:
        gathered.extend(task.constraints or ())
    constraints = tuple(
        constraint for constraint in gathered if constraint.operand not in ALLOCATION_OPERATORS
    )
    return Requirements(
        constraints=constraints,
        drivers=tuple(sorted({task.driver for task in tasks})),
        network_modes=tuple(
            network.mode
            for network in group.networks or ()
            if network.mode not in ("", "host", "none")
        ),
        host_volumes=tuple(
            (source_of(volume, index), volume.read_only) for volume in host_requests(group)
        ),
        namespace=job.namespace if group.volumes else "",
        escaped=any(
            "unique." in constraint.l_target or "unique." in constraint.r_target
            for constraint in constraints
        )
        or any(csi_requests(group)),
        devices=devices.requests(tasks),
        proxied=any(
            service.meshed
            for services in (group.services, *(task.services for task in tasks))
            for service in services or ()
        ),
    )


class Feasibility:
    """Feasibility results for one set of requirements.

    Constraints are checked once per node class when that is safe.
    """

    def __init__(self, wanted: Requirements) -> None:
        self._requirements = wanted
        self._by_class: dict[str, str] = {}
        self.eligibility: dict[str, bool] = {}
        # Volumes differ between nodes of the same class, and change over time.
        self.escaped = wanted.escaped or bool(wanted.host_volumes)

    def copy(self) -> Feasibility:
        """Return an independent copy with the results cached so far."""
        twin = Feasibility(self._requirements)
        twin._by_class = dict(self._by_class)
        twin.eligibility = dict(self.eligibility)
        return twin

    def problem(self, node: Node) -> str:
        """Return why the node may not run the group, or ""."""
        problem = self._node_problem(node) or self._constraint_problem(node)
        if node.computed_class:
            # One eligible node makes its class eligible.
            if not problem:
                self.eligibility[node.computed_class] = True
            else:
                self.eligibility.setdefault(node.computed_class, False)
        return problem

    def _constraint_problem(self, node: Node) -> str:
        key = node.computed_class
        if self._requirements.escaped or not key:
            return failed_constraint(self._requirements.constraints, node)
        known = self._by_class.get(key)
        if known is None:
            known = self._by_class[key] = failed_constraint(self._requirements.constraints, node)
        return known

    def _node_problem(self, node: Node) -> str:
        """Check what the node class does not cover: driver health, host volumes and networks."""
        for driver in self._requirements.drivers:
            if not has_driver(node, driver):
                return "missing drivers"
        for source, read_only in self._requirements.host_volumes:
            volume = find_volume(node.host_volumes, self._requirements.namespace, source)
            if volume is None or (volume.read_only and not read_only):
                return "missing compatible host volumes"
        for mode in self._requirements.network_modes:
            if not has_network(node, mode):
                return "missing network"
        if self._requirements.proxied and PEER_ATTRIBUTE not in (node.attributes or {}):
            return "missing service proxy"
        if self._requirements.devices and node.node_resources is not None:
            offered = devices.device_groups(node.node_resources.devices)
            if not devices.has(self._requirements.devices, offered):
                return devices.MISSING
        return ""


def failed_constraint(constraints: tuple[Constraint, ...], node: Node) -> str:
    """Return the first unsatisfied constraint as text, or an empty string."""
    for constraint in constraints:
        if not holds(
            constraint.operand or "=",
            resolve(constraint.l_target, node),
            resolve(constraint.r_target, node),
        ):
            return f"{constraint.l_target} {constraint.operand or '='} {constraint.r_target}"
    return ""


def affinity_score(affinities: tuple[Affinity, ...], node: Node) -> float:
    """Return the weighted share of affinities that the node has, -1 to 1."""
    total = sum(abs(_weight(affinity)) for affinity in affinities)
    if not total:
        return 0.0
    matched_weight = sum(
        _weight(affinity)
        for affinity in affinities
        if holds(
            affinity.operand or "=",
            resolve(affinity.l_target, node),
            resolve(affinity.r_target, node),
        )
    )
    return matched_weight / total


def resolve(target: str, node: Node) -> str | None:
    """Resolve a constraint target on a node: a literal as is, or `${...}` by lookup. Returns None if it is missing."""
    if not target.startswith("${"):
        return target
    name = target[2:-1] if target.endswith("}") else target[2:]
    field = _PLAIN_TARGETS.get(name)
    if field is not None:
        value: str = getattr(node, field)
        return value
    if name.startswith("attr."):
        return (node.attributes or {}).get(name[5:])
    if name.startswith("meta."):
        return (node.meta or {}).get(name[5:])
    return None


def _weight(affinity: Affinity) -> int:
    return DEFAULT_WEIGHT if affinity.weight is None else affinity.weight


def _node_id(node: Node) -> str:
    return node.id


def has_driver(node: Node, driver: str) -> bool:
    """Whether the driver is present and healthy on the node."""
    info = (node.drivers or {}).get(driver)
    if info is not None:
        return info.detected and info.healthy
    # Nodes without driver details report the driver as an attribute.
    return (node.attributes or {}).get(f"driver.{driver}", "") in ("1", "true")


def has_network(node: Node, mode: str) -> bool:
    """Whether the node offers networks of a mode."""
    resources = node.node_resources
    if resources is None:
        return False
    return any(network.mode == mode for network in resources.node_networks or ()) or any(
        network.mode == mode for network in resources.networks or ()
    )
