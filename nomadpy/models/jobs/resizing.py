"""The `resize` setting, which lets a running task take a new CPU and memory size without a restart."""

import re

import msgspec

from nomadpy.models.jobs.task import Task

IN_PLACE, REPLACE = "in-place", "replace"
HARD_LIMIT = "memory_hard_limit"
"""The Docker option that is part of a task's size."""

_DRIVERS = ("docker", "exec")
_SIZE_VARIABLE = re.compile(rb"NOMAD_(CPU|MEMORY|MEMORY_MAX)_LIMIT")


def wants_resizing(task: Task) -> bool:
    """Whether the task has opted in."""
    return task.resources is not None and task.resources.resize == IN_PLACE


def resize_obstacle(task: Task) -> str:
    """Return why a task like this cannot be resized while it runs, or ""."""
    if task.driver not in _DRIVERS:
        return f"only the {' and '.join(_DRIVERS)} drivers support it"
    if used := _SIZE_VARIABLE.search(msgspec.json.encode((task.config, task.env, task.templates))):
        return f"the task uses {used[0].decode()}, which only a new process can receive"
    return ""


def is_resizable(task: Task) -> bool:
    """Whether a change of the task's size is applied while it runs."""
    return wants_resizing(task) and not resize_obstacle(task)


def with_size_of(task: Task, other: Task) -> Task:
    """Return the task with the other's CPU and memory, unless only one of them has a memory limit."""
    if task.resources is None or other.resources is None:
        return task
    if _missing_limits(task) != _missing_limits(other):
        return task
    config = {name: value for name, value in (task.config or {}).items() if name != HARD_LIMIT}
    if other.config and HARD_LIMIT in other.config:
        config[HARD_LIMIT] = other.config[HARD_LIMIT]
    resources = msgspec.structs.replace(
        task.resources,
        cpu=other.resources.cpu,
        memory_mb=other.resources.memory_mb,
        memory_max_mb=other.resources.memory_max_mb,
    )
    return msgspec.structs.replace(task, config=config, resources=resources)


def _missing_limits(task: Task) -> tuple[bool, bool]:
    """Whether the task lacks a `memory_max`, and whether it lacks any limit. Docker cannot remove a container's limit."""
    has_no_max = task.resources is not None and task.resources.memory_max_mb < 0
    hard_limit = (task.config or {}).get(HARD_LIMIT)
    return has_no_max, hard_limit == -1 or (has_no_max and not hard_limit)
