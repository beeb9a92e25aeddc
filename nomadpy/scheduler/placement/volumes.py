"""Check whether a node has the host volumes that a group's next allocation needs.

feasibility.py checks that volumes with the requested names exist, which is enough for static volumes. A dynamic
volume must also be ready, support the requested access mode, and have no other writer if it allows only one. A
sticky volume must be the one that the group has claimed (state/tables/host_volumes.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import followed
from nomadpy.models.allocations.terminal_status import (
    client_terminal,
    server_terminal,
    stopping,
    terminal,
)
from nomadpy.models.jobs.job import Job, TaskGroup, VolumeRequest, find_group
from nomadpy.models.nodes.host_volume import (
    MULTI_WRITER,
    READER_ONLY,
    READY,
    SINGLE_WRITER,
    HostVolume,
    access_of,
    attachment_of,
    host_requests,
    index_of,
    source_of,
)
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_names import find_volume
from nomadpy.models.scheduling.plan import Plan
from nomadpy.scheduler.capacity.plan_fit import NodePlan
from nomadpy.scheduler.placement.cluster import NodeState
from nomadpy.scheduler.placement.csi_volumes import CSIRules
from nomadpy.scheduler.snapshot import Snapshot

MISSING = "missing compatible host volumes"
"""The reason shown in metrics for any node that lacks a usable volume."""


def per_alloc(group: TaskGroup) -> bool:
    """Whether each allocation requests its own volume, so that feasibility differs by allocation."""
    return any(request.per_alloc for request in (group.volumes or {}).values())


def sticky(group: TaskGroup) -> bool:
    """Whether the group requests sticky volumes."""
    return any(request.sticky for request in host_requests(group))


def keeps_data(group: TaskGroup) -> bool:
    """Whether the group's allocations write data that a move would leave behind."""
    return any(not request.read_only for request in host_requests(group))


class Aim(msgspec.Struct, frozen=True):
    """The acceptable volume IDs for each source in a sticky request; a missing entry allows any.

    unclaimed: not claimed by any group. excluded: the volumes of the group's other members.
    """

    allowed: dict[str, frozenset[str]] = {}
    unclaimed: bool = False
    excluded: frozenset[str] = frozenset()


