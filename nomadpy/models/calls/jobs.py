"""Requests that change jobs, deployments and evaluations."""

from typing import Any

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.jobs.job import JobSubmission


class JobWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Job.Register, Job.Plan and Job.Validate.

    `job` has been normalized by the decoder, and the server canonicalizes and validates it. An `enforce_index` of None skips
    the check. If `preserve_counts` is None, the groups' scaling policies decide.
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
    keep_extensions: bool = False
    """Whether the sender cannot express our extensions, so that a copy of the stored job keeps them."""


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
    """Scales a group. If `count` is None, only an event is recorded."""

    job_id: str
    group: str
    options: WriteOptions = WriteOptions()
    count: int | None = None
    message: str = ""
    error: bool = False
    meta: dict[str, Any] | None = None
    policy_override: bool = False
    enforce_index: int | None = None
    share_volumes: bool = False
    """The user has confirmed that several instances of an imported service can write to its volumes."""


class JobDispatch(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Dispatches a job. A repeated `idempotency_token` returns the first dispatch. A `priority` of 0 uses the job's."""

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


class JobRollback(Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    options: WriteOptions = WriteOptions()
    enforce_prior_version: int | None = None


class JobStability(Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    version: int
    stable: bool
    options: WriteOptions = WriteOptions()


class JobTag(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Tags a job version, or the latest if `version` is None. `unset` removes the tag."""

    job_id: str
    name: str
    options: WriteOptions = WriteOptions()
    version: int | None = None
    description: str = ""
    unset: bool = False


class DeploymentPromoteWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Promotes the canaries of these groups, or of all groups if None."""

    deployment_id: str
    groups: list[str] | None = None
    options: WriteOptions = WriteOptions()


class DeploymentHealthWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Sets the health of a deployment's allocations manually."""

    deployment_id: str
    healthy: list[str] = []
    unhealthy: list[str] = []
    options: WriteOptions = WriteOptions()


class EvalDeleteWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Selects evaluations to delete, by ID or by filter expression."""

    eval_ids: list[str] = []
    filter: str = ""
    options: WriteOptions = WriteOptions()
