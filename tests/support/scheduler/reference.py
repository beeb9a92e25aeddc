"""A slow, simple reference scheduler that follows the documented placement rules.

It checks one node at a time, recomputes everything for each choice, and shares only structs with the real scheduler. It
selects only the node: `place` takes ports, cores and IDs from the real scheduler's allocation.
"""

import fnmatch
import math
import re
from collections import Counter
from collections.abc import Collection, Iterable
from itertools import combinations
from typing import Any

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.constraint import Affinity, Constraint, Spread
from nomadpy.models.jobs.job import Job, TaskGroup, VolumeRequest
from nomadpy.models.jobs.resources import RequestedDevice, Resources
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import Node

EPSILON = 1e-9
"""Scores closer than this are equal: sums in another order differ in their last digit."""


Device = tuple[str, str, str, str]
"""Vendor, type, model, id."""


def devices_of(alloc: Allocation) -> list[tuple[Device, int]]:
    """The devices that an allocation holds, with the thousandths of each."""
    assert alloc.allocated_resources is not None
    return [
        ((device.vendor, device.type, device.name, device_id), device.share or 1000)
        for task in (alloc.allocated_resources.tasks or {}).values()
        for device in task.devices or []
        for device_id in device.device_ids or []
    ]


def taken_by(alloc: Allocation) -> tuple[int, int]:
    """Return the MHz and MiB that an allocation's tasks reserve."""
    assert alloc.allocated_resources is not None
    tasks = (alloc.allocated_resources.tasks or {}).values()
    return sum(task.cpu.cpu_shares for task in tasks), sum(task.memory.memory_mb for task in tasks)


def _mode(request: VolumeRequest) -> str:
    if request.access_mode:
        return request.access_mode
    return "single-node-reader-only" if request.read_only else "single-node-writer"


def has_exited(alloc: Allocation) -> bool:
    """Whether its client reported an exit, or no further report is expected."""
    return alloc.client_status in ("complete", "failed", "lost")


def is_stopping(alloc: Allocation) -> bool:
    """A stopping allocation releases CPU, memory and disk immediately, and everything else on exit."""
    return alloc.desired_status in ("stop", "evict")


