"""Resource recommendations, and the usage history that the servers base them on."""

from typing import Any

import msgspec

from nomadpy.models.autoscaling.scaling import ScalingPolicy
from nomadpy.models.base import Wire
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.jobs.task import Task

CPU = "CPU"
MEMORY = "MemoryMB"
FIELDS = {CPU: "cpu", MEMORY: "memory_mb"}
"""Maps a recommendation's resource to the field in a task's resources."""
MEASURED = "nomadpy.measured"
"""The key in Meta that marks the servers' own recommendations."""
_RESOURCES = {"vertical_cpu": CPU, "vertical_mem": MEMORY}

Target = tuple[str, str, str, str, str]
"""Namespace, job, group, task and resource."""


class Recommendation(Wire, frozen=True, kw_only=True):
    """A recommendation in MHz or MiB. With `enforce_version`, the job's next version dismisses it."""

    id: str = ""
    region: str = ""
    namespace: str = ""
    job_id: str = ""
    job_version: int = 0
    group: str = ""
    task: str = ""
    resource: str = ""
    value: int = 0
    current: int = 0
    meta: dict[str, Any] | None = None
    stats: dict[str, float] | None = None
    enforce_version: bool = False
    submit_time: int = 0
    create_index: int = 0
    modify_index: int = 0

    @property
    def target(self) -> Target:
        """The recommendation's target, which has at most one recommendation."""
        return (self.namespace, self.job_id, self.group, self.task, self.resource)

    @property
    def measured(self) -> bool:
        """Whether the servers generated it."""
        return MEASURED in (self.meta or {})


class RecommendationApplyRequest(Wire, frozen=True, kw_only=True):
    apply: list[str] | None = None
    dismiss: list[str] | None = None
    policy_override: bool = False


class SingleRecommendationApplyResult(Wire, frozen=True, kw_only=True):
    namespace: str = ""
    job_id: str = ""
    job_modify_index: int = 0
    eval_id: str = ""
    eval_create_index: int = 0
    warnings: str = ""
    recommendations: list[str] | None = None


class SingleRecommendationApplyError(Wire, frozen=True, kw_only=True):
    namespace: str = ""
    job_id: str = ""
    recommendations: list[str] | None = None
    error: str = ""


class RecommendationApplyResponse(Wire, frozen=True, kw_only=True):
    updated_jobs: list[SingleRecommendationApplyResult] | None = None
    errors: list[SingleRecommendationApplyError] | None = None
    last_index: int = 0
    request_time: int = 0


class RecommendationWrite(msgspec.Struct, frozen=True, kw_only=True):
    recommendation: Recommendation
    options: WriteOptions = WriteOptions()


class RecommendationsApply(msgspec.Struct, frozen=True, kw_only=True):
    body: RecommendationApplyRequest
    options: WriteOptions = WriteOptions()


class Usage(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A task's usage of one resource across its allocations; see scheduler/scaling/usage.py.

    `weights` is a histogram that starts at the bucket `lowest`. `peaks` holds each day's maximum, oldest first. `oom_ns` and
    `oom_mb` are the time and limit of the last OOM kill, and `offered_ns` is the time of the last recommendation.
    """

    target: Target
    lowest: int = 0
    weights: tuple[float, ...] = ()
    peaks: tuple[float, ...] = ()
    observed_s: float = 0.0
    oom_ns: int = 0
    oom_mb: int = 0
    offered_ns: int = 0


def task_at(job: Job | None, target: Target) -> Task | None:
    """Return the target's task in this job version, or None."""
    group = find_group(job, target[2])
    tasks = (group.tasks if group else None) or ()
    return next((task for task in tasks if task.name == target[3]), None)


def amount_at(job: Job | None, target: Target) -> int:
    """Return the requested amount, or 0 for a missing task or the CPU of a task with reserved cores."""
    task = task_at(job, target)
    return getattr(task.resources, FIELDS[target[4]]) if task and task.resources else 0


def sizing_policies(job: Job) -> dict[Target, ScalingPolicy]:
    """The enabled `scaling` blocks of a job's tasks."""
    return {
        (job.namespace, job.id, group.name, task.name, _RESOURCES[policy.type]): policy
        for group in job.task_groups or ()
        for task in group.tasks or ()
        for policy in task.scaling_policies or ()
        if policy.enabled and policy.type in _RESOURCES
    }
