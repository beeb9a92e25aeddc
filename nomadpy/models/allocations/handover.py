"""The rules for handing an instance over from one allocation to its replacement.

A replacement starts after its predecessors have exited, and inherits their ephemeral disk. The predecessors are the chain of
`previous_allocation` links, up to the first allocation that started a task, because that one completed its own handover.
"""

from collections.abc import Callable

from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import client_terminal, stopping, terminal
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.jobs.job import Job, TaskGroup, find_group
from nomadpy.models.jobs.preview import is_preview_job
from nomadpy.models.jobs.stack_meta import UNSAVED_DATA_EVENT, is_converted
from nomadpy.models.jobs.workers import runs_workers
from nomadpy.models.nodes.node import Node, reboots_in_place

NOT_NEEDED = "alloc not needed due to job update"
UPDATING = "alloc is being updated due to job update"
UNREPLACED = "alloc was kept since nothing could replace it while its node was down"
DECLARED_LOST = "Node declared lost by an operator"
DISK_LOST = "Started with an empty ephemeral disk"
"""The start of the client description of an allocation that could not inherit its disk."""
START_FIRST_KEY = "nomadpy_start_first"
"""The group meta key that asks a drain to start an only instance's replacement first."""
UNPLACED_RETENTION_NS = 24 * 3600 * 10**9
"""How long a disk is kept for a replacement that has not been placed."""


def has_started(alloc: Allocation) -> bool:
    """Whether any of its tasks has run."""
    states = (alloc.task_states or {}).values()
    return alloc.client_status == "running" or any(s.started_at != ZERO_TIME for s in states)


def keeps_disk(alloc: Allocation) -> bool:
    """Whether its group has a sticky or migrating ephemeral disk."""
    group = find_group(alloc.job, alloc.task_group)
    disk = group.ephemeral_disk if group else None
    return disk is not None and (disk.sticky or disk.migrate)


def has_container_data(alloc: Allocation) -> bool:
    """Whether its node has found a database or uploads in one of its containers, outside any volume."""
    events = (event for state in (alloc.task_states or {}).values() for event in state.events or ())
    return any(event.type == UNSAVED_DATA_EVENT for event in events)


def is_permanent_service(alloc: Allocation) -> bool:
    """Whether its data is meant to last, unlike that of a run or a preview."""
    is_service = alloc.job is not None and alloc.job.type in ("service", "system")
    return is_service and not is_preview_job(alloc.job_id)


def has_local_data(alloc: Allocation) -> bool:
    """Whether it writes to a host volume, or has a sticky disk or data in a container that would not follow it to another node."""
    if (group := find_group(alloc.job, alloc.task_group)) is None:
        return False
    if has_container_data(alloc):
        return True
    disk, volumes = group.ephemeral_disk, (group.volumes or {}).values()
    is_sticky = disk is not None and disk.sticky and not disk.migrate
    return is_sticky or any(volume.type != "csi" and not volume.read_only for volume in volumes)


def stays_for_reboot(alloc: Allocation) -> bool:
    """Whether `cluster reboot` lets it run until the host shuts down, to start again next to its data."""
    policy = interruptions.policy_of(alloc)
    is_batch = alloc.job is not None and alloc.job.type == "batch"
    restarts = policy == interruptions.RECOVER if is_batch else policy != interruptions.FAIL
    return restarts and has_local_data(alloc)


def is_replaced_first(alloc: Allocation, job: Job, group: TaskGroup, node: Node | None) -> bool:
    """Whether it keeps serving on its draining node until a replacement does."""
    if node is None or node.drain_strategy is None or reboots_in_place(node):
        return False
    return may_start_first(alloc, job, group)


def may_start_first(alloc: Allocation, job: Job, group: TaskGroup) -> bool:
    """Whether it is a group's only instance, and a drain may start its replacement before stopping it.

    An imported service has canaries if it may run twice. A job file keeps Nomad's order unless it asks for this one.
    """
    may_run_twice = is_converted(job.meta) and group.update is not None and group.update.canary > 0
    is_wanted = may_run_twice or (group.meta or {}).get(START_FIRST_KEY) == "true"
    writes = any(not request.read_only for request in (group.volumes or {}).values())
    is_stateless = not (writes or keeps_disk(alloc) or has_local_data(alloc))
    is_only_instance = job.type == "service" and group.count == 1
    return is_wanted and is_stateless and is_only_instance and alloc.client_status == "running"


def is_retired(alloc: Allocation) -> bool:
    """Whether its instance was removed, by stopping or scaling down the job. Garbage collection may delete its disk then."""
    return alloc.desired_description == NOT_NEEDED


def is_unreplaced(alloc: Allocation) -> bool:
    """Whether it would be lost, had the scheduler found a node for its replacement."""
    return alloc.client_status == "unknown" and alloc.desired_description == UNREPLACED


def is_declared_lost(node: Node) -> bool:
    """Whether an operator has said that the node's tasks are gone."""
    return any(event.message == DECLARED_LOST for event in (node.events or [])[-1:])


def may_inherit(alloc: Allocation, previous: Allocation) -> bool:
    """Whether an allocation gets a predecessor's disk. As in Nomad, a system job that starts again does, unless it was purged."""
    job = alloc.job
    if job is not None and job.type in ("system", "sysbatch"):
        return previous.create_index >= job.create_index
    return not is_retired(previous)


def must_wait(alloc: Allocation, previous: Allocation) -> bool:
    """Whether an allocation must wait for a predecessor on another node.

    A rolling update of stateless replicas does not wait: they run concurrently anyway, and waiting would only reduce capacity.
    """
    if not stopping(previous) or previous.client_status == "unknown":
        return False
    if can_overlap(previous):
        return False
    is_update = previous.desired_description == UPDATING
    return not (is_update and _is_stateless_replica(alloc) and _is_stateless_replica(previous))


def can_overlap(previous: Allocation) -> bool:
    """Whether this is a warm worker whose replacement can start while it finishes its runs, if there is capacity for both."""
    job = previous.job
    group = find_group(job, previous.task_group) if runs_workers(job) else None
    if group is None or keeps_disk(previous):
        return False
    written = [request for request in (group.volumes or {}).values() if not request.read_only]
    are_shared = group.count > 1 and not any(
        request.type == "csi" or request.per_alloc or request.sticky for request in written
    )
    return not written or are_shared


def _is_stateless_replica(alloc: Allocation) -> bool:
    group = find_group(alloc.job, alloc.task_group)
    if alloc.job is None or group is None or alloc.job.type != "service":
        return False
    writes = any(not request.read_only for request in (group.volumes or {}).values())
    return group.count > 1 and not writes and not keeps_disk(alloc)


def is_awaited(alloc: Allocation, find: Callable[[str], Allocation | None], now_ns: int) -> bool:
    """Whether garbage collection must keep a finished allocation, because a replacement still needs its disk or its link."""
    last = alloc
    while last.next_allocation:
        successor = find(last.next_allocation)
        if successor is None or has_started(successor):
            return False
        if not terminal(successor):
            is_link = bool(alloc.previous_allocation) and not has_started(alloc)
            return is_link or keeps_disk(successor)
        last = successor
    is_finished_batch = last.desired_status == "run" and last.client_status == "complete"
    if not keeps_disk(last) or is_retired(last) or is_finished_batch:
        return False
    return not client_terminal(last) or now_ns < last.modify_time + UNPLACED_RETENTION_NS
