"""Check whether a node has the host volumes that a group's next allocation needs.

feasibility.py checks that volumes with the requested names exist, which is enough for static volumes. A dynamic
volume must also be ready, support the requested access mode, and have no other writer if it allows only one. A
volume that is sticky, or that the group has written to, must be the one that it has claimed (state/tables/host_volumes.py).
"""

import re
from collections.abc import Callable, Collection, Iterable

import msgspec

from nomadpy.jobspec.bound_volumes import (
    BOUND_VOLUMES_FORMAT,
    bound_requests,
    claim_owner,
    claimable_id,
    node_of_static,
    was_never_used,
)
from nomadpy.jobspec.data_mounts import task_storage
from nomadpy.jobspec.validation.hazards import holds_database
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import followed
from nomadpy.models.allocations.terminal_status import (
    client_terminal,
    server_terminal,
    stopping,
    terminal,
)
from nomadpy.models.jobs.job import Job, TaskGroup, VolumeRequest, find_group
from nomadpy.models.jobs.stack_meta import OTHER_COMMAND_KEY
from nomadpy.models.nodes.host_volume import (
    MULTI_WRITER,
    READER_ONLY,
    READY,
    SINGLE_WRITER,
    HostVolume,
    TaskGroupHostVolumeClaim,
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
_IMAGE_NAME = re.compile(r"^(?:[^@]*/)?([^/:@]*).*")


def per_alloc(group: TaskGroup) -> bool:
    """Whether each allocation requests its own volume, so that feasibility differs by allocation."""
    return any(request.per_alloc for request in (group.volumes or {}).values())


def sticky(group: TaskGroup) -> bool:
    """Whether the group requests sticky volumes."""
    return any(request.sticky for request in host_requests(group))


def claims_volumes(snapshot: Snapshot, job: Job, group: TaskGroup) -> bool:
    """Whether the group's allocations stay with their volumes."""
    return sticky(group) or bool(_bound_requests(snapshot, job, group))


def _bound_requests(snapshot: Snapshot, job: Job, group: TaskGroup) -> list[VolumeRequest]:
    is_supported = group.volumes and snapshot.log_format() >= BOUND_VOLUMES_FORMAT
    return bound_requests(job, group) if is_supported else []


def keeps_data(group: TaskGroup) -> bool:
    """Whether the group's allocations write data that a move would leave behind."""
    return any(not request.read_only for request in host_requests(group))


class Aim(msgspec.Struct, frozen=True):
    """The acceptable volume IDs for each claimed source; a missing entry allows any.

    unclaimed: not claimed by any group. excluded: the volumes of the group's other members.
    """

    allowed: dict[str, frozenset[str]] = {}
    unclaimed: bool = False
    excluded: frozenset[str] = frozenset()


def group_claims(snapshot: Snapshot, job: Job, group: str) -> list[TaskGroupHostVolumeClaim]:
    """Return the stored claims that apply to a group."""
    return [
        claim
        for owner in sorted({job.id, claim_owner(job)})
        for claim in snapshot.volume_claims_by_job(job.namespace, owner)
        if claim.task_group_name == group
    ]


def node_of(snapshot: Snapshot, namespace: str, volume_id: str) -> str:
    """Return the ID of the node with a claimed volume, or "" if the volume is gone."""
    volume = snapshot.host_volume(namespace, volume_id)
    return node_of_static(volume_id) if volume is None else volume.node_id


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
        self._job = job
        self._placed: dict[str, Allocation] = {}
        self._unused: set[str] = set()
        for claim in group_claims(snapshot, job, group):
            self._holder[claim.volume_id] = claim.alloc_id
            self._name[claim.volume_id] = claim.volume_name
            if was_never_used(claim, snapshot.alloc(claim.alloc_id)):
                self._unused.add(claim.volume_id)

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
        for request in _bound_requests(self._snapshot, self._job, group):
            source = source_of(request, index or 0)
            if ids := self._written(source, previous, index, group.count or 0):
                allowed[source] = ids
        # A canary has the index of the member that it will replace.
        excluded = frozenset(
            volume_id
            for volume_id, name in self._name.items()
            if name in unshared and self._member(volume_id) != index
        )
        if allowed:
            return [Aim(allowed, excluded=excluded)]
        if not sticky(group):
            return [Aim()]
        return [Aim(unclaimed=True), Aim(excluded=excluded)]

    def _written(
        self, source: str, previous: Allocation | None, index: int | None, count: int
    ) -> frozenset[str]:
        """Like `_allowed`, for a volume that is not sticky, and so can be shared with a canary."""
        own = frozenset(
            volume_id
            for volume_id, name in self._name.items()
            if name == source and self._member(volume_id) == index
        )
        if previous is None and own:
            return own - self._unused
        return (self._allowed(source, previous, index, count) or own) - self._unused

    def take(self, alloc: Allocation, group: TaskGroup, node: Node) -> None:
        """Record the claims of a placed allocation."""
        self._placed[alloc.id] = alloc
        bound = _bound_requests(self._snapshot, self._job, group)
        for request in host_requests(group):
            source = source_of(request, index_of(alloc.name))
            volume_id = claimable_id(node, alloc.namespace, source, self._snapshot.log_format())
            if volume_id and (request.sticky or request in bound):
                self._name[volume_id] = source
                self._unused.discard(volume_id)
                holder = self._holder.get(volume_id, "")
                if self._is_free(holder) or holder == alloc.previous_allocation:
                    self._holder[volume_id] = alloc.id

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
        return node_of(self._snapshot, self._job.namespace, volume_id)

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
        self._group = group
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
                self._snapshot, self._job, self._group, state.node, source, request, state.holders
            ) or self._claim_mismatch(state.node, source, request)
            if problem:
                return problem
        return ""

    def _claim_mismatch(self, node: Node, source: str, request: VolumeRequest) -> str:
        volume_id = claimable_id(node, self._job.namespace, source, self._snapshot.log_format())
        allowed = self.aim.allowed.get(source)
        if allowed is not None and volume_id not in allowed:
            held = ", ".join(sorted(allowed))
            return f'its volume "{source}" ({volume_id}) is not the one that the group has claimed ({held})'
        if not (request.sticky and volume_id):
            return ""
        if volume_id in self.aim.excluded:
            return (
                f'its volume "{source}" ({volume_id}) is claimed by another allocation of the group'
            )
        if self.aim.unclaimed and self._claims.is_claimed(volume_id):
            return f'its volume "{source}" ({volume_id}) is claimed by another group'
        return ""


