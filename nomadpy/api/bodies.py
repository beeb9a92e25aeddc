"""API request bodies, matching the JSON of Nomad's Go structs with the same names."""

from typing import Any

import msgspec

from nomadpy.models.base import Duration, Wire
from nomadpy.models.jobs.job import Job, JobSubmission
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.models.scheduling.what_if import AddedNodes
from nomadpy.models.stacks.release import ReleaseOrigin, StackRevision


class JobRegisterRequest(Wire, frozen=True, kw_only=True):
    """The body of PUT /v1/jobs. The job is passed through undecoded, and the server applies defaults and validates it.

    If `preserve_counts` is omitted, groups with an enabled scaling policy keep their counts.
    """

    job: Job | None = None
    enforce_index: bool = False
    job_modify_index: int = 0
    policy_override: bool = False
    preserve_counts: bool | None = None
    preserve_resources: bool = False
    eval_priority: int = 0
    submission: JobSubmission | None = None
    namespace: str = ""
    region: str = ""


class JobPlanRequest(Wire, frozen=True, kw_only=True):
    """A plan request. `preserve_counts` and `preserve_resources` are extensions that mean the same as in a registration."""

    job: Job | None = None
    diff: bool = False
    preserve_counts: bool | None = None
    preserve_resources: bool = False
    policy_override: bool = False
    namespace: str = ""
    region: str = ""


class JobValidateRequest(Wire, frozen=True, kw_only=True):
    job: Job | None = None
    namespace: str = ""
    region: str = ""


class JobsParseRequest(Wire, frozen=True, kw_only=True):
    job_hcl: str = msgspec.field(default="", name="JobHCL")
    variables: str = ""
    canonicalize: bool = False


class EvalOptions(Wire, frozen=True, kw_only=True):
    force_reschedule: bool = False


class JobEvaluateRequest(Wire, frozen=True, kw_only=True):
    job_id: str = ""
    eval_options: EvalOptions = msgspec.field(default_factory=EvalOptions)
    namespace: str = ""


class JobDispatchRequest(Wire, frozen=True, kw_only=True):
    job_id: str = ""
    payload: bytes = b""
    meta: dict[str, str] | None = None
    id_prefix_template: str = msgspec.field(default="", name="IdPrefixTemplate")
    priority: int = 0


class JobRevertRequest(Wire, frozen=True, kw_only=True):
    job_id: str = ""
    job_version: int = 0
    tagged_version: str = ""
    enforce_prior_version: int | None = None
    namespace: str = ""


class JobRollbackRequest(Wire, frozen=True, kw_only=True):
    enforce_prior_version: int | None = None
    namespace: str = ""


class JobStabilityRequest(Wire, frozen=True, kw_only=True):
    job_id: str = ""
    job_version: int = 0
    stable: bool = False
    namespace: str = ""


class TagVersionRequest(Wire, frozen=True, kw_only=True):
    version: int | None = None
    latest: bool = False
    description: str = ""


class ScalingRequest(Wire, frozen=True, kw_only=True):
    """A scaling request. If `count` is None, only an event is recorded."""

    count: int | None = None
    target: dict[str, str] | None = None
    message: str = ""
    error: bool = False
    meta: dict[str, Any] | None = None
    policy_override: bool = False
    job_modify_index: int = 0
    namespace: str = ""


class JobStatusesJob(Wire, frozen=True, kw_only=True):
    namespace: str = ""
    id: str = ""


class JobStatusesRequest(Wire, frozen=True, kw_only=True):
    jobs: list[JobStatusesJob] | None = None
    include_children: bool = False


class NodeUpdateDrainRequest(Wire, frozen=True, kw_only=True):
    """A drain update. A `drain_spec` of None cancels the drain."""

    node_id: str = ""
    drain_spec: DrainSpec | None = None
    mark_eligible: bool = False
    meta: dict[str, str] | None = None


class NodeUpdateEligibilityRequest(Wire, frozen=True, kw_only=True):
    node_id: str = ""
    eligibility: str = ""


class NodeMetaApplyRequest(Wire, frozen=True, kw_only=True):
    """A metadata update. A null value removes the key, so the handler validates the map itself."""

    node_id: str = ""
    meta: dict[str, Any] | None = None


class AllocationRestartRequest(Wire, frozen=True, kw_only=True):
    task_name: str = ""
    all_tasks: bool = False


class AllocSignalRequest(Wire, frozen=True, kw_only=True):
    task: str = ""
    signal: str = ""


class FaultStartRequest(Wire, frozen=True, kw_only=True):
    """A request to inject a fault, such as packet-slow with the amount 200ms. `job` selects a task, and `duration` is in
    nanoseconds.
    """

    fault: str = ""
    amount: str = ""
    job: str = ""
    duration: int = 0


class AllocPauseRequest(Wire, frozen=True, kw_only=True):
    task: str = ""
    schedule_state: str = ""


class DeploymentFailRequest(Wire, frozen=True, kw_only=True):
    deployment_id: str = ""


class DeploymentPauseRequest(Wire, frozen=True, kw_only=True):
    deployment_id: str = ""
    pause: bool = False


