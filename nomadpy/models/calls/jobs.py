"""Requests that change jobs, deployments and evaluations."""

from __future__ import annotations

from typing import Any

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.job import JobSubmission


class JobWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Job.Register, Job.Plan, Job.Validate.

    job: the job as sent, keys already in wire case, unknown keys dropped, durations in ns, nulls removed
    (jobspec.decode); the server canonicalizes and validates it. enforce_index: None does not check.
    preserve_counts: None leaves it to the groups' scaling policies.
    """

    job: dict[str, Any]
    options: WriteOptions = WriteOptions()
    submission: JobSubmission | None = None
    enforce_index: int | None = None
    preserve_counts: bool | None = None
    preserve_resources: bool = False
    policy_override: bool = False
    eval_priority: int = 0
    diff: bool = False


class JobDeregister(Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    options: WriteOptions = WriteOptions()
    purge: bool = False
    is_global: bool = False
    eval_priority: int = 0
    no_shutdown_delay: bool = False


class JobEvaluate(Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    options: WriteOptions = WriteOptions()
    force_reschedule: bool = False


class JobScale(Call, frozen=True, kw_only=True, omit_defaults=True):
    """count None records an event only."""

    job_id: str
    group: str
    options: WriteOptions = WriteOptions()
    count: int | None = None
    message: str = ""
    error: bool = False
    meta: dict[str, Any] | None = None
    policy_override: bool = False
    enforce_index: int | None = None


class JobDispatch(Call, frozen=True, kw_only=True, omit_defaults=True):
    """idempotency_token: a second dispatch with it answers with the job of the first. priority 0: the job's own."""

    job_id: str
    options: WriteOptions = WriteOptions()
    payload: bytes = b""
    meta: dict[str, str] = {}
    id_prefix: str = ""
    priority: int = 0
    idempotency_token: str = ""


class JobRevert(Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    version: int
    options: WriteOptions = WriteOptions()
    tag_name: str = ""
    enforce_prior_version: int | None = None


class JobStability(Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    version: int
    stable: bool
    options: WriteOptions = WriteOptions()


class JobTag(Call, frozen=True, kw_only=True, omit_defaults=True):
    """version None tags the latest; unset removes the tag called `name`."""

    job_id: str
    name: str
    options: WriteOptions = WriteOptions()
    version: int | None = None
    description: str = ""
    unset: bool = False


class DeploymentPromoteWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Promote canaries of these groups; None is all."""

    deployment_id: str
    groups: list[str] | None = None
    options: WriteOptions = WriteOptions()


class DeploymentHealthWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Ids of allocations of the deployment whose health an operator knows."""

    deployment_id: str
    healthy: list[str] = []
    unhealthy: list[str] = []
    options: WriteOptions = WriteOptions()


class EvalDeleteWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Either ids or a filter expression."""

    eval_ids: list[str] = []
    filter: str = ""
    options: WriteOptions = WriteOptions()
