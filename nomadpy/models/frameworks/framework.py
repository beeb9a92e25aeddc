"""Frameworks, which are external schedulers that launch tasks on offered resources, and their roles and tasks."""

from nomadpy.models.base import Duration, Wire, always
from nomadpy.models.jobs.job import Job

FrameworkKey = tuple[str, str]
"""Namespace and framework ID."""

TASK_TERMINAL = frozenset({"finished", "failed", "killed", "lost"})
"""The other states of a task are staging, running, killing and unreachable."""

_PARENT = "framework/"
_TASK = "/task-"
_WEEK_NS = 7 * 86_400 * 1_000_000_000


class Size(Wire, frozen=True):
    """An amount of resources: CPU in MHz, and memory and disk in MiB."""

    cpu: int = 0
    memory_mb: int = 0
    disk_mb: int = 0

    def plus(self, other: Size, times: int = 1) -> Size:
        """Add a multiple of another amount."""
        return Size(
            self.cpu + times * other.cpu,
            self.memory_mb + times * other.memory_mb,
            self.disk_mb + times * other.disk_mb,
        )

    def less(self, other: Size) -> Size:
        """Subtract another amount, clamping each resource at zero."""
        return Size(
            max(0, self.cpu - other.cpu),
            max(0, self.memory_mb - other.memory_mb),
            max(0, self.disk_mb - other.disk_mb),
        )

    def covers(self, other: Size) -> bool:
        """Whether this amount is at least `other` in every resource."""
        return (
            self.cpu >= other.cpu
            and self.memory_mb >= other.memory_mb
            and self.disk_mb >= other.disk_mb
        )

    def __str__(self) -> str:
        return f"{self.cpu} MHz, {self.memory_mb} MiB of memory, {self.disk_mb} MiB of disk"


ZERO = Size()


class Reservation(Wire, frozen=True, kw_only=True):
    """Resources on one node that are reserved for a role."""

    node_id: str = ""
    resources: Size = ZERO


class FrameworkRole(Wire, frozen=True, kw_only=True):
    """A fair-sharing role. A namespace's jobs belong to the role with the same name, even if it is not stored.

    `namespaces` lists the other namespaces whose frameworks can use the role, and `*` allows all.
    """

    name: str = ""
    weight: float = 1.0
    namespaces: list[str] = always(list)
    reservations: list[Reservation] = always(list)
    create_index: int = 0
    modify_index: int = 0


class Framework(Wire, frozen=True, kw_only=True):
    """A registered framework.

    `weight` applies within its role. Offers are multiples of `task_size`, or all of a node's free capacity if it is None. The
    framework is removed after `failover_timeout` without a stream. `priority` applies to its tasks.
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
    """A task status update. `sequence` is the log index of the change, and `executor_id` is the task that hosts it."""

    task_id: str = ""
    state: str = ""
    message: str = ""
    sequence: int = 0
    alloc_id: str = ""
    node_id: str = ""
    executor_id: str = ""


class FrameworkTask(Wire, frozen=True, kw_only=True):
    """A task, from its launch until the framework acknowledges its final status.

    `unacknowledged` lists updates oldest first. `executor` means that it can host other tasks, and `data` is passed to its own
    executor.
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
    """Return the parent ID and the ID of the job that represents a task. No job has the parent ID."""
    parent_id = _PARENT + framework_id
    return parent_id, f"{parent_id}{_TASK}{task_id}-{unique}"


def launched_by(job: Job | None) -> str:
    """Return the ID of the framework that owns a job, or "" for other jobs."""
    if job is None or not job.parent_id.startswith(_PARENT):
        return ""
    return job.parent_id.removeprefix(_PARENT) if job.id.startswith(job.parent_id + _TASK) else ""
