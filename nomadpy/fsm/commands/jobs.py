"""Commands for jobs and their deployments."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.autoscaling.scaling import ScalingEvent
from nomadpy.models.jobs.job import Job, JobSubmission, ManualChange
from nomadpy.models.scheduling.evaluation import Evaluation


class JobRegister(Command, frozen=True, kw_only=True, omit_defaults=True, tag=1):
    """Store a job. `enforce_index` is the required JobModifyIndex, or 0 if the job must not exist.

    Value: {"job_modify_index": int, "version": int}.
    """

    job: Job
    submission: JobSubmission | None = None
    evaluation: Evaluation | None = None
    enforce_index: int | None = None
    manual_change: ManualChange | None = None


class JobDeregister(Command, frozen=True, kw_only=True, omit_defaults=True, tag=2):
    """Stop or purge a job. Value: as JobRegister."""

    namespace: str
    job_id: str
    purge: bool = False
    evaluation: Evaluation | None = None
    manual_change: ManualChange | None = None


class JobStability(Command, frozen=True, kw_only=True, omit_defaults=True, tag=3):
    """Set a job version's stability."""

    namespace: str
    job_id: str
    version: int
    stable: bool


class JobTag(Command, frozen=True, kw_only=True, omit_defaults=True, tag=4):
    """Tag a job version (the newest if None), or remove the tag with `unset`.

    Value: {"name", "description", "tagged_time"}, or None for `unset`.
    """

    namespace: str
    job_id: str
    version: int | None = None
    name: str = ""
    description: str = ""
    unset: bool = False


class JobScale(Command, frozen=True, kw_only=True, omit_defaults=True, tag=5):
    """Record a scaling event; `job` is the scaled job, None when nothing was scaled. Value: as JobRegister."""

    namespace: str
    job_id: str
    group: str
    event: ScalingEvent
    job: Job | None = None
    evaluation: Evaluation | None = None
    enforce_index: int | None = None
    manual_change: ManualChange | None = None


class DeploymentUpdate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=16):
    """Update a deployment's status. If `job` is set, also register it as a rollback."""

    deployment_id: str
    status: str
    description: str = ""
    evaluation: Evaluation | None = None
    job: Job | None = None


class DeploymentAllocHealth(Command, frozen=True, kw_only=True, omit_defaults=True, tag=17):
    """Set allocation health. A `status` of None leaves the deployment's status unchanged."""

    deployment_id: str
    healthy: list[str] = []
    unhealthy: list[str] = []
    status: str | None = None
    description: str = ""
    evaluation: Evaluation | None = None
    job: Job | None = None


class DeploymentDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=25):
    """Remove collected deployments."""

    ids: list[str]


class JobBatchPurge(Command, frozen=True, kw_only=True, omit_defaults=True, tag=26):
    """Purge jobs, given as (namespace, ID). With `only_dead`, jobs that have been registered again are kept."""

    jobs: list[tuple[str, str]]
    only_dead: bool = False


class ReconcileSummaries(Command, frozen=True, kw_only=True, omit_defaults=True, tag=27):
    """Rebuild every job summary."""


class DeploymentPromote(Command, frozen=True, kw_only=True, omit_defaults=True, tag=29):
    """Promote the canaries of the listed groups, or of all groups if None."""

    deployment_id: str
    groups: list[str] | None = None
    evaluation: Evaluation | None = None


class PeriodicSkip(Command, frozen=True, kw_only=True, omit_defaults=True, tag=60):
    """Record that a periodic launch (Unix nanoseconds) was skipped, so that a new leader does not run it."""

    namespace: str
    job_id: str
    launch_ns: int
