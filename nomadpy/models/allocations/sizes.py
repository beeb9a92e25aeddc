"""What an allocation reserves while its tasks shrink in place.

A task may use more memory than its new limit for any length of time. So its allocation keeps the larger of the old and
new sizes, in the node's capacity and in quotas, until the client reports that every task has its new limits.
"""

from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import TaskGroup, find_group
from nomadpy.models.jobs.resizing import wants_resizing
from nomadpy.models.jobs.resources import AllocatedMemoryResources, AllocatedTaskResources

RESIZED, RESIZE_PENDING = "Resized", "Resize Pending"
"""The types of task events."""

_Sizes = dict[str, AllocatedTaskResources]


def requested_sizes(alloc: Allocation) -> _Sizes:
    """Return each task's allocated resources, without what is only kept from an earlier size."""
    sizes = _sizes(alloc)
    group = find_group(alloc.job, alloc.task_group)
    for task in (group.tasks if group else None) or ():
        if task.resources is None or not wants_resizing(task) or task.name not in sizes:
            continue
        held, requested = sizes[task.name], task.resources
        max_mb = held.memory.memory_max_mb
        sizes[task.name] = _sized(
            held,
            # A task with `cores` requests no MHz.
            cpu=min(held.cpu.cpu_shares, requested.cpu or held.cpu.cpu_shares),
            memory_mb=min(held.memory.memory_mb, requested.memory_mb),
            max_mb=min(max_mb, requested.memory_max_mb) if max_mb > 0 else max_mb,
        )
    return sizes


def is_shrinking(alloc: Allocation) -> bool:
    """Whether the allocation reserves more than its job requests."""
    return requested_sizes(alloc) != _sizes(alloc)


def has_pending_resize(alloc: Allocation) -> bool:
    """Whether a task's events show that it could not take its new size yet."""
    return bool(pending_resize(alloc))


def pending_resize(alloc: Allocation) -> str:
    """Return a clause on why a task could not take its new size yet, or ""."""
    for name, state in (alloc.task_states or {}).items():
        events = [e for e in state.events or () if e.type in ("Started", RESIZED, RESIZE_PENDING)]
        if events and events[-1].type == RESIZE_PENDING:
            message = events[-1].display_message.partition(". ")[0]
            return f'task "{name}" is {message[:1].lower()}{message[1:]}'
    return ""


def shrunk(alloc: Allocation) -> Allocation:
    """Return the allocation with only what its job requests."""
    return _with_sizes(alloc, requested_sizes(alloc))


def keeping_larger(before: Allocation, after: Allocation, group: TaskGroup) -> Allocation:
    """Return `after`, an in-place update to `group`, with the larger of each resized task's two sizes."""
    names = [task.name for task in group.tasks or () if wants_resizing(task)]
    if not names:
        return after
    old_sizes, sizes = _sizes(before), _sizes(after)
    for name in names:
        new = sizes[name]
        old = old_sizes.get(name, new)
        sizes[name] = _sized(
            new,
            cpu=max(old.cpu.cpu_shares, new.cpu.cpu_shares),
            memory_mb=max(old.memory.memory_mb, new.memory.memory_mb),
            max_mb=max(old.memory.memory_max_mb, new.memory.memory_max_mb),
        )
    return _with_sizes(after, sizes)


def _sizes(alloc: Allocation) -> _Sizes:
    return dict(alloc.allocated_resources.tasks or {}) if alloc.allocated_resources else {}


def _sized(
    task: AllocatedTaskResources, *, cpu: int, memory_mb: int, max_mb: int
) -> AllocatedTaskResources:
    memory = AllocatedMemoryResources(memory_mb=memory_mb, memory_max_mb=max_mb)
    return replace(task, cpu=replace(task.cpu, cpu_shares=cpu), memory=memory)


def _with_sizes(alloc: Allocation, sizes: _Sizes) -> Allocation:
    """Set the allocated resources, and the legacy summaries that repeat them."""
    if alloc.allocated_resources is None or sizes == _sizes(alloc):
        return alloc
    summaries = {
        name: replace(
            summary,
            cpu=sizes[name].cpu.cpu_shares,
            memory_mb=sizes[name].memory.memory_mb,
            memory_max_mb=sizes[name].memory.memory_max_mb,
        )
        for name, summary in (alloc.task_resources or {}).items()
    }
    total = alloc.resources and replace(
        alloc.resources,
        cpu=sum(task.cpu for task in summaries.values()),
        memory_mb=sum(task.memory_mb for task in summaries.values()),
        memory_max_mb=sum(max(task.memory_mb, task.memory_max_mb) for task in summaries.values()),
    )
    return replace(
        alloc,
        allocated_resources=replace(alloc.allocated_resources, tasks=sizes),
        task_resources=summaries or None,
        resources=total,
    )