class Reference:
    """A cluster and a job. `place` and `remove` update it, and `best` selects the next node."""

    def __init__(
        self,
        nodes: Iterable[Node],
        allocs: Iterable[Allocation],
        job: Job,
        *,
        algorithm: str = "binpack",
        volumes: Iterable[HostVolume] = (),
        jobs: Iterable[Job] = (),
    ) -> None:
        """volumes: the dynamic volumes. jobs: the allocations' jobs."""
        self.volumes = {volume.id: volume for volume in volumes}
        self.jobs = {spec.id: spec for spec in (*jobs, job)}
        self.nodes = {node.id: node for node in nodes}
        active = [alloc for alloc in allocs if not has_exited(alloc)]
        self.allocs = {alloc.id: alloc for alloc in active if not is_stopping(alloc)}
        self.stopping = {alloc.id: alloc for alloc in active if is_stopping(alloc)}
        self.before = ""
        """The next allocation's predecessor, whose ports, cores, devices and volumes it may reuse."""
        self.successors: dict[str, Allocation] = {}
        self.job = job
        self.algorithm = algorithm
        self.per_device = self._per_device()

    def place(self, alloc: Allocation) -> None:
        """Count an allocation."""
        self.allocs[alloc.id] = alloc
        if self.before:
            self.successors[self.before] = alloc
            self.before = ""

    def remove(self, alloc_id: str) -> None:
        """Mark an allocation as stopping."""
        if alloc_id in self.allocs:
            self.stopping[alloc_id] = self.allocs.pop(alloc_id)

    def best(self, group: TaskGroup, penalties: Collection[str] = (), name: str = "") -> list[str]:
        """Return the IDs of the nodes tied for the best score, in order."""
        scores = {
            node.id: self.score(node, group, penalties)
            for node in self.nodes.values()
            if not self.problem(node, group, name)
        }
        if not scores:
            return []
        top = max(scores.values())
        return sorted(name for name, score in scores.items() if score >= top - EPSILON)

    def problem(self, node: Node, group: TaskGroup, name: str = "") -> str:
        """Return why the node cannot run the group's allocation `name`, or ""."""
        for reason in (
            self._not_eligible(node, group),
            self._no_volumes(node, group, name),
            self._forbidden_by_others(node, group),
            self._no_capacity(node, group),
        ):
            if reason:
                return reason
        return ""

    # -- feasibility -------------------------------------------------------------------------------

    def _is_in_scope(self, node: Node) -> bool:
        """Whether the job may use the node at all."""
        return not self._out_of_scope(node)

    def _out_of_scope(self, node: Node) -> str:
        if node.status != "ready" or node.scheduling_eligibility == "ineligible":
            return "not ready"
        if node.drain or node.drain_strategy is not None:
            return "draining"
        if self.job.node_pool not in ("all", node.node_pool):
            return "pool"
        if not any(
            fnmatch.fnmatchcase(node.datacenter, glob) for glob in self.job.datacenters or ["*"]
        ):
            return "datacenter"
        return ""

    def _not_eligible(self, node: Node, group: TaskGroup) -> str:
        if reason := self._out_of_scope(node):
            return reason
        for task in group.tasks or []:
            driver = (node.drivers or {}).get(task.driver)
            if driver is None or not driver.detected or not driver.healthy:
                return "driver"
        for constraint in self._constraints(group):
            if not constraint.operand.startswith("distinct") and not self._is_satisfied(
                constraint, node
            ):
                return (
                    f"constraint {constraint.l_target} {constraint.operand} {constraint.r_target}"
                )
        return ""

    def _no_volumes(self, node: Node, group: TaskGroup, name: str) -> str:
        for request in (group.volumes or {}).values():
            source = request.source + (name[name.rindex("[") :] if request.per_alloc else "")
            offered = (node.host_volumes or {}).get(source)
            if offered is None or (offered.read_only and not request.read_only):
                return "volume"
            if not offered.id:
                continue
            volume = self.volumes.get(offered.id)
            if volume is None or volume.state != "ready" or volume.namespace != self.job.namespace:
                return "volume is not ready"
            mode = _mode(request)
            if (mode, request.attachment_mode or "file-system") not in [
                (capability.access_mode, capability.attachment_mode)
                for capability in volume.requested_capabilities or []
            ]:
                return "volume does not offer this"
            if mode == "single-node-reader-only" and not request.read_only:
                return "volume is for readers"
            modes = [] if request.read_only else [*self.write_modes(node, source), mode]
            if len(modes) > 1 and "single-node-single-writer" in modes:
                return "volume has its writer"
        return ""

    def write_modes(self, node: Node, source: str) -> list[str]:
        """The modes in which allocations of the node write to a volume."""
        modes = []
        for alloc in self._holders(node):
            groups = (alloc.job or self.jobs[alloc.job_id]).task_groups or []
            (group,) = [group for group in groups if group.name == alloc.task_group]
            for request in (group.volumes or {}).values():
                own = request.source + (
                    alloc.name[alloc.name.rindex("[") :] if request.per_alloc else ""
                )
                if own == source and not request.read_only:
                    modes.append(_mode(request))
        return modes

    def _constraints(self, group: TaskGroup) -> list[Constraint]:
        constraints = [*(self.job.constraints or []), *(group.constraints or [])]
        for task in group.tasks or []:
            constraints += task.constraints or []
        return constraints

    def _is_satisfied(self, rule: Constraint | Affinity, node: Node) -> bool:
        left, right = self.value(rule.l_target, node), self.value(rule.r_target, node)
        match rule.operand:
            case "=" | "==" | "is":
                return left is not None and left == right
            case "!=" | "not":
                return left != right
            case "is_set":
                return left is not None
            case "is_not_set":
                return left is None
            case ">=":
                return left is not None and right is not None and int(left) >= int(right)
            case "<":
                return left is not None and right is not None and int(left) < int(right)
            case "regexp":
                return left is not None and right is not None and bool(re.search(right, left))
        raise AssertionError(f"the reference does not know {rule.operand}")

    def value(self, target: str, node: Node) -> str | None:
        """Resolve a constraint target on the node."""
        if not target.startswith("${"):
            return target
        name = target.removeprefix("${").removesuffix("}")
        known = {
            "node.datacenter": node.datacenter,
            "node.class": node.node_class,
            "node.pool": node.node_pool,
            "node.unique.id": node.id,
            "node.unique.name": node.name,
        }
        if name in known:
            return known[name]
        kind, _, key = name.partition(".")
        return ({"attr": node.attributes, "meta": node.meta}.get(kind) or {}).get(key)

    # -- distinct constraints ----------------------------------------------------------------------

    def _job_allocs(self, group: TaskGroup | None = None) -> list[Allocation]:
        """Return the job's live allocations, optionally for one group."""
        return [
            alloc
            for alloc in self.allocs.values()
            if alloc.job_id == self.job.id and (group is None or alloc.task_group == group.name)
        ]

    def _forbidden_by_others(self, node: Node, group: TaskGroup) -> str:
        group_constraints = [*(group.constraints or [])]
        for task in group.tasks or []:
            group_constraints += task.constraints or []
        for constraints, others in (
            (self.job.constraints or [], self._job_allocs()),
            (group_constraints, self._job_allocs(group)),
        ):
            for constraint in constraints:
                hosts = constraint.operand == "distinct_hosts" and constraint.r_target != "false"
                if hosts and any(alloc.node_id == node.id for alloc in others):
                    return "distinct_hosts"
                if constraint.operand == "distinct_property":
                    actual = self.value(constraint.l_target, node)
                    if actual is None:
                        return "distinct_property"
                    same = sum(
                        self.value(constraint.l_target, self.nodes[alloc.node_id]) == actual
                        for alloc in others
                        if alloc.node_id in self.nodes
                    )
                    if same >= int(constraint.r_target or 1):
                        return "distinct_property"
        return ""

    # -- capacity ----------------------------------------------------------------------------------

    def _allocs_on(self, node: Node) -> list[Allocation]:
        return [alloc for alloc in self.allocs.values() if alloc.node_id == node.id]

    def _holders(self, node: Node) -> list[Allocation]:
        """Return live allocations, and stopping ones whose resources cannot be reused."""
        leaving = [
            alloc
            for alloc in self.stopping.values()
            if alloc.node_id == node.id and alloc.id != self.before
        ]
        return [*self._allocs_on(node), *leaving]

    def used(self, node: Node) -> tuple[int, int, int]:
        """Return the CPU (MHz), memory and disk (MiB) of live allocations."""
        cpu = memory = disk = 0
        for alloc in self._allocs_on(node):
            assert alloc.allocated_resources is not None
            task_usage = taken_by(alloc)
            cpu, memory = cpu + task_usage[0], memory + task_usage[1]
            disk += alloc.allocated_resources.shared.disk_mb
        return cpu, memory, disk

    def usable(self, node: Node) -> tuple[int, int, int]:
        """Return the node's allocatable CPU (MHz), memory and disk (MiB)."""
        capacity, keep = node.node_resources, node.reserved_resources
        assert capacity is not None
        total = capacity.cpu.cpu_shares, capacity.memory.memory_mb, capacity.disk.disk_mb
        if keep is None:
            return total
        reserved = keep.cpu.cpu_shares, keep.memory.memory_mb, keep.disk.disk_mb
        return total[0] - reserved[0], total[1] - reserved[1], total[2] - reserved[2]

    def requested(self, node: Node, group: TaskGroup) -> tuple[int, int, int]:
        """Return one allocation's CPU (MHz), memory and disk (MiB). A core counts as its share of the node's MHz."""
        assert node.node_resources is not None
        capacity = node.node_resources.cpu
        cpu = memory = 0
        for resources in _resources(group):
            if resources.cores:
                cpu += resources.cores * (capacity.cpu_shares // capacity.total_cpu_cores)
            else:
                cpu += resources.cpu
            memory += resources.memory_mb
        return cpu, memory, group.ephemeral_disk.size_mb if group.ephemeral_disk else 0

    def _no_capacity(self, node: Node, group: TaskGroup) -> str:
        sums = zip(
            self.used(node),
            self.requested(node, group),
            self.usable(node),
            ("cpu", "memory", "disk"),
            strict=True,
        )
        for used, requested, usable, name in sums:
            if used + requested > usable:
                return name
        if node.node_max_allocs and len(self._allocs_on(node)) >= node.node_max_allocs:
            return "max allocations"
        return (
            self._no_cores(node, group)
            or self._no_ports(node, group)
            or ("" if self._device_choices(node, group) else "devices")
        )

    def _no_cores(self, node: Node, group: TaskGroup) -> str:
        assert node.node_resources is not None
        free = set(node.node_resources.cpu.reservable_cpu_cores or [])
        for alloc in self._holders(node):
            for task in (alloc.allocated_resources.tasks or {}).values():  # type: ignore[union-attr]
                free -= set(task.cpu.reserved_cores or [])
        requested = sum(resources.cores for resources in _resources(group))
        return "cores" if requested > len(free) else ""

    def _no_ports(self, node: Node, group: TaskGroup) -> str:
        """Every node of these tests has one address, so a port is a number."""
        assert node.node_resources is not None
        used: set[int] = set()
        for alloc in self._holders(node):
            for port in alloc.allocated_resources.shared.ports or []:  # type: ignore[union-attr]
                used.add(port.value)
        dynamic = 0
        for network in group.networks or []:
            for port in network.reserved_ports or []:
                if port.value in used:
                    return "port"
                used.add(port.value)
            dynamic += len(network.dynamic_ports or [])
        low, high = (
            node.node_resources.min_dynamic_port,
            node.node_resources.max_dynamic_port,
        )
        free = high - low + 1 - sum(low <= port <= high for port in used)
        return "dynamic ports" if dynamic > free else ""

    # -- devices ------------------------------------------------------------------------------------------

    def free_devices(self, node: Node) -> dict[Device, int]:
        """Return the free thousandths of each healthy device."""
        assert node.node_resources is not None
        remaining = {
            (device.vendor, device.type, device.name, instance.id): 1000
            for device in node.node_resources.devices or []
            for instance in device.instances or []
            if instance.healthy
        }
        for device, share in self._taken_devices(node):
            if device in remaining:
                remaining[device] -= share
        return remaining

    def _taken_devices(self, node: Node) -> Iterable[tuple[Device, int]]:
        for alloc in self._holders(node):
            successor = self.successors.get(alloc.id)
            passed = dict(devices_of(successor)) if successor is not None else {}
            for device, share in devices_of(alloc):
                # The two never run at the same time.
                yield device, max(0, share - passed.get(device, 0))

    def accepts(self, requested: RequestedDevice, device: Device, node: Node) -> bool:
        """Whether a device matches the request."""
        parts = requested.name.split("/")
        if parts != {1: [device[1]], 2: [*device[:2]], 3: [*device[:3]]}[len(parts)]:
            return False
        return all(
            self._device_fact(constraint.l_target, device, node) >= int(constraint.r_target)
            if constraint.operand == ">="
            else self._device_fact(constraint.l_target, device, node) == constraint.r_target
            for constraint in requested.constraints or []
        )

    def _device_fact(self, target: str, device: Device, node: Node) -> Any:
        assert node.node_resources is not None
        if target == "${device.model}":
            return device[2]
        assert target == "${device.attr.memory}"
        return next(
            device_group.attributes["memory"].int_val
            for device_group in node.node_resources.devices or []
            if device_group.name == device[2] and device_group.attributes
        )

    def _device_choices(self, node: Node, group: TaskGroup) -> list[list[Device]]:
        """Return every feasible assignment of models to requests, with one representative device per request."""
        requests = [device for resources in _resources(group) for device in resources.devices or []]
        choices: list[list[Device]] = []

        def search(
            rest: list[RequestedDevice], remaining: dict[Device, int], chosen: list[Device]
        ) -> None:
            if not rest:
                choices.append(chosen)
                return
            request, *others = rest
            share = request.share or 1000
            free = [
                d for d in remaining if remaining[d] >= share and self.accepts(request, d, node)
            ]
            for picked in combinations(free, request.count or 1):
                if len({device[:3] for device in picked}) == 1:
                    after = {d: n - share * (d in picked) for d, n in remaining.items()}
                    search(others, after, [*chosen, picked[0]])

        search(requests, self.free_devices(node), [])
        return choices

    def _device_affinity(self, node: Node, group: TaskGroup) -> float:
        """Each request in turn gets its preferred model among those that leave enough for the rest."""
        requests = [device for resources in _resources(group) for device in resources.devices or []]
        total = sum(abs(a.weight or 0) for request in requests for a in request.affinities or [])
        if not total:
            return 0.0
        preferred = [
            [
                sum(
                    affinity.weight or 0
                    for affinity in request.affinities or []
                    if self._device_fact(affinity.l_target, device, node) == affinity.r_target
                )
                for request, device in zip(requests, choice, strict=True)
            ]
            for choice in self._device_choices(node, group)
        ]
        return sum(max(preferred)) / total

    def collides(self, alloc: Allocation) -> bool:
        """Whether something on its node already holds a port, a core or a device of the allocation."""
        node = self.nodes[alloc.node_id]
        remaining = self.free_devices(node)
        if any(remaining.get(device, 0) < share for device, share in devices_of(alloc)):
            return True
        others = self._holders(node)
        return any(_held(alloc) & _held(other) for other in others if other.id != alloc.id)

    # -- scoring -----------------------------------------------------------------------------------

    def score(self, node: Node, group: TaskGroup, penalties: Collection[str] = ()) -> float:
        """Return the mean of the packing score and the other applicable scores."""
        parts = [self._packing(node, group)]
        same = sum(alloc.node_id == node.id for alloc in self._job_allocs(group))
        if same:
            parts.append(-(same + 1) / max(group.count, 1))
        if node.id in penalties:
            parts.append(-1.0)
        affinity = self._affinity(node, group)
        if affinity:
            parts.append(affinity)
        devices = self._device_affinity(node, group)
        if devices:
            parts.append(devices)
        spread = self._spread(node, group)
        if spread:
            parts.append(spread)
        return sum(parts) / len(parts)

    def _packing(self, node: Node, group: TaskGroup) -> float:
        assert node.node_resources is not None
        remaining = []
        for used, requested, usable in zip(
            self.used(node), self.requested(node, group), self.usable(node), strict=True
        ):
            remaining.append(1 - (used + requested) / usable if usable else 0.0)
        cpu, memory, _ = remaining
        if self.algorithm == "gpu-aware":
            return self._stranding_score(node, group, cpu + memory)
        if self.algorithm == "balanced":
            score = 1 - (cpu + memory + 6 * abs(cpu - memory)) / 8
        elif self.algorithm == "spread":
            score = min(max(10**cpu + 10**memory - 2, 0.0), 18.0) / 18.0
        else:
            score = min(max(20 - 10**cpu - 10**memory, 0.0), 18.0) / 18.0
        if not node.node_resources.devices:
            return score
        full = self._devices_full(node, group)
        return (score + 2 * (1 - full if self.algorithm == "spread" else full)) / 3

    def _devices_full(self, node: Node, group: TaskGroup) -> float:
        """Return the fraction of healthy devices in use after one more allocation."""
        healthy = _healthy(node)
        used = sum(share for _, share in self._taken_devices(node)) / 1000
        return min(1.0, (used + _devices_requested(group)) / healthy) if healthy else 0.0

    def _per_device(self) -> tuple[float, float]:
        """Return the MHz and MiB per device at the start of the pass, in quarter steps on a log2 scale."""
        in_scope = [node for node in self.nodes.values() if self._is_in_scope(node)]
        held = [alloc for node in in_scope for alloc in self._allocs_on(node) if devices_of(alloc)]
        devices = sum(share for alloc in held for _, share in devices_of(alloc)) / 1000
        cpu, memory = (sum(taken_by(alloc)[kind] for alloc in held) for kind in (0, 1))
        if not held:
            equipped = [node for node in in_scope if _healthy(node)]
            devices = sum(_healthy(node) for node in equipped)
            cpu, memory = (sum(self.usable(node)[kind] for node in equipped) for kind in (0, 1))
        if not devices:
            return 1.0, 1.0
        return _quarter(cpu / devices), _quarter(memory / devices)

    def _stranding_score(self, node: Node, group: TaskGroup, empty: float) -> float:
        """Score higher when one more allocation strands fewer free devices without CPU or memory."""
        devices = _healthy(node)
        used = sum(share for _, share in self._taken_devices(node)) / 1000
        requested = _devices_requested(group)
        lost = []
        for extra in (0, 1):
            free = max(0.0, devices - used - extra * requested)
            cpu, memory = (
                (capacity - used - extra * requested) / per_device
                for capacity, used, requested, per_device in zip(
                    self.usable(node),
                    self.used(node),
                    self.requested(node, group),
                    self.per_device,
                    strict=False,
                )
            )
            lost.append(max(0.0, free - cpu, free - memory))
        if devices:
            empty += free / devices + (0 if requested else 2)
        return 1 / (1 + math.exp(lost[1] - lost[0] + empty / 10))

    def _affinity(self, node: Node, group: TaskGroup) -> float:
        affinities = [*(self.job.affinities or []), *(group.affinities or [])]
        for task in group.tasks or []:
            affinities += task.affinities or []
        total = sum(abs(affinity.weight or 0) for affinity in affinities)
        matched = sum(
            affinity.weight or 0 for affinity in affinities if self._is_satisfied(affinity, node)
        )
        return matched / total if total else 0.0

    def _spread(self, node: Node, group: TaskGroup) -> float:
        spreads = [*(group.spreads or []), *(self.job.spreads or [])]
        total = sum(spread.weight or 0 for spread in spreads)
        if not total:
            return 0.0
        return sum(
            self._boost(spread, node, group) * (spread.weight or 0) / total for spread in spreads
        )

    def _boost(self, spread: Spread, node: Node, group: TaskGroup) -> float:
        actual = self.value(spread.attribute, node)
        if actual is None:
            return -1.0
        counts = Counter(
            self.value(spread.attribute, self.nodes[alloc.node_id])
            for alloc in self._job_allocs(group)
            if alloc.node_id in self.nodes
        )
        del counts[None]
        targets = spread.spread_target or []
        if targets:
            target_counts = {target.value: target.percent / 100 * group.count for target in targets}
            rest = 100 - sum(target.percent for target in targets)
            desired = target_counts.get(actual, rest / 100 * group.count if rest > 0 else 0.0)
            return (desired - (counts[actual] + 1)) / desired if desired else -1.0
        if not counts:
            return 0.0
        minimum, maximum = min(counts.values()), max(counts.values())
        if counts[actual] != minimum:
            return (minimum - counts[actual]) / minimum
        if minimum == maximum:
            return -1.0
        return (maximum - minimum) / minimum


def _healthy(node: Node) -> int:
    assert node.node_resources is not None
    return sum(
        instance.healthy
        for device in node.node_resources.devices or []
        for instance in device.instances or []
    )


def _devices_requested(group: TaskGroup) -> float:
    return (
        sum(
            (device.count or 1) * (device.share or 1000)
            for resources in _resources(group)
            for device in resources.devices or []
        )
        / 1000
    )


def _quarter(amount: float) -> float:
    return 2 ** (round(4 * math.log2(max(amount, 1))) / 4)


def _resources(group: TaskGroup) -> list[Resources]:
    tasks: list[Task] = group.tasks or []
    return [task.resources for task in tasks if task.resources is not None]


def _held(alloc: Allocation) -> set[tuple[str, object]]:
    """Return the allocation's exclusive resources."""
    assert alloc.allocated_resources is not None
    held: set[tuple[str, object]] = {
        ("port", port.value) for port in alloc.allocated_resources.shared.ports or []
    }
    for task in (alloc.allocated_resources.tasks or {}).values():
        held |= {("core", core) for core in task.cpu.reserved_cores or []}
    return held