class DeploymentPromoteRequest(Wire, frozen=True, kw_only=True):
    deployment_id: str = ""
    all: bool = False
    groups: list[str] | None = None


class DeploymentAllocHealthRequest(Wire, frozen=True, kw_only=True):
    deployment_id: str = ""
    healthy_allocation_ids: list[str] | None = None
    unhealthy_allocation_ids: list[str] | None = None


class DeploymentUnblockRequest(Wire, frozen=True, kw_only=True):
    deployment_id: str = ""


class EvalDeleteRequest(Wire, frozen=True, kw_only=True):
    """Selects evaluations to delete, by ID or by filter expression."""

    eval_ids: list[str] | None = None
    filter: str = ""


class HostVolumeRequest(Wire, frozen=True, kw_only=True):
    """PUT /v1/volume/host/create and /register."""

    volume: HostVolume | None = None
    policy_override: bool = False
    namespace: str = ""
    region: str = ""


class SimulateRequest(Wire, frozen=True, kw_only=True):
    nodes_down: list[str] | None = None
    nodes_drained: list[str] | None = None
    nodes_added: list[AddedNodes] | None = None
    jobs: list[Job] | None = None
    jobs_stopped: list[str] | None = None


class VariableLockRequest(Wire, frozen=True, kw_only=True):
    id: str = ""
    ttl: Duration | None = None
    lock_delay: Duration | None = None


class VariableRequest(Wire, frozen=True, kw_only=True):
    """The body of PUT /v1/var/:path. The path in the URL overrides any path in the body."""

    namespace: str = ""
    items: dict[str, str] | None = None
    lock: VariableLockRequest | None = None

    def __repr__(self) -> str:
        """Omit the items, so that this is safe to log."""
        return f"VariableRequest({self.namespace!r})"


class SessionCheck(Wire, frozen=True, kw_only=True):
    """A service check that a session depends on."""

    id: str = ""


class SessionRequest(Wire, frozen=True, kw_only=True):
    """The body that creates a session. `checks` is the older field for checks of either kind."""

    name: str = ""
    node: str = ""
    lock_delay: Any = None
    behavior: str = ""
    ttl: str = ""
    checks: list[str] | None = None
    node_checks: list[str] | None = None
    service_checks: list[SessionCheck] | None = None


class SearchRequest(Wire, frozen=True, kw_only=True):
    prefix: str = ""
    context: str = ""


class FuzzySearchRequest(Wire, frozen=True, kw_only=True):
    text: str = ""
    context: str = ""


class NodeIdentityRenewRequest(Wire, frozen=True, kw_only=True):
    node_id: str = ""


class ClientIntroductionRequest(Wire, frozen=True, kw_only=True):
    ttl: Duration = 0
    node_name: str = ""
    node_pool: str = ""


class ReleaseJob(Wire, frozen=True, kw_only=True):
    """A job with its source."""

    job: Job | None = None
    submission: JobSubmission | None = None


class ReleaseRequest(Wire, frozen=True, kw_only=True):
    """The body of PUT /v1/releases.

    Jobs are in dependency order. The jobs of each of the UpdateGroups update one at a time. A DryRun only admits the jobs, as
    if those in Removed were gone. With IgnoreRequests, server errors do not fail the release. With RollbackTo, the jobs that
    others need to complete are scaled to zero unless RunMigrations is set. Without Jobs, the release records the
    stack's jobs as they are. Jobs in other regions become a release there. With Expected, the release is rejected if the
    stack has changed since that revision. PromotedFrom describes its source in the history.
    """

    stack: str = ""
    jobs: list[ReleaseJob] | None = None
    update_groups: list[list[str]] | None = None
    rollback_to: int = 0
    run_migrations: bool = False
    origin: ReleaseOrigin | None = None
    ignore_requests: bool = False
    dry_run: bool = False
    removed: list[str] | None = None
    expected: StackRevision | None = None
    promoted_from: str = ""


class ReleaseRollbackRequest(Wire, frozen=True, kw_only=True):
    """The body of PUT /v1/releases/rollback. Versions has the stored version of each job to restore, in dependency order."""

    stack: str = ""
    rollback_to: int = 0
    versions: dict[str, int] | None = None
    update_groups: list[list[str]] | None = None
    run_migrations: bool = False
    origin: ReleaseOrigin | None = None
    dry_run: bool = False


class PromotionRequest(Wire, frozen=True, kw_only=True):
    """The body of PUT /v1/stack/{name}/promotions. Target describes where the release was promoted to."""

    release: int = 0
    target: str = ""


class StackSecretsRequest(Wire, frozen=True, kw_only=True):
    """The body of PUT /v1/stacks/secrets/match and /v1/stacks/secrets/store."""

    path: str = ""
    items: dict[str, str] | None = None


class ServiceCount(Wire, frozen=True, kw_only=True):
    """The new count of one group."""

    job_id: str
    group: str
    count: int


class ReleaseScaleRequest(Wire, frozen=True, kw_only=True):
    """The body of PUT /v1/releases/scale."""

    stack: str = ""
    counts: list[ServiceCount] | None = None
    share_volumes: bool = False
    origin: ReleaseOrigin | None = None
