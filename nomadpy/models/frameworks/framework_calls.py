"""RPC requests for frameworks and executors. `id` is the framework, and `body` is the HTTP request body."""

from typing import Any

from nomadpy.models.calls import Write
from nomadpy.models.frameworks.framework import Framework, FrameworkRole, TaskStatus
from nomadpy.models.frameworks.framework_api import (
    ExecutorMessage,
    ExecutorTasks,
    OfferDecline,
    TaskAcknowledge,
    TaskKill,
    TaskReconcile,
)


class AcceptCall(Write, frozen=True, kw_only=True):
    """Framework.Accept. `tasks` are still undecoded, because their defaults depend on which fields are absent."""

    offer_ids: list[str]
    tasks: list[dict[str, Any]]


class RegisterCall(Write, frozen=True, kw_only=True):
    """Framework.Register."""

    body: Framework


class DeclineCall(Write, frozen=True, kw_only=True):
    """Framework.Decline."""

    body: OfferDecline


class KillCall(Write, frozen=True, kw_only=True):
    """Framework.Kill."""

    body: TaskKill


class AcknowledgeCall(Write, frozen=True, kw_only=True):
    """Framework.Acknowledge."""

    body: TaskAcknowledge


class ReconcileCall(Write, frozen=True, kw_only=True):
    """Framework.Reconcile."""

    body: TaskReconcile


class LaunchCall(Write, frozen=True, kw_only=True):
    """Framework.Launch."""

    body: ExecutorTasks


class MessageCall(Write, frozen=True, kw_only=True):
    """Framework.Message and Executor.Message."""

    body: ExecutorMessage


class UpdateCall(Write, frozen=True, kw_only=True):
    """Executor.Update."""

    body: TaskStatus


class RoleCall(Write, frozen=True, kw_only=True):
    """Framework.UpsertRole."""

    body: FrameworkRole
