"""Frameworks: schedulers outside the cluster that launch tasks on offered resources. Their roles and their tasks."""

from __future__ import annotations

from nomadpy.models.base import Duration, Wire, always
from nomadpy.models.job import Job

FrameworkKey = tuple[str, str]
"""Namespace and framework id."""

TASK_TERMINAL = frozenset({"finished", "failed", "killed", "lost"})
"""The other states of a task are staging, running, killing and unreachable."""

_PARENT = "framework/"
_TASK = "/task-"
_WEEK_NS = 7 * 86_400 * 1_000_000_000


class Size(Wire, frozen=True):
    """An amount of what is offered: cpu in MHz, memory and disk in MiB."""

    cpu: int = 0
    memory_mb: int = 0
    disk_mb: int = 0

    def plus(self, other: Size, times: int = 1) -> Size:
        """The sum with a multiple of another."""
        return Size(
            self.cpu + times * other.cpu,
            self.memory_mb + times * other.memory_mb,
            self.disk_mb + times * other.disk_mb,
        )

    def less(self, other: Size) -> Size:
        """The difference; no part falls below zero."""
        return Size(
            max(0, self.cpu - other.cpu),
            max(0, self.memory_mb - other.memory_mb),
            max(0, self.disk_mb - other.disk_mb),
        )

    def covers(self, other: Size) -> bool:
        """Whether it has at least as much of everything."""
        return (
            self.cpu >= other.cpu
            and self.memory_mb >= other.memory_mb
            and self.disk_mb >= other.disk_mb
        )

    def __str__(self) -> str:
        return f"{self.cpu} MHz, {self.memory_mb} MiB of memory, {self.disk_mb} MiB of disk"


ZERO = Size()


class Reservation(Wire, frozen=True, kw_only=True):
    """A part of one node that only one role may use."""

    node_id: str = ""
    resources: Size = ZERO


class FrameworkRole(Wire, frozen=True, kw_only=True):
    """A party in fair sharing. The jobs of a namespace belong to the role of the same name, stored or not.

    namespaces: whose frameworks may take the role, besides those of the namespace of that name; `*` is all.
    """

    name: str = ""
    weight: float = 1.0
    namespaces: list[str] = always(list)
    reservations: list[Reservation] = always(list)
    create_index: int = 0
    modify_index: int = 0


class Framework(Wire, frozen=True, kw_only=True):
    """A registered framework.

    weight: within its role. task_size: offers are multiples of it; with None an offer is all that a node has free.
    failover_timeout: how long it may be without a stream before it is removed. priority: of its tasks, as of jobs.
    """

    id: str = ""
    namespace: str = ""
    role: str = ""
    weight: float = 1.0
    node_pool: str = ""
    priority: int = 50
    task_size: Size | None = None
    failover_timeout: Duration = _WEEK_NS
    create_index: int = 0
    modify_index: int = 0


class TaskStatus(Wire, frozen=True, kw_only=True):
    """The state of a task at one moment. sequence: the log index of the change. executor_id: the task that it runs in."""

    task_id: str = ""
    state: str = ""
    message: str = ""
    sequence: int = 0
    alloc_id: str = ""
    node_id: str = ""
    executor_id: str = ""


class FrameworkTask(Wire, frozen=True, kw_only=True):
    """A task, from its launch until its framework has acknowledged its end.

    unacknowledged: oldest first. offer_id: what it was launched on. executor: other tasks may run in it. data: for the
    executor that it runs in.
    """

    namespace: str
    framework_id: str
    status: TaskStatus
    unacknowledged: list[TaskStatus] = always(list)
    offer_id: str = ""
    executor: bool = False
    data: str = ""

    @property
    def framework(self) -> FrameworkKey:
        """The key of its framework."""
        return self.namespace, self.framework_id

    @property
    def ended(self) -> bool:
        """Whether its state is final."""
        return self.status.state in TASK_TERMINAL


def job_names(framework_id: str, task_id: str, unique: str) -> tuple[str, str]:
    """Return the parent id and the id of the job that stands for a task. No job has the parent's id."""
    parent_id = _PARENT + framework_id
    return parent_id, f"{parent_id}{_TASK}{task_id}-{unique}"


def launched_by(job: Job | None) -> str:
    """Return the id of the framework whose task a job stands for; "" for any other job."""
    if job is None or not job.parent_id.startswith(_PARENT):
        return ""
    return job.parent_id.removeprefix(_PARENT) if job.id.startswith(job.parent_id + _TASK) else ""
