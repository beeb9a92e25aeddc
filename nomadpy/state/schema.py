"""Declare the core's tables and indexes, and a new cluster's initial state.

Keys and indexes are not part of any format: snapshots store only rows, and indexes are rebuilt.
"""

from collections.abc import Iterable
from enum import IntEnum
from operator import attrgetter, itemgetter
from typing import Any

import msgspec

from nomadpy.jobspec.dependencies import all_dependencies
from nomadpy.models.access.acl import OneTimeToken, Policy, Role, Token
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.access.variable import StoredVariable
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.history import live_owner, place_in_history, place_on_node
from nomadpy.models.allocations.lease import Lease
from nomadpy.models.allocations.template_inputs import deploys_inputs
from nomadpy.models.allocations.terminal_status import server_terminal, terminal
from nomadpy.models.autoscaling.recommendation import sizing_policies
from nomadpy.models.autoscaling.scaling import ScalingEvent
from nomadpy.models.cluster.joining import JoinRecord, JoinToken
from nomadpy.models.cluster.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.models.cluster.restarts import AnnouncedRestart
from nomadpy.models.cluster.settings import StoredSetting
from nomadpy.models.cluster.trust import AgentCertificate, Revocation, TrustState
from nomadpy.models.consul.catalog import StoredDetails
from nomadpy.models.csi.attachment import Attachment, AttachmentKey
from nomadpy.models.csi.plugin import plugin_blocks
from nomadpy.models.csi.volume import StoredVolume
from nomadpy.models.frameworks.framework import (
    Framework,
    FrameworkKey,
    FrameworkRole,
)
from nomadpy.models.images import images_of
from nomadpy.models.job_owner import owner_keys, owning_stack
from nomadpy.models.jobs.health import HealthNotification, HealthRecord, WebhookCounters
from nomadpy.models.jobs.job import (
    Job,
    JobSubmission,
    JobSummary,
    is_tagged_for_routing,
    proxied_services_of,
    scaling_policies_of,
)
from nomadpy.models.jobs.queued_child import QueuedChild
from nomadpy.models.jobs.run import (
    QUEUED,
    SUCCEEDED,
    ArchiveUsage,
    EarlyDeletion,
    RunNotice,
    RunSegment,
    StoredRun,
)
from nomadpy.models.jobs.run_files import ReportedResult, RunBlob, job_account
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.network.ingress import FLOATING_ATTRIBUTE
from nomadpy.models.nodes.host_volume import HostVolume, TaskGroupHostVolumeClaim, size_of
from nomadpy.models.nodes.node import (
    ALL_POOL,
    DEFAULT_POOL,
    DEPENDENCIES_ATTRIBUTE,
    NOT_RESPONDING,
    Node,
    NodePool,
    is_drained,
)
from nomadpy.models.quotas import usage
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.neighbors import constrained_jobs
from nomadpy.models.scheduling.precedence import place_in_queue, waiting_place
from nomadpy.models.statuses import (
    CLIENT_TERMINAL,
    DEPLOYMENT_TERMINAL,
    DESIRED_TERMINAL,
    EVAL_TERMINAL,
)
from nomadpy.state.claim_index import claim_keys
from nomadpy.state.engine.table import (
    LAST_CHARACTER,
    Amounts,
    OrderSpec,
    SumSpec,
    Table,
    TableSpec,
    table_of,
)

JobKey = tuple[str, str]
"""Namespace and job id."""

VersionKey = tuple[str, str, int]
"""Namespace, job id, version."""

VariableKey = tuple[str, str]
"""Namespace and path."""


VolumeKey = tuple[str, str]
"""Namespace and volume id."""

QueueKey = tuple[str, str, str]
"""Namespace, parent's job id, key."""

ServiceKey = tuple[str, str]
"""Namespace and registration id."""


SERVICES_FORMAT = 6
"""The first log format with service registrations."""

ScalingEvents = dict[str, list[ScalingEvent]]
"""Events by group, newest first."""

ONLY = "only"
"""The key of a table that has one row."""

RESTORED = "restored"
"""The pseudo-table whose index records the last snapshot restore by an operator."""

DEFAULT_NAMESPACE = "default"
BUILT_IN_POOLS = (ALL_POOL, DEFAULT_POOL)
_DAY_NS = 86_400_000_000_000


