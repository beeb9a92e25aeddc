"""What frameworks and executors send and receive: offers, events, the bodies of their calls, and replies."""

from __future__ import annotations

from nomadpy.models.base import Wire, always
from nomadpy.models.framework import ZERO, Framework, FrameworkRole, Size, TaskStatus
from nomadpy.models.job import TaskGroup
from nomadpy.models.task import Task

DEFAULT_REFUSE_S = 5.0


class Offer(Wire, frozen=True, kw_only=True):
    """Free resources of one node. slots: how many tasks of the framework's TaskSize they hold, 0 without one."""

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
    """One event of the stream of a framework or an executor; the type says which fields it has."""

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
    """What to launch on an offer: one task or one group, as in a job. executor: it may be given further tasks."""

    id: str = ""
    task: Task | None = None
    group: TaskGroup | None = None
    executor: bool = False


class OfferAccept(Wire, frozen=True, kw_only=True):
    """Launch tasks on offers of one node."""

    offer_ids: list[str] = always(list)
    tasks: list[OfferedTask] = always(list)


class OfferFilters(Wire, frozen=True, kw_only=True):
    """For how long the nodes of declined offers are not offered again."""

    refuse_seconds: float = DEFAULT_REFUSE_S


class OfferDecline(Wire, frozen=True, kw_only=True):
    """Give offers back."""

    offer_ids: list[str] = always(list)
    filters: OfferFilters = always(OfferFilters)


class TaskKill(Wire, frozen=True, kw_only=True):
    """Stop one task."""

    task_id: str = ""


class TaskAcknowledge(Wire, frozen=True, kw_only=True):
    """Confirm updates; of each only TaskID and Sequence are read."""

    updates: list[TaskStatus] = always(list)


class TaskReconcile(Wire, frozen=True, kw_only=True):
    """Ask for the states of some tasks, or with none for all."""

    task_ids: list[str] = always(list)


class ExecutorTask(Wire, frozen=True, kw_only=True):
    """Work for an executor, which alone interprets the data."""

    id: str = ""
    data: str = ""


class ExecutorTasks(Wire, frozen=True, kw_only=True):
    """Give tasks to an executor."""

    executor_id: str = ""
    tasks: list[ExecutorTask] = always(list)


class ExecutorMessage(Wire, frozen=True, kw_only=True):
    """Text to or from an executor, delivered at most once."""

    executor_id: str = ""
    data: str = ""


class FrameworkStatus(Framework, frozen=True, kw_only=True):
    """A framework as the leader sees it. share: its dominant share of the cluster, 0 to 1. tasks: how many it has."""

    connected: bool = False
    suppressed: bool = False
    used: Size = ZERO
    offered: Size = ZERO
    share: float = 0.0
    tasks: int = 0


class FrameworkRoleStatus(FrameworkRole, frozen=True, kw_only=True):
    """A role with what its frameworks and jobs use. share: its dominant share of the cluster, 0 to 1."""

    used: Size = ZERO
    share: float = 0.0
