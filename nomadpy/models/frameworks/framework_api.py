"""The framework and executor API: offers, events, request bodies and replies."""

from nomadpy.models.base import Wire, always
from nomadpy.models.frameworks.framework import ZERO, Framework, FrameworkRole, Size, TaskStatus
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.task import Task

DEFAULT_REFUSE_S = 5.0


class Offer(Wire, frozen=True, kw_only=True):
    """A node's free resources. `slots` is how many tasks of the framework's TaskSize fit, or 0 if it has none."""

    id: str
    node_id: str
    resources: Size
    slots: int = 0
    node_name: str = ""
    datacenter: str = ""
    node_class: str = ""
    drivers: list[str] = always(list)
    attributes: dict[str, str] = always(dict)
    meta: dict[str, str] = always(dict)


class FrameworkEvent(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """An event on a framework or executor stream. Its type determines which fields are set."""

    type: str
    offer: Offer | None = None
    status: TaskStatus | None = None
    offer_id: str = ""
    node_id: str = ""
    task_id: str = ""
    executor_id: str = ""
    data: str | None = None
    message: str = ""


class OfferedTask(Wire, frozen=True, kw_only=True):
    """A task or group to launch on an offer. With `executor`, it can host more tasks."""

    id: str = ""
    task: Task | None = None
    group: TaskGroup | None = None
    executor: bool = False


class OfferAccept(Wire, frozen=True, kw_only=True):
    """Launch tasks on offers of one node."""

    offer_ids: list[str] = always(list)
    tasks: list[OfferedTask] = always(list)


class OfferFilters(Wire, frozen=True, kw_only=True):
    """How long to withhold the nodes of declined offers."""

    refuse_seconds: float = DEFAULT_REFUSE_S


class OfferDecline(Wire, frozen=True, kw_only=True):
    """Decline offers."""

    offer_ids: list[str] = always(list)
    filters: OfferFilters = always(OfferFilters)


class TaskKill(Wire, frozen=True, kw_only=True):
    """Stop one task."""

    task_id: str = ""


class TaskAcknowledge(Wire, frozen=True, kw_only=True):
    """Acknowledge updates. Only their TaskID and Sequence are read."""

    updates: list[TaskStatus] = always(list)


class TaskReconcile(Wire, frozen=True, kw_only=True):
    """Request the status of the listed tasks, or of all tasks."""

    task_ids: list[str] = always(list)


class ExecutorTask(Wire, frozen=True, kw_only=True):
    """Work for an executor. `data` is opaque to the cluster."""

    id: str = ""
    data: str = ""


class ExecutorTasks(Wire, frozen=True, kw_only=True):
    """Send tasks to an executor."""

    executor_id: str = ""
    tasks: list[ExecutorTask] = always(list)


class ExecutorMessage(Wire, frozen=True, kw_only=True):
    """Text to or from an executor, delivered at most once."""

    executor_id: str = ""
    data: str = ""


class FrameworkStatus(Framework, frozen=True, kw_only=True):
    """A framework's status. `share` is its dominant share of the cluster, from 0 to 1, and `tasks` is its task count."""

    connected: bool = False
    suppressed: bool = False
    used: Size = ZERO
    offered: Size = ZERO
    share: float = 0.0
    tasks: int = 0


class FrameworkRoleStatus(FrameworkRole, frozen=True, kw_only=True):
    """A role and its usage. `share` is its dominant share of the cluster, from 0 to 1."""

    used: Size = ZERO
    share: float = 0.0