class ClusterMetadata(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's identity and log format (fsm/formats.py). `create_time` is in Unix nanoseconds.

    `acl_bootstrap` is the index at which the first management token was created, or 0.
    """

    cluster_id: str
    create_time: int = 0
    log_format: int = 1
    acl_bootstrap: int = 0


def _live_job_of_alloc(alloc: Allocation) -> JobKey | None:
    return None if terminal(alloc) else (alloc.namespace, alloc.job_id)


def _live_job_of_eval(evaluation: Evaluation) -> JobKey | None:
    live = evaluation.status not in EVAL_TERMINAL
    return (evaluation.namespace, evaluation.job_id) if live else None


def _blocked_job_of_eval(evaluation: Evaluation) -> JobKey | None:
    blocked = evaluation.status == "blocked"
    return (evaluation.namespace, evaluation.job_id) if blocked else None


def _live_job_of_deployment(deployment: Deployment) -> JobKey | None:
    live = deployment.status not in DEPLOYMENT_TERMINAL
    return (deployment.namespace, deployment.job_id) if live else None


def _dispatch_token(job: Job) -> tuple[str, str, str] | None:
    token = job.dispatch_idempotency_token
    return (job.namespace, job.parent_id, token) if token else None


def _job_of_policy(policy: Policy) -> JobKey | None:
    bound = policy.job_acl
    return None if bound is None else (bound.namespace, bound.job_id)


def _kind_of_alloc(alloc: Allocation) -> tuple[str, int, bool] | None:
    """A plan's allocations share one resources object."""
    if alloc.client_status in CLIENT_TERMINAL:
        return None
    return (
        alloc.namespace,
        id(alloc.allocated_resources),
        alloc.desired_status in DESIRED_TERMINAL,
    )


def queue_of(row: QueuedChild) -> QueueKey:
    """The queue that a child is in."""
    return row.namespace, row.parent_id, row.key


class RunPhase(IntEnum):
    """Groups a job's runs in the indexes."""

    QUEUED = 0
    RUNNING = 1
    FINISHED = 2


def _phase_of_run(row: StoredRun) -> tuple[str, str, RunPhase]:
    run = row.run
    if run.finished:
        return run.namespace, run.job_id, RunPhase.FINISHED
    return run.namespace, run.job_id, RunPhase.QUEUED if run.state == QUEUED else RunPhase.RUNNING


def _turn_of_run(row: StoredRun) -> tuple[object, ...]:
    """Queued runs are in the order in which they start, and results in the order in which they were recorded."""
    run = row.run
    if run.finished:
        return run.namespace, run.job_id, RunPhase.FINISHED, run.modify_index, run.id
    # A run whose time has not come is ahead of no other.
    queue_key = LAST_CHARACTER if row.hold == "time" else row.queue_key
    return *_phase_of_run(row), queue_key, -run.priority, run.create_index, run.id


def _job_of_run(row: StoredRun) -> JobKey | None:
    return (row.run.namespace, row.run.run_job_id) if row.run.run_job_id else None


def _queue_of_warm_run(row: StoredRun) -> JobKey | None:
    warm = row.warm
    if warm is None or warm.worker or warm.is_delayed or row.hold:
        return None
    return row.run.namespace, row.run.job_id


def _turn_of_warm_run(row: StoredRun) -> tuple[object, ...] | None:
    queue = _queue_of_warm_run(row)
    return queue and (*queue, -row.run.priority, row.run.create_index, row.run.id)


def _turn_of_held_run(row: StoredRun) -> tuple[object, ...] | None:
    if not row.hold:
        return None
    run = row.run
    if row.hold == "time":
        return row.hold, row.not_before_ns, run.id
    return row.hold, run.namespace, run.job_id, -run.priority, run.create_index, run.id


def _place_of_failure(row: StoredRun) -> tuple[object, ...] | None:
    run = row.run
    if not run.finished or run.state == SUCCEEDED:
        return None
    return run.namespace, run.job_id, run.state, run.create_index, run.id


def _deadline_of_run(row: StoredRun) -> tuple[int, str] | None:
    deadline_ns = row.start_deadline_ns
    return (deadline_ns, row.run.id) if deadline_ns else None


def _use_of_run(row: StoredRun) -> tuple[str, Amounts]:
    return row.run.namespace, {"finished" if row.run.finished else "unfinished": row.size}


def _use_of_notice(notice: RunNotice) -> tuple[str, Amounts]:
    return notice.namespace, {"bytes": notice.size, job_account(notice.job_id): notice.size}


def _use_of_alloc(alloc: Allocation) -> tuple[str, Amounts]:
    use = {} if server_terminal(alloc) else usage.allocated(alloc.allocated_resources)
    return alloc.namespace, {**use, usage.PRESENT: 1}


def _use_of_variable(variable: StoredVariable) -> tuple[str, Amounts]:
    return variable.namespace, {usage.VARIABLES: len(variable.sealed.data)}


def _use_of_volume(volume: HostVolume) -> tuple[str, Amounts]:
    return volume.namespace, {usage.HOST_VOLUMES: size_of(volume) + volume.excess_bytes}


_CREATED = OrderSpec(place=attrgetter("create_index", "id"), key=itemgetter(1))
"""Oldest first. Rows that one entry created are in order of their ids."""


def _job_of(sort_key: tuple[int, str]) -> JobKey:
    # A namespace has no dots.
    namespace, _, job_id = sort_key[1].partition(".")
    return namespace, job_id


_CHANGED = OrderSpec(place=lambda job: (job.modify_index, f"{job.namespace}.{job.id}"), key=_job_of)
"""Least recently modified first."""

_RUNS = OrderSpec(
    place=lambda job: (
        job.namespace,
        job.parent_id,
        job.status == "dead",
        job.create_index,
        job.id,
    ),
    key=itemgetter(0, 4),
)
"""By parent: its unfinished children and then its finished ones, each oldest first."""

JOBS: TableSpec[JobKey, Job] = TableSpec(
    "jobs",
    key_type=JobKey,
    row_type=Job,
    indexes={
        "pool": lambda job: job.node_pool,
        "parent": lambda job: (job.namespace, job.parent_id) if job.parent_id else None,
        "live_parent": lambda job: (
            (job.namespace, job.parent_id) if job.parent_id and job.status != "dead" else None
        ),
        "running_batch": lambda job: (job.type == "batch" and job.status == "running") or None,
        "dispatch_token": _dispatch_token,
        "periodic": lambda job: True if job.periodic is not None else None,
        "deploys_inputs": lambda job: deploys_inputs(job) or None,
        "every_node": lambda job: True if job.type in ("system", "sysbatch") else None,
        "scaled": lambda job: True if scaling_policies_of(job) else None,
        "sized": lambda job: (
            True if not (job.stop or job.parent_id) and sizing_policies(job) else None
        ),
        "proxied": lambda job: True if proxied_services_of(job) else None,
        "tagged": lambda job: is_tagged_for_routing(job) or None,
        "multiregion": lambda job: (
            True if job.multiregion and job.multiregion.rollout and job.type == "service" else None
        ),
        "depends": lambda job: True if next(all_dependencies(job), None) else None,
        "in_stack": lambda job: (
            True if owning_stack(job) is not None and not job.parent_id else None
        ),
        "csi_plugin": lambda job: True if next(plugin_blocks(job), None) else None,
        "workers": lambda job: (
            True if job.run_policy and job.run_policy.workers and not job.stop else None
        ),
    },
    multi_indexes={"claims": claim_keys, "constrains": constrained_jobs, "owner": owner_keys},
    orders={"changed": _CHANGED, "runs": _RUNS},
)
JOB_VERSIONS: TableSpec[VersionKey, Job] = TableSpec(
    "job_versions",
    key_type=VersionKey,
    row_type=Job,
    indexes={
        "job": lambda job: (job.namespace, job.id),
        "uses_images": lambda job: job.namespace if any(images_of(job)) else None,
    },
)
JOB_SUBMISSIONS: TableSpec[VersionKey, JobSubmission] = TableSpec(
    "job_submissions", key_type=VersionKey, row_type=JobSubmission
)
JOB_SUMMARIES: TableSpec[JobKey, JobSummary] = TableSpec(
    "job_summaries", key_type=JobKey, row_type=JobSummary
)
JOB_HEALTH: TableSpec[JobKey, HealthRecord] = TableSpec(
    "job_health",
    key_type=JobKey,
    row_type=HealthRecord,
    indexes={"top_level": lambda row: not row.parent_id or None},
)
HEALTH_NOTIFICATIONS: TableSpec[int, HealthNotification] = TableSpec(
    "health_notifications",
    key_type=int,
    row_type=HealthNotification,
    indexes={"subject": attrgetter("subject")},
)
"""The events that the health webhook has not accepted yet, by sequence number."""
HEALTH_WEBHOOK: TableSpec[str, WebhookCounters] = TableSpec(
    "health_webhook", key_type=str, row_type=WebhookCounters
)
SCALING_EVENTS: TableSpec[JobKey, ScalingEvents] = TableSpec(
    "scaling_events", key_type=JobKey, row_type=ScalingEvents
)
PERIODIC_LAUNCHES: TableSpec[JobKey, int] = TableSpec(
    "periodic_launches", key_type=JobKey, row_type=int
)
"""When each periodic job was last launched or registered, in Unix nanoseconds."""
QUEUED_CHILDREN: TableSpec[JobKey, QueuedChild] = TableSpec(
    "queued_children",
    key_type=JobKey,
    row_type=QueuedChild,
    indexes={
        "parent": lambda row: (row.namespace, row.parent_id),
        "running": lambda row: queue_of(row) if row.running else None,
        "waiting": lambda row: None if row.running else queue_of(row),
    },
    orders={
        "turn": OrderSpec(
            place=lambda row: (*queue_of(row), row.running, -row.priority, row.number, row.job_id),
            key=itemgetter(0, -1),
        )
    },
)
"""The unfinished children of jobs that limit concurrency. Waiting children sort first."""
RUNS: TableSpec[str, StoredRun] = TableSpec(
    "runs",
    key_type=str,
    row_type=StoredRun,
    indexes={
        "job": attrgetter("run.namespace", "run.job_id"),
        "run_job": _job_of_run,
        "phase": _phase_of_run,
        "unfinished": lambda row: None if row.run.finished else _job_of_run(row),
        "warm": lambda row: (row.run.namespace, row.run.job_id) if row.warm else None,
        "worker": lambda row: (row.warm.worker or None) if row.warm else None,
        "waiting": _queue_of_warm_run,
        "delayed": lambda row: (row.warm.is_delayed or None) if row.warm else None,
        "idempotency_key": lambda row: (
            (row.run.namespace, row.run.job_id, row.idempotency_key)
            if row.idempotency_key
            else None
        ),
        "held": lambda row: (row.run.namespace, row.run.job_id, row.hold) if row.hold else None,
        "retry_of": lambda row: row.run.retry_of or None,
    },
    orders={
        name: OrderSpec(place=place, key=itemgetter(-1))
        for name, place in (
            ("history", attrgetter("run.namespace", "run.job_id", "run.create_index", "run.id")),
            ("expiry", attrgetter("run.namespace", "expiry_ns", "run.modify_index", "run.id")),
            ("turn", _turn_of_run),
            ("deadline", _deadline_of_run),
            ("waiting", _turn_of_warm_run),
            ("held", _turn_of_held_run),
            ("unsuccessful", _place_of_failure),
        )
    },
    sums=SumSpec(kind=attrgetter("run.namespace", "run.finished", "size"), amounts=_use_of_run),
    is_plain=True,
)
RUN_CLOCK: TableSpec[str, int] = TableSpec("run_clock", key_type=str, row_type=int)
"""The retention clock, in nanoseconds. See tables/run_limits.py."""
RUN_NOTICES: TableSpec[str, RunNotice] = TableSpec(
    "run_notices",
    key_type=str,
    row_type=RunNotice,
    indexes={"channel": attrgetter("namespace", "channel")},
    orders={
        "turn": OrderSpec(
            place=attrgetter("namespace", "channel", "number", "run_id"), key=itemgetter(-1)
        )
    },
    sums=SumSpec(kind=attrgetter("namespace", "job_id", "size"), amounts=_use_of_notice),
)
"""By run ID."""
RUN_SEGMENTS: TableSpec[int, RunSegment] = TableSpec(
    "run_segments",
    key_type=int,
    row_type=RunSegment,
    indexes={
        "namespace": attrgetter("namespace"),
        "job": attrgetter("namespace", "job_id"),
        "has_deleted": lambda row: True if row.deleted else None,
    },
    orders={"expiry": OrderSpec(place=attrgetter("expiry_ns", "number"), key=itemgetter(-1))},
)
"""The archive of results, by a number that increases. See archived_runs.py."""
RUN_LOCATOR: TableSpec[int, bytes] = TableSpec("run_locator", key_type=int, row_type=bytes)
"""The index of the archive, by bucket. See run_locator.py."""
RUN_ARCHIVE_USAGE: TableSpec[JobKey, ArchiveUsage] = TableSpec(
    "run_archive_usage",
    key_type=JobKey,
    row_type=ArchiveUsage,
    indexes={"namespace": attrgetter("namespace")},
    sums=SumSpec(
        kind=attrgetter("namespace", "size"),
        amounts=lambda row: (row.namespace, {"bytes": row.size}),
    ),
)
RUN_EARLY_DELETIONS: TableSpec[str, EarlyDeletion] = TableSpec(
    "run_early_deletions", key_type=str, row_type=EarlyDeletion
)
"""By namespace."""
NODES: TableSpec[str, Node] = TableSpec(
    "nodes",
    key_type=str,
    row_type=Node,
    indexes={
        "pool": lambda node: node.node_pool,
        "secret": lambda node: node.secret_id or None,
        "name": lambda node: node.name.lower(),
        "suspect": lambda node: node.status_description == NOT_RESPONDING or None,
        "failing_dependency": lambda node: (
            DEPENDENCIES_ATTRIBUTE in (node.attributes or ()) or None
        ),
        "drained": lambda node: is_drained(node) or None,
        "floating_ip": lambda node: FLOATING_ATTRIBUTE in (node.attributes or ()) or None,
        "csi_controller": lambda node: bool(node.csi_controller_plugins) or None,
        "csi_node": lambda node: bool(node.csi_node_plugins) or None,
    },
)
NODE_POOLS: TableSpec[str, NodePool] = TableSpec(
    "node_pools", key_type=str, row_type=NodePool, first_index=1
)
ALLOCS: TableSpec[str, Allocation] = TableSpec(
    "allocs",
    key_type=str,
    row_type=Allocation,
    indexes={
        "job": attrgetter("namespace", "job_id"),
        "node": attrgetter("node_id"),
        "eval": attrgetter("eval_id"),
        "deployment": lambda alloc: alloc.deployment_id or None,
        "live_job": _live_job_of_alloc,
        "live_owner": live_owner,
    },
    orders={
        "created": _CREATED,
        "history": OrderSpec(place=place_in_history, key=itemgetter(-1)),
        "node_history": OrderSpec(place=place_on_node, key=itemgetter(-1)),
    },
    sums=SumSpec(kind=_kind_of_alloc, amounts=_use_of_alloc),
)
LEASES: TableSpec[str, Lease] = TableSpec(
    "alloc_leases",
    key_type=str,
    row_type=Lease,
    multi_indexes={"guard": lambda row: frozenset((row.namespace, guard) for guard in row.guards)},
)
"""By allocation ID."""
EVALS: TableSpec[str, Evaluation] = TableSpec(
    "evals",
    key_type=str,
    row_type=Evaluation,
    indexes={
        "job": lambda evaluation: (evaluation.namespace, evaluation.job_id),
        "live_job": _live_job_of_eval,
        "blocked_job": _blocked_job_of_eval,
    },
    orders={
        "created": _CREATED,
        "waiting": OrderSpec(place=waiting_place, key=itemgetter(-1)),
        "queue": OrderSpec(place=place_in_queue, key=itemgetter(-1)),
    },
)
DEPLOYMENTS: TableSpec[str, Deployment] = TableSpec(
    "deployments",
    key_type=str,
    row_type=Deployment,
    indexes={
        "job": lambda deployment: (deployment.namespace, deployment.job_id),
        "live_job": _live_job_of_deployment,
    },
    orders={"created": _CREATED},
)
NAMESPACES: TableSpec[str, Namespace] = TableSpec(
    "namespaces",
    key_type=str,
    row_type=Namespace,
    indexes={
        "quota": lambda namespace: namespace.quota or None,
        "shared": lambda namespace: True if namespace.shared_with else None,
    },
    first_index=1,
)
QUOTAS: TableSpec[str, QuotaSpec] = TableSpec(
    "quotas", key_type=str, row_type=QuotaSpec, first_index=1
)
SCHEDULER_CONFIG: TableSpec[str, SchedulerConfiguration] = TableSpec(
    "scheduler_config", key_type=str, row_type=SchedulerConfiguration, first_index=1
)
AUTOPILOT: TableSpec[str, AutopilotConfiguration] = TableSpec(
    "autopilot", key_type=str, row_type=AutopilotConfiguration
)
ROOT_KEYS: TableSpec[str, RootKey] = TableSpec(
    "root_keys",
    key_type=str,
    row_type=RootKey,
    indexes={"active": lambda key: key.state == "active" or None},
)
VARIABLES: TableSpec[VariableKey, StoredVariable] = TableSpec(
    "variables",
    key_type=VariableKey,
    row_type=StoredVariable,
    indexes={
        "root_key": lambda variable: variable.sealed.key_id,
        "locked": lambda variable: None if variable.lock is None else True,
    },
    sums=SumSpec(
        kind=lambda variable: (variable.namespace, len(variable.sealed.data)),
        amounts=_use_of_variable,
    ),
    first_index=1,
    is_plain=True,
)
HOST_VOLUMES: TableSpec[VolumeKey, HostVolume] = TableSpec(
    "host_volumes",
    key_type=VolumeKey,
    row_type=HostVolume,
    indexes={"node": lambda volume: volume.node_id},
    sums=SumSpec(
        kind=lambda volume: (volume.namespace, size_of(volume) + volume.excess_bytes),
        amounts=_use_of_volume,
    ),
    first_index=1,
)
VOLUME_CLAIMS: TableSpec[str, TaskGroupHostVolumeClaim] = TableSpec(
    "task_group_host_volume_claims",
    key_type=str,
    row_type=TaskGroupHostVolumeClaim,
    indexes={
        "job": lambda claim: (claim.namespace, claim.job_id),
        "volume": lambda claim: claim.volume_id,
    },
    first_index=1,
)
CSI_VOLUMES: TableSpec[VolumeKey, StoredVolume] = TableSpec(
    "csi_volumes",
    key_type=VolumeKey,
    row_type=StoredVolume,
    indexes={
        "plugin": attrgetter("plugin_id"),
        "external": attrgetter("plugin_id", "external_id"),
        "root_key": lambda volume: volume.sealed and volume.sealed.key_id,
    },
    sums=SumSpec(
        kind=lambda volume: (volume.namespace, volume.quota_bytes),
        amounts=lambda volume: (volume.namespace, {usage.CSI_VOLUMES: volume.quota_bytes}),
    ),
)
CSI_ATTACHMENTS: TableSpec[AttachmentKey, Attachment] = TableSpec(
    "csi_attachments",
    key_type=AttachmentKey,
    row_type=Attachment,
    indexes={"volume": attrgetter("namespace", "volume_id"), "node": attrgetter("node_id")},
)
SERVICES: TableSpec[ServiceKey, ServiceRegistration] = TableSpec(
    "services",
    key_type=ServiceKey,
    row_type=ServiceRegistration,
    indexes={
        "name": lambda row: (row.namespace, row.service_name),
        "lowercase_name": lambda row: (row.namespace, row.service_name.lower()),
        "alloc": lambda row: row.alloc_id,
        "job": lambda row: (row.namespace, row.job_id),
        "node": lambda row: row.node_id,
    },
    first_index=1,
)
SERVICE_DETAILS: TableSpec[ServiceKey, StoredDetails] = TableSpec(
    "service_details",
    key_type=ServiceKey,
    row_type=StoredDetails,
    indexes={
        "external": lambda row: row.namespace if row.node else None,
        "node": lambda row: row.node.lower() or None,
        "tenant_node": lambda row: (row.namespace, row.node.lower()) if row.node else None,
    },
)
ACL_POLICIES: TableSpec[str, Policy] = TableSpec(
    "acl_policies",
    key_type=str,
    row_type=Policy,
    indexes={"job": _job_of_policy},
    first_index=1,
)
ACL_TOKENS: TableSpec[str, Token] = TableSpec(
    "acl_tokens",
    key_type=str,
    row_type=Token,
    indexes={
        "secret": lambda token: token.secret_id,
        "expires": lambda token: bool(token.expires_ns) or None,
    },
    orders={
        "created": OrderSpec(
            place=lambda token: (token.create_index, token.accessor_id),
            key=lambda place: place[1],
        )
    },
    first_index=1,
)
ACL_ROLES: TableSpec[str, Role] = TableSpec(
    "acl_roles",
    key_type=str,
    row_type=Role,
    indexes={"name": lambda role: role.name},
    first_index=1,
)
ONE_TIME_TOKENS: TableSpec[str, OneTimeToken] = TableSpec(
    "one_time_tokens",
    key_type=str,
    row_type=OneTimeToken,
    indexes={"accessor": lambda token: token.accessor_id},
)
CLUSTER: TableSpec[str, ClusterMetadata] = TableSpec(
    "cluster", key_type=str, row_type=ClusterMetadata
)
RESTARTS: TableSpec[str, AnnouncedRestart] = TableSpec(
    "announced_restarts", key_type=str, row_type=AnnouncedRestart
)
CLUSTER_SETTINGS: TableSpec[str, StoredSetting] = TableSpec(
    "cluster_settings",
    key_type=str,
    row_type=StoredSetting,
    indexes={"root_key": lambda row: row.sealed and row.sealed.key_id},
)
RUN_BLOBS: TableSpec[tuple[str, str], RunBlob] = TableSpec(
    "run_blobs",
    key_type=tuple[str, str],
    row_type=RunBlob,
    indexes={"placement": attrgetter("namespace", "nodes")},
    sums=SumSpec(
        kind=attrgetter("namespace", "size", "owner", "is_stdout"),
        amounts=lambda row: (row.namespace, row.usage()),
    ),
)
"""The contents of run files, by namespace and digest."""
ALLOC_RESULTS: TableSpec[str, ReportedResult] = TableSpec(
    "alloc_results", key_type=str, row_type=ReportedResult
)
"""By allocation ID."""
NODE_AUTHORITY: TableSpec[str, RootKey] = TableSpec(
    "node_authority", key_type=str, row_type=RootKey
)
"""The cluster CA, as a single row of which only the CA fields are used. Absent if operators issue certificates themselves."""
JOIN_TOKENS: TableSpec[str, JoinToken] = TableSpec(
    "join_tokens", key_type=str, row_type=JoinToken, first_index=1
)
JOIN_HISTORY: TableSpec[int, JoinRecord] = TableSpec(
    "join_history", key_type=int, row_type=JoinRecord, first_index=1
)
"""By the index of the join."""
AGENT_CERTIFICATES: TableSpec[str, AgentCertificate] = TableSpec(
    "agent_certificates", key_type=str, row_type=AgentCertificate
)
REVOCATIONS: TableSpec[str, Revocation] = TableSpec(
    "revocations", key_type=str, row_type=Revocation, first_index=1
)
TRUST: TableSpec[str, TrustState] = TableSpec("trust", key_type=str, row_type=TrustState)
FRAMEWORKS: TableSpec[FrameworkKey, Framework] = TableSpec(
    "frameworks", key_type=FrameworkKey, row_type=Framework, first_index=1
)
FRAMEWORK_ROLES: TableSpec[str, FrameworkRole] = TableSpec(
    "framework_roles",
    key_type=str,
    row_type=FrameworkRole,
    indexes={"reserves": lambda role: bool(role.reservations) or None},
    first_index=1,
)

SCHEDULING_INPUTS = frozenset(
    spec.name
    for spec in list(globals().values())
    if isinstance(spec, TableSpec) and not spec.is_plain
)
"""The tables that the scheduler may read. It reads no feature's."""


def first_tables(specs: Iterable[TableSpec[Any, Any]]) -> dict[str, Table[Any, Any]]:
    """The tables of a new cluster: the built-in node pools and the default namespace, all at index 1."""
    tables = {spec.name: table_of(spec) for spec in specs}
    pools = [
        NodePool(
            name=name,
            description=description,
            node_identity_ttl=_DAY_NS,
            create_index=1,
            modify_index=1,
        )
        for name, description in (
            (ALL_POOL, "Node pool with all nodes in the cluster."),
            (DEFAULT_POOL, "Default node pool."),
        )
    ]
    tables["node_pools"] = table_of(NODE_POOLS, [(pool.name, pool) for pool in pools])
    namespace = Namespace(
        name=DEFAULT_NAMESPACE,
        description="Default shared namespace",
        hash="C7UbjDwBK0dK8wQq7Izg7SJIzaV+lIo2X7wRtzY3pSw=",
        create_index=1,
        modify_index=1,
    )
    tables["namespaces"] = table_of(NAMESPACES, [(namespace.name, namespace)])
    return tables