class GroupClaims:
    """One group's volume claims, updated during a pass."""

    def __init__(
        self, snapshot: Snapshot, job: Job, group: str, leaving: Collection[str] = ()
    ) -> None:
        """leaving: the IDs of allocations that the pass replaces. Their successors inherit their claims."""
        self._snapshot = snapshot
        self._leaving = frozenset(leaving)
        # Each volume's holder and name, by ID.
        self._holder: dict[str, str] = {}
        self._name: dict[str, str] = {}
        self._namespace = job.namespace
        self._placed: dict[str, Allocation] = {}
        for claim in snapshot.volume_claims_by_job(job.namespace, job.id):
            if claim.task_group_name == group:
                self._holder[claim.volume_id] = claim.alloc_id
                self._name[claim.volume_id] = claim.volume_name

    def aims(
        self, group: TaskGroup, previous: Allocation | None, index: int | None = None
    ) -> list[Aim]:
        """Return the acceptable volumes for the next allocation, best first.

        previous: the allocation that it replaces. index: the index in its name, if known.
        """
        allowed: dict[str, frozenset[str]] = {}
        unshared = set()
        for request in host_requests(group):
            if not request.sticky:
                continue
            if ids := self._allowed(request.source, previous, index, group.count or 0):
                allowed[request.source] = ids
            elif not request.read_only and access_of(request) != MULTI_WRITER:
                unshared.add(request.source)
        # A canary has the index of the member that it will replace.
        excluded = frozenset(
            volume_id
            for volume_id, name in self._name.items()
            if name in unshared and self._member(volume_id) != index
        )
        if allowed:
            return [Aim(allowed, excluded=excluded)]
        return [Aim(unclaimed=True), Aim(excluded=excluded)]

    def take(self, alloc: Allocation, group: TaskGroup, node: Node) -> None:
        """Record the claims of a placed allocation."""
        self._placed[alloc.id] = alloc
        for request in host_requests(group):
            volume = (
                find_volume(node.host_volumes, alloc.namespace, request.source)
                if request.sticky
                else None
            )
            if volume is not None and volume.id:
                self._name[volume.id] = request.source
                if self._is_free(self._holder.get(volume.id, "")) or (
                    self._holder.get(volume.id) == alloc.previous_allocation
                ):
                    self._holder[volume.id] = alloc.id

    def is_claimed(self, volume_id: str) -> bool:
        """Whether any group holds the volume."""
        return volume_id in self._holder or bool(self._snapshot.volume_claims_by_volume(volume_id))

    def _allowed(
        self, source: str, previous: Allocation | None, index: int | None, count: int
    ) -> frozenset[str]:
        claimed = [volume_id for volume_id, name in self._name.items() if name == source]
        if previous is not None:
            held = [volume_id for volume_id in claimed if self._holder[volume_id] == previous.id]
            # If two allocations shared a volume, the claim names only one.
            held = held or [
                volume_id for volume_id in claimed if self._node_of(volume_id) == previous.node_id
            ]
            if held:
                return frozenset(held)
        free = frozenset(
            volume_id for volume_id in claimed if self._is_free(self._holder[volume_id])
        )
        if index is None:
            return free
        members = {volume_id: self._member(volume_id) for volume_id in claimed}
        if same_index := frozenset(volume_id for volume_id in free if members[volume_id] == index):
            return same_index
        # A member that is stopped or lost comes back for its volume.
        returning = set(range(count)) - {members[volume_id] for volume_id in members.keys() - free}
        return frozenset(volume_id for volume_id in free if members[volume_id] not in returning)

    def _member(self, volume_id: str) -> int:
        """Return the index of the volume's last holder, or -1 if it has been garbage collected."""
        alloc_id = self._holder[volume_id]
        holder = self._placed.get(alloc_id) or self._snapshot.alloc(alloc_id)
        return -1 if holder is None else index_of(holder.name)

    def _node_of(self, volume_id: str) -> str:
        volume = self._snapshot.host_volume(self._namespace, volume_id)
        return "" if volume is None else volume.node_id

    def _is_free(self, alloc_id: str) -> bool:
        """Whether the holder will have no successor, so that a new allocation can claim the volume."""
        if alloc_id in self._leaving or alloc_id in self._placed:
            return False
        holder = self._snapshot.alloc(alloc_id)
        if holder is None:
            return True
        if not terminal(holder):
            return False
        # A failed allocation that is waiting to be rescheduled will have a successor.
        return not (holder.desired_status == "run" and holder.followup_eval_id)


class VolumeRules:
    """The volume requirements of a group's next allocation."""

    def __init__(
        self, snapshot: Snapshot, job: Job, group: TaskGroup, index: int, claims: GroupClaims
    ) -> None:
        """index: the allocation's index, for per_alloc."""
        self._snapshot = snapshot
        self._job = job
        self._claims = claims
        self._requests = [(source_of(request, index), request) for request in host_requests(group)]
        self._csi = CSIRules(snapshot, job, group, index)
        self.aim = Aim()

    def __bool__(self) -> bool:
        return bool(self._requests or self._csi)

    def problem(self, state: NodeState) -> str:
        """Return why the node cannot currently take the allocation, or ""."""
        return MISSING if self._host_problem(state) else self._csi.problem(state)

    def why(self, state: NodeState) -> str:
        """Like `problem`, but as a sentence about the node."""
        return self._host_problem(state) or self._csi.problem(state)

    def _host_problem(self, state: NodeState) -> str:
        for source, request in self._requests:
            problem = lacks(
                self._snapshot, self._job, state.node, source, request, state.holders
            ) or self._claim_mismatch(state.node, source, request)
            if problem:
                return problem
        return ""

    def _claim_mismatch(self, node: Node, source: str, request: VolumeRequest) -> str:
        node_volume = find_volume(node.host_volumes, self._job.namespace, source)
        if not request.sticky or node_volume is None or not node_volume.id:
            return ""
        allowed = self.aim.allowed.get(source)
        if allowed is not None and node_volume.id not in allowed:
            held = ", ".join(sorted(allowed))
            return f'its volume "{source}" ({node_volume.id}) is not the one that the group has claimed ({held})'
        if node_volume.id in self.aim.excluded:
            return f'its volume "{source}" ({node_volume.id}) is claimed by another allocation of the group'
        if self.aim.unclaimed and self._claims.is_claimed(node_volume.id):
            return f'its volume "{source}" ({node_volume.id}) is claimed by another group'
        return ""