def lacks(
    snapshot: Snapshot,
    job: Job,
    group: TaskGroup,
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
        is_checked = not request.read_only and snapshot.log_format() >= BOUND_VOLUMES_FORMAT
        return _other_writer(snapshot, job, group, source, request, others) if is_checked else ""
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
    return _other_writer(snapshot, job, group, source, request, others)


def _other_writer(
    snapshot: Snapshot,
    job: Job,
    group: TaskGroup,
    source: str,
    request: VolumeRequest,
    others: Callable[[], Iterable[Allocation]],
) -> str:
    """Name an allocation that the group cannot write next to, or return ""."""
    allocs = list(others())
    databases = _databases(group, request)
    # Admission limits a group's own instances, and a group that already runs here is not stopped by an update.
    if (
        databases
        and allocs
        and any(
            (alloc.node_id, alloc.task_group) == (allocs[0].node_id, group.name)
            for alloc in snapshot.allocs_by_job(job.namespace, job.id)
            if not terminal(alloc)
        )
    ):
        databases = set()
    for other in allocs:
        alone = access_of(request) != SINGLE_WRITER
        if _writes(snapshot, other, job.namespace, source, alone=alone) or (
            databases and databases & _rival_databases(snapshot, job, group, other, source)
        ):
            leaves = ", which is stopping" if stopping(other) else ""
            return f'its volume "{source}" is in use for writing by allocation {other.id} of job "{other.job_id}"{leaves}'
    return ""


def _databases(group: TaskGroup, request: VolumeRequest) -> set[tuple[str, str]]:
    """Return the name of each image that keeps a database in the volume, with its subpath."""
    return {
        (_IMAGE_NAME.sub(r"\1", str((task.config or {}).get("image", ""))), mount.subpath)
        for task in group.tasks or ()
        for mount in task_storage(group, task)
        if mount.source == request.source and not mount.read_only
        if holds_database(task, mount.target)
    }


def _rival_databases(
    snapshot: Snapshot, job: Job, group: TaskGroup, other: Allocation, source: str
) -> set[tuple[str, str]]:
    """Return `_databases` for another group's allocation. The client waits for one that is stopping.

    A one-off command, such as a backup or a repair, is not a second server.
    """
    theirs = other.job or snapshot.job(other.namespace, other.job_id)
    if theirs is None or other.namespace != job.namespace or stopping(other):
        return set()
    if other.job_id == job.id:
        their_group = find_group(job, other.task_group) if other.task_group != group.name else None
    elif "batch" in (job.type, theirs.type) and not _are_runs_of_one_job(job, theirs):
        return set()
    else:
        their_group = find_group(theirs, other.task_group)
    return {
        database
        for request in host_requests(their_group)
        if their_group and source_of(request, index_of(other.name)) == source
        for database in _databases(their_group, request)
    }


def _are_runs_of_one_job(job: Job, other: Job) -> bool:
    is_other_command = any(OTHER_COMMAND_KEY in (run.meta or {}) for run in (job, other))
    return bool(job.parent_id) and job.parent_id == other.parent_id and not is_other_command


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
            group = find_group(job, alloc.task_group)
            for request in host_requests(group):
                if node is None or job is None or group is None:
                    return MISSING
                source = source_of(request, index)
                problem = lacks(
                    self._snapshot,
                    job,
                    group,
                    node,
                    source,
                    request,
                    lambda: [other for other in others if other.id not in before],  # noqa: B023 - called immediately
                )
                if problem:
                    return f"{MISSING}: {problem}"
            others.append(alloc)
        return ""
