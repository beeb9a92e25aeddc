"""The name and labels that tie a container to its task. Pure."""

import fnmatch

from nomadpy.agent.drivers.base import (
    TaskConfig,
)
from nomadpy.agent.drivers.docker.policy import (
    LABEL_PREFIX,
)


def container_name(task: TaskConfig) -> str:
    """`<task>-<allocation>`, as Nomad names its containers."""
    return f"{task.task}-{task.alloc_id}"


def is_ours(labels: dict[str, str] | None, task: TaskConfig) -> bool:
    """Whether a container with this task's name and these labels was created for the task."""
    task_name = (labels or {}).get(f"{LABEL_PREFIX}task_name", task.task)
    return is_of(labels, task.alloc_id) and task_name == task.task


def is_of(labels: dict[str, str] | None, alloc_id: str) -> bool:
    """Whether a container with these labels belongs to the allocation."""
    return (labels or {}).get(f"{LABEL_PREFIX}alloc_id") == alloc_id


def container_labels(task: TaskConfig, extra: list[str] | None) -> dict[str, str]:
    """The allocation ID label that identifies containers, plus the operator's extra labels; None selects all."""
    values = {
        "alloc_id": task.alloc_id,
        "job_id": task.job_id,
        "job_name": task.env.get("NOMAD_JOB_NAME", task.job_id),
        "namespace": task.namespace,
        "node_id": task.node_id,
        "node_name": task.node_name,
        "task_group_name": task.group,
        "task_name": task.task,
    }
    patterns = ["*"] if extra is None else ["alloc_id", *extra]
    return {
        LABEL_PREFIX + name: value
        for name, value in values.items()
        if any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)
    }
