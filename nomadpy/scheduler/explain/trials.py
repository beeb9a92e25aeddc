"""Try a suggested fix on a copy of the state with the real scheduler, so that only advice that works is given."""

import enum
from collections.abc import Callable, Collection, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from nomadpy.jobspec.validation.group import group_errors
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.cluster.operator import PreemptionConfig
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.nodes.node import PRESSURE_ATTRIBUTE
from nomadpy.models.scheduling.what_if import WhatIfRequest
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.capacity.fit import Amount
from nomadpy.scheduler.explain.what_if import World
from nomadpy.scheduler.reconcile.updates import needs_replacement, same_version
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import host_volumes, operator

_MIN_TRIALS, _MAX_TRIALS = 8, 64
_NODE_BUDGET = 20_000
"""The trials of one explanation may load this many nodes together, within the limits above."""


class Placed(enum.Enum):
    """How many of a group's missing allocations a fix would place."""

    ALL = enum.auto()
    SOME = enum.auto()
    NONE = enum.auto()
    UNKNOWN = enum.auto()


class Trials:
    """Tries fixes for one job. Each method takes the group to judge, and starts from the original state."""

    def __init__(self, job: Job, snapshot: Snapshot, entropy: Entropy, now_ns: int) -> None:
        self._job = job
        self._snapshot = snapshot
        self._entropy = entropy
        self._now_ns = now_ns
        nodes = max(1, len(snapshot.rows(schema.NODES)))
        self._remaining = min(max(_NODE_BUDGET // nodes, _MIN_TRIALS), _MAX_TRIALS)

    def waiting(self, group: TaskGroup) -> Placed:
        """Change nothing, and let the stopping allocations exit."""
        return self._run(group)

    def resizing(self, group: TaskGroup, requested: Amount, sizes: Mapping[str, int]) -> Placed:
        """Shrink the group from `requested` to `sizes`, which is keyed by Amount's fields. Its tasks shrink in proportion."""
        tasks = []
        for task in group.tasks or ():
            if task.resources is None:
                tasks.append(task)
                continue
            shrunk = {
                name: getattr(task.resources, name) * size // getattr(requested, name)
                for name, size in sizes.items()
                if name != "disk_mb"
            }
            tasks.append(replace(task, resources=replace(task.resources, **shrunk)))
        disk = group.ephemeral_disk
        if disk is not None and "disk_mb" in sizes:
            disk = replace(disk, size_mb=sizes["disk_mb"])
        return self._with_group(group, replace(group, tasks=tasks, ephemeral_disk=disk))

    def with_dynamic_ports(self, group: TaskGroup) -> Placed:
        """Replace the group's static ports with dynamic ones."""
        tasks = [
            replace(task, resources=replace(task.resources, networks=_dynamic(networks)))
            if task.resources is not None and (networks := task.resources.networks)
            else task
            for task in group.tasks or ()
        ]
        networks = _dynamic(group.networks) if group.networks else None
        return self._with_group(group, replace(group, networks=networks, tasks=tasks))

    def respelling(self, group: TaskGroup, field: str, typo: str, word: str) -> Placed:
        """Correct a value wherever the job has it in a field with this name."""
        return self._run(group, job=_respelled(self._job, field, typo, word))

    def restoring(self, group: TaskGroup, node_ids: Collection[str]) -> Placed:
        """Make the nodes ready for placements."""

        def change(tx: Transaction) -> None:
            for node in filter(None, map(tx.node, node_ids)):
                attributes = dict(node.attributes or {})
                attributes.pop(PRESSURE_ATTRIBUTE, None)
                ready = replace(
                    node,
                    status="ready",
                    scheduling_eligibility="eligible",
                    drain=False,
                    drain_strategy=None,
                    attributes=attributes,
                )
                tx.put(schema.NODES, node.id, ready)
                host_volumes.follow(tx, node.id)

        return self._run(group, change=change)

    def preempting(self, group: TaskGroup) -> Placed:
        """Allow the job to preempt."""
        allowed = PreemptionConfig(
            system_scheduler_enabled=True,
            sys_batch_scheduler_enabled=True,
            batch_scheduler_enabled=True,
            service_scheduler_enabled=True,
        )
        config = replace(self._snapshot.scheduler_config(), preemption_config=allowed)
        return self._run(group, change=lambda tx: operator.set_scheduler_config(tx, config, None))

    def without_quota(self, group: TaskGroup) -> Placed:
        """Lift the quota of the job's namespace."""

        def change(tx: Transaction) -> None:
            if namespace := tx.namespace(self._job.namespace):
                tx.put(schema.NAMESPACES, namespace.name, replace(namespace, quota=""))

        return self._run(group, change=change)

    def _with_group(self, group: TaskGroup, changed: TaskGroup) -> Placed:
        if group_errors(changed, self._job) != group_errors(group, self._job):
            # For example, it is below the minimum memory, or its logs no longer fit its disk.
            return Placed.NONE
        groups = [changed if old.name == group.name else old for old in self._job.task_groups or ()]
        return self._run(group, job=replace(self._job, task_groups=groups))

    def _run(
        self,
        group: TaskGroup,
        *,
        job: Job | None = None,
        change: Callable[[Transaction], object] | None = None,
    ) -> Placed:
        if not self._remaining:
            return Placed.UNKNOWN
        self._remaining -= 1
        key = (self._job.namespace, self._job.id)
        world = World(self._snapshot, self._now_ns, self._entropy)
        try:
            world.change(WhatIfRequest(), [] if job is None else [job])
        except NomadError:
            # The servers would reject the changed job too.
            return Placed.NONE
        if change is not None:
            with world.entry() as tx:
                change(tx)
        decision = world.converge(key)
        if decision is None:
            return Placed.UNKNOWN
        has_placed = any(
            alloc.task_group == group.name
            and not terminal(alloc)
            and self._is_new_or_resized(alloc)
            for alloc in world.snapshot().allocs_by_job(*key)
        )
        if not has_placed:
            return Placed.NONE
        return Placed.SOME if group.name in decision.failed_tg_allocs else Placed.ALL

    def _is_new_or_resized(self, alloc: Allocation) -> bool:
        before = self._snapshot.alloc(alloc.id)
        if before is None:
            return True
        if before.job is None or alloc.job is None or same_version(before.job, alloc.job):
            return False
        return needs_replacement(before.job, alloc.job, alloc.task_group)


def _dynamic(networks: list[NetworkResource]) -> list[NetworkResource]:
    return [
        replace(
            network,
            reserved_ports=None,
            dynamic_ports=[
                *(network.dynamic_ports or ()),
                *(replace(port, value=0) for port in network.reserved_ports or ()),
            ],
        )
        for network in networks
    ]


def _respelled(value: Any, field: str, typo: str, word: str, *, is_in_field: bool = False) -> Any:
    """Return a copy of a job or any part of it."""
    if isinstance(value, msgspec.Struct):
        fields = {
            name: _respelled(part, field, typo, word, is_in_field=name == field)
            for name, part in msgspec.structs.asdict(value).items()
        }
        return replace(value, **fields)
    if isinstance(value, list):
        return [_respelled(item, field, typo, word, is_in_field=is_in_field) for item in value]
    if isinstance(value, dict):
        return {key: _respelled(item, field, typo, word) for key, item in value.items()}
    return word if is_in_field and value == typo else value
