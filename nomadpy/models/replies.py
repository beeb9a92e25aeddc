"""Response bodies for writes and compound reads."""

import msgspec

from nomadpy.models.allocations.allocation import AllocationMetric
from nomadpy.models.base import Time, Wire, always
from nomadpy.models.jobs.dependency_wait import Wait
from nomadpy.models.jobs.diff import JobDiff
from nomadpy.models.jobs.job import Job, JobListStub, TaskGroupScaleStatus
from nomadpy.models.nodes.node import NodeListStub
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan_annotations import PlanAnnotations


class JobRegisterResponse(Wire, frozen=True, kw_only=True):
    eval_id: str = ""
    eval_create_index: int = 0
    job_modify_index: int = 0
    warnings: str = ""
    index: int = 0
    last_contact: int = 0
    known_leader: bool = False
    next_token: str = ""


class JobsOverview(Wire, frozen=True, kw_only=True):
    """A summary of all jobs except periodic and dispatched runs. Its size does not depend on their number.

    `running` and `desired` count allocations. `unhealthy` lists a limited number of jobs, worst first, and `recent` those that
    were submitted or stopped last, newest first. Their rows have no job summary.
    """

    job_count: int = 0
    unhealthy_count: int = 0
    running: int = 0
    desired: int = 0
    unhealthy: tuple[JobListStub, ...] = ()
    recent: tuple[JobListStub, ...] = ()


class JobDeregisterResponse(Wire, frozen=True, kw_only=True):
    eval_id: str = ""
    eval_create_index: int = 0
    job_modify_index: int = 0
    volume_eval_id: str = ""
    volume_eval_index: int = 0
    index: int = 0
    last_contact: int = 0
    known_leader: bool = False
    next_token: str = ""


class JobPlanResponse(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A plan response. `waits_for` and `will_fail` are extensions that report unmet and failed dependencies."""

    job_modify_index: int = always(lambda: 0)
    created_evals: list[Evaluation] | None = always(lambda: None)
    diff: JobDiff | None = always(lambda: None)
    annotations: PlanAnnotations | None = always(lambda: None)
    failed_tg_allocs: dict[str, AllocationMetric] | None = always(lambda: None)
    next_periodic_launch: Time | None = always(lambda: None)
    warnings: str = always(lambda: "")
    index: int = always(lambda: 0)
    waits_for: list[Wait] | None = None
    will_fail: str = ""


class JobValidateResponse(Wire, frozen=True, kw_only=True):
    driver_config_validated: bool = False
    validation_errors: list[str] | None = None
    error: str = ""
    warnings: str = ""


class JobRollbackPlan(Wire, frozen=True, kw_only=True):
    """What a rollback would do. TargetVersion and Diff are null if there is no earlier good release."""

    current_version: int = 0
    current_release_stable: bool = False
    target_version: int | None = None
    diff: JobDiff | None = None
    warnings: str = ""


class JobVersionsResponse(Wire, frozen=True, kw_only=True):
    versions: list[Job] | None = None
    diffs: list[JobDiff] | None = None
    index: int = 0
    last_contact: int = 0
    known_leader: bool = False
    next_token: str = ""


class JobStabilityResponse(Wire, frozen=True, kw_only=True):
    index: int = 0


class JobDispatchResponse(Wire, frozen=True, kw_only=True):
    dispatched_job_id: str = ""
    eval_id: str = ""
    eval_create_index: int = 0
    job_create_index: int = 0
    index: int = 0
    run_id: str | msgspec.UnsetType = msgspec.UNSET
    """Present only if a warm worker executes the run."""


class JobScaleStatusResponse(Wire, frozen=True, kw_only=True):
    job_id: str = ""
    namespace: str = ""
    job_create_index: int = 0
    job_modify_index: int = 0
    job_stopped: bool = False
    task_groups: dict[str, TaskGroupScaleStatus] | None = None


class AllocStopResponse(Wire, frozen=True, kw_only=True):
    eval_id: str = ""
    index: int = 0


class DeploymentUpdateResponse(Wire, frozen=True, kw_only=True):
    eval_id: str = ""
    eval_create_index: int = 0
    deployment_modify_index: int = 0
    reverted_job_version: int | None = None
    index: int = 0


class EvalCountResponse(Wire, frozen=True, kw_only=True):
    count: int = 0
    index: int = 0
    last_contact: int = 0
    known_leader: bool = False
    next_token: str = ""


class EvalDeleteResponse(Wire, frozen=True, kw_only=True):
    count: int = 0
    index: int = 0


class VaultIdentityCheckResponse(Wire, frozen=True, kw_only=True):
    jobs_without_vault_identity: list[JobListStub] = msgspec.field(default_factory=list)
    outdated_nodes: list[NodeListStub] = msgspec.field(default_factory=list)
    vault_tokens: list[dict[str, str]] = msgspec.field(default_factory=list)
    index: int = 0
    last_contact: int = 0
    known_leader: bool = False
    next_token: str = ""


class NodeDrainUpdateResponse(Wire, frozen=True, kw_only=True):
    node_modify_index: int = 0
    eval_ids: list[str] | None = None
    eval_create_index: int = 0
    index: int = 0


class NodeEligibilityUpdateResponse(Wire, frozen=True, kw_only=True):
    node_modify_index: int = 0
    eval_ids: list[str] | None = None
    eval_create_index: int = 0
    index: int = 0


class FuzzyMatch(Wire, frozen=True, kw_only=True, omit_defaults=True):
    id: str = ""
    scope: list[str] | None = None
    """The match's namespace and job, followed by its group and task if applicable."""


class FuzzySearchResponse(Wire, frozen=True, kw_only=True):
    matches: dict[str, list[FuzzyMatch]] | None = None
    truncations: dict[str, bool] | None = None
    index: int = 0
    last_contact: int = 0
    known_leader: bool = False
    next_token: str = ""


class CSIVolumeExternalStub(Wire, frozen=True, kw_only=True):
    external_id: str = ""
    capacity_bytes: int = 0
    volume_context: dict[str, str] | None = None
    clone_id: str = ""
    snapshot_id: str = ""
    published_external_node_ids: list[str] | None = None
    is_abnormal: bool = False
    status: str = ""


class CSIVolumeListExternalResponse(Wire, frozen=True, kw_only=True):
    volumes: list[CSIVolumeExternalStub] | None = None
    next_token: str = ""


class CSISnapshot(Wire, frozen=True, kw_only=True):
    """A CSI snapshot, without its secrets."""

    id: str = ""
    external_source_volume_id: str = ""
    size_bytes: int = 0
    create_time: int = 0
    is_ready: bool = False
    source_volume_id: str = ""
    plugin_id: str = ""
    name: str = ""
    parameters: dict[str, str] | None = None


class CSISnapshotListResponse(Wire, frozen=True, kw_only=True):
    snapshots: list[CSISnapshot] | None = None
    next_token: str = ""


class SearchResponse(Wire, frozen=True, kw_only=True):
    matches: dict[str, list[str] | None] | None = None
    truncations: dict[str, bool] | None = None
    index: int = 0
    last_contact: int = 0
    known_leader: bool = False
    next_token: str = ""