def lacks(
    snapshot: Snapshot,
    job: Job,
    node: Node,
    source: str,
    request: VolumeRequest,
    others: Callable[[], Iterable[Allocation]],
) -> str:
    """Return a sentence on why a node cannot provide a volume, or "". others: its other allocations that have not exited."""
    node_volume = find_volume(node.host_volumes, job.namespace, source)
    if node_volume is None:
        return f'it has no host volume "{source}"'
    if node_volume.read_only and not request.read_only:
        return f'its host volume "{source}" is read-only'
    if not node_volume.id:
        return ""
    volume = snapshot.host_volume(job.namespace, node_volume.id)
    if volume is None:
        return f'its volume "{source}" is not in namespace "{job.namespace}"'
    if volume.node_id != node.id:
        return f'it has only a copy of volume "{source}", which is on another node'
    if volume.state != READY:
        if volume.operation is not None and volume.operation.needs_volume_unused:
            return f'its volume "{source}" is {volume.state} until its {volume.operation.kind} operation finishes'
        return f'its volume "{source}" is {volume.state}'
    access, attachment = access_of(request), attachment_of(request)
    if not _offers(volume, access, attachment):
        offered = ", ".join(
            f"{capability.access_mode} {capability.attachment_mode}"
            for capability in volume.requested_capabilities or ()
        )
        return f'its volume "{source}" does not support {access} {attachment}; it supports {offered or "nothing"}'
    if request.read_only:
        return ""
    if access == READER_ONLY:
        return (
            f'its volume "{source}" is requested as writable, but the access mode is {READER_ONLY}'
        )
    for other in others():
        if _writes(snapshot, other, job.namespace, source, alone=access != SINGLE_WRITER):
            leaves = ", which is stopping" if stopping(other) else ""
            return f'its volume "{source}" is in use for writing by allocation {other.id} of job "{other.job_id}"{leaves}'
    return ""


def _offers(volume: HostVolume, access: str, attachment: str) -> bool:
    return any(
        capability.access_mode == access and capability.attachment_mode == attachment
        for capability in volume.requested_capabilities or ()
    )


def _writes(
    snapshot: Snapshot, alloc: Allocation, namespace: str, source: str, *, alone: bool
) -> bool:
    """Whether an allocation on the volume's node writes to it. alone: count only exclusive writers."""
    if alloc.namespace != namespace:
        return False
    job = alloc.job or snapshot.job(alloc.namespace, alloc.job_id)
    index = index_of(alloc.name)
    return any(
        source_of(request, index) == source
        and not request.read_only
        and (not alone or access_of(request) == SINGLE_WRITER)
        for request in host_requests(find_group(job, alloc.task_group))
    )


class PlanVolumes:
    """Rechecks against the latest state that the volumes for a plan's placements are still available."""

    def __init__(self, snapshot: Snapshot, plan: Plan) -> None:
        self._snapshot = snapshot
        ref = plan.job
        self._job = (
            None if ref is None else snapshot.job_version(ref.namespace, ref.job_id, ref.version)
        )
        jobs = [
            self._job,
            *{id(a.job): a.job for a in plan.placements if a.job is not None}.values(),
        ]
        self._uses_volumes = any(
            any(host_requests(group))
            for job in jobs
            if job is not None
            for group in job.task_groups or ()
        )

    def problem(
        self, node_id: str, present: Callable[[str], Iterable[Allocation]], wanted: NodePlan
    ) -> str:
        """Return why the plan's changes on one node are not allowed, or "". present: returns a node's allocations."""
        if not self._uses_volumes or not wanted.placements:
            return ""
        node = self._snapshot.node(node_id)
        others = [alloc for alloc in present(node_id) if not client_terminal(alloc)]
        live_ids = {alloc.id for alloc in others if not server_terminal(alloc)}
        for alloc in wanted.placements:
            if alloc.id in live_ids:
                continue
            before = followed(alloc)
            job = alloc.job or self._job
            index = index_of(alloc.name)
            for request in host_requests(find_group(job, alloc.task_group)):
                if node is None or job is None:
                    return MISSING
                source = source_of(request, index)
                problem = lacks(
                    self._snapshot,
                    job,
                    node,
                    source,
                    request,
                    lambda: [other for other in others if other.id not in before],  # noqa: B023 - called immediately
                )
                if problem:
                    return f"{MISSING}: {problem}"
            others.append(alloc)
        return ""
