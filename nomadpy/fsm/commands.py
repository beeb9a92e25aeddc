"""The replicated commands, and the log entry that carries them.

Entries and commands are MessagePack maps, and a command has an integer tag under "type". A field with a default can therefore
be added without breaking older entries. Never change or reuse a tag. Each command has an encoded sample in tests/fsm/cases that
must always decode.

Commands are self-contained: the proposer supplies IDs, random numbers and the time. A command's docstring describes its result,
`Applied.value`, unless that is None.
"""

from __future__ import annotations

from typing import Any

import msgspec

from nomadpy.fsm.packing import PackedPlan
from nomadpy.models.acl import OneTimeToken, Policy, Role, Token
from nomadpy.models.allocation import Allocation, DesiredTransition
from nomadpy.models.auth_method import AuthMethod, BindingRule
from nomadpy.models.evaluation import Evaluation
from nomadpy.models.framework import Framework, FrameworkKey, FrameworkRole, TaskStatus
from nomadpy.models.host_volume import HostVolume
from nomadpy.models.job import Job, JobSubmission
from nomadpy.models.job_policy import SentinelPolicy
from nomadpy.models.joining import JoinRole, JoinToken
from nomadpy.models.namespace import Namespace
from nomadpy.models.node import DrainStrategy, Node, NodeEvent, NodePool
from nomadpy.models.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.models.plan import Plan
from nomadpy.models.pool_scaling import PoolScaling
from nomadpy.models.quota import QuotaSpec
from nomadpy.models.recommendation import Recommendation, Usage
from nomadpy.models.regions import RegionServer, RowKey, SharedRows
from nomadpy.models.root_key import RootKey
from nomadpy.models.scaling import ScalingEvent
from nomadpy.models.service import ServiceRegistration
from nomadpy.models.trust import AgentCertificate, Phase, Revocation
from nomadpy.models.variable import Sealed


class JobRegister(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=1):
    """Store a job. `enforce_index` is the required JobModifyIndex, or 0 if the job must not exist.

    Value: {"job_modify_index": int, "version": int}.
    """

    job: Job
    submission: JobSubmission | None = None
    evaluation: Evaluation | None = None
    enforce_index: int | None = None


class JobDeregister(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=2):
    """Stop or purge a job. Value: as JobRegister."""

    namespace: str
    job_id: str
    purge: bool = False
    evaluation: Evaluation | None = None


class JobStability(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=3):
    """Set a job version's stability."""

    namespace: str
    job_id: str
    version: int
    stable: bool


class JobTag(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=4):
    """Tag a job version (the newest if None), or remove the tag with `unset`.

    Value: {"name", "description", "tagged_time"}, or None for `unset`.
    """

    namespace: str
    job_id: str
    version: int | None = None
    name: str = ""
    description: str = ""
    unset: bool = False


class JobScale(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=5):
    """Record a scaling event; `job` is the scaled job, None when nothing was scaled. Value: as JobRegister."""

    namespace: str
    job_id: str
    group: str
    event: ScalingEvent
    job: Job | None = None
    evaluation: Evaluation | None = None
    enforce_index: int | None = None


class NodeRegister(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=6):
    """Register or update a node. The first registration binds its secret ID."""

    node: Node


class NodeStatus(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=7):
    """Set a node's status to initializing, ready, down or disconnected."""

    node_id: str
    status: str
    event: NodeEvent | None = None
    evaluations: list[Evaluation] = []


class NodeDrain(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=8):
    """Start a drain, or end it if `drain` is None. `last_drain_status` is draining, complete or canceled."""

    node_id: str
    drain: DrainStrategy | None = None
    mark_eligible: bool = False
    meta: dict[str, str] | None = None
    event: NodeEvent | None = None
    evaluations: list[Evaluation] = []
    last_drain_status: str = ""
    accessor_id: str = ""


class NodeEligibility(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=9):
    """Mark a node eligible or ineligible."""

    node_id: str
    eligibility: str
    event: NodeEvent | None = None
    evaluations: list[Evaluation] = []


class NodeDeregister(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=10):
    """Remove nodes."""

    node_ids: list[str]
    evaluations: list[Evaluation] = []


class EvalUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=11):
    """Insert or update evaluations."""

    evals: list[Evaluation]


class EvalDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=12):
    """Remove collected evaluations and allocations."""

    eval_ids: list[str] = []
    alloc_ids: list[str] = []


class AllocClientUpdate(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=13):
    """Apply allocation updates from clients. Only client-owned fields are read."""

    allocs: list[Allocation]
    evaluations: list[Evaluation] = []


class AllocTransition(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=14):
    """Set the desired transitions of allocations, by ID."""

    transitions: dict[str, DesiredTransition]
    evaluations: list[Evaluation] = []


class PlanResults(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=15):
    """Commit the plans that the applier accepted. Value: for each plan, "" or the reason that it was skipped."""

    plans: list[Plan]


class DeploymentUpdate(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=16):
    """Update a deployment's status. If `job` is set, also register it as a rollback."""

    deployment_id: str
    status: str
    description: str = ""
    evaluation: Evaluation | None = None
    job: Job | None = None


class DeploymentAllocHealth(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=17):
    """Set allocation health. A `status` of None leaves the deployment's status unchanged."""

    deployment_id: str
    healthy: list[str] = []
    unhealthy: list[str] = []
    status: str | None = None
    description: str = ""
    evaluation: Evaluation | None = None
    job: Job | None = None


class NodePoolUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=18):
    """Create or update node pools."""

    pools: list[NodePool]


class NodePoolDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=19):
    """Delete node pools atomically. `region` appears in the error if one is in use."""

    names: list[str]
    region: str = "global"


class SchedulerConfigSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=20):
    """Set the scheduler configuration if `cas` matches its ModifyIndex. Value: whether it was set."""

    config: SchedulerConfiguration
    cas: int | None = None


class AutopilotConfigSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=21):
    """Set the Autopilot configuration if `cas` matches its ModifyIndex. Value: whether it was set."""

    config: AutopilotConfiguration
    cas: int | None = None


class RootKeyUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=22):
    """Store a root key. An active key marks the others inactive, or rekeying with `full`."""

    key: RootKey
    full: bool = False


class RootKeyDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=23):
    """Delete an inactive root key. Without `force`, no variable may still use it."""

    key_id: str
    force: bool = False


class ClusterMetadataSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=24):
    """Set the cluster ID and initial log format, unless they are already set. Value: the cluster ID."""

    cluster_id: str
    log_format: int = 1


class DeploymentDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=25):
    """Remove collected deployments."""

    ids: list[str]


class JobBatchPurge(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=26):
    """Purge jobs, given as (namespace, ID). With `only_dead`, jobs that have been registered again are kept."""

    jobs: list[tuple[str, str]]
    only_dead: bool = False


class ReconcileSummaries(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=27):
    """Rebuild every job summary."""


class Noop(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=28):
    """A barrier in the log that changes nothing."""


class DeploymentPromote(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=29):
    """Promote the canaries of the listed groups, or of all groups if None."""

    deployment_id: str
    groups: list[str] | None = None
    evaluation: Evaluation | None = None


class VariableSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=30):
    """Store a variable. `cas` is the required ModifyIndex, or 0 if it must not exist, and `lock_id` identifies the lock holder.

    Value: models.variable.Written, as a map.
    """

    namespace: str
    path: str
    sealed: Sealed
    cas: int | None = None
    lock_id: str = ""


class VariableDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=31):
    """Delete a variable, if it exists. `cas` and the value are as for VariableSet."""

    namespace: str
    path: str
    cas: int | None = None


class VariableLock(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=32):
    """Acquire a variable's lock, creating the variable if necessary.

    `lock_id` is the new lock's ID, and `held_id` lets the holder keep its existing one. `ttl` and `delay` are in nanoseconds.
    With `keep`, an existing variable keeps its items. Value: as for VariableSet.
    """

    namespace: str
    path: str
    sealed: Sealed
    lock_id: str
    ttl: int
    delay: int
    keep: bool = False
    held_id: str = ""


class VariableUnlock(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=33):
    """Release a lock. `reason` is released, expired (which starts the lock delay) or delayed (which ends it).

    Value: as for VariableSet.
    """

    namespace: str
    path: str
    lock_id: str
    reason: str


class Resealed(msgspec.Struct, frozen=True, array_like=True):
    """A re-encrypted variable. `was` is the old nonce; a mismatch means that the variable has been written since."""

    namespace: str
    path: str
    was: bytes
    sealed: Sealed


class VariableReseal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=34):
    """Replace the ciphertext of variables without changing their indexes or times.

    Rekeying root keys that are no longer used become inactive.
    """

    variables: list[Resealed] = []


class RestorePart(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=35):
    """Stage a chunk of a snapshot. Chunk 0 starts a new restore and discards any staged chunks."""

    restore_id: str
    number: int
    data: bytes


class Restore(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=36):
    """Replace the state with the staged snapshot.

    Nothing changes unless there are `parts` chunks with the digest `sha256`, and the snapshot's index is below this entry's,
    because indexes never decrease.
    """

    restore_id: str
    parts: int
    sha256: str


class Checkpoint(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=37):
    """Make every server compute its state checksums at this index, so that they can be compared."""


class LogFormatSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=38):
    """Raise the log format to `version` (formats.py). Rejected unless it is higher than the current one.

    This command's encoding must never change, so that a server that cannot read the new format stops here.
    """

    version: int


class HostVolumeUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=39):
    """Create or update host volumes. One with a CreateIndex must already exist. Value: their IDs."""

    volumes: list[HostVolume]


class HostVolumeDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=40):
    """Atomically delete unused host volumes and their claims."""

    namespace: str
    ids: list[str]


class VolumeClaimDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=41):
    """Delete a group's claim on a sticky volume, so that it can be placed anywhere."""

    claim_id: str


class PackedPlans(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=42):
    """The compact encoding of PlanResults, used since format 3. `EntryCodec` writes it; it is never proposed directly."""

    plans: list[PackedPlan]


class ACLBootstrap(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=43):
    """Store the first management token. Rejected after the first time, unless `reset` is the index of that bootstrap."""

    token: Token
    reset: int = 0


class ACLPolicyUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=44):
    """Create or update ACL policies."""

    policies: list[Policy]


class ACLPolicyDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=45):
    """Delete ACL policies, ignoring missing ones."""

    names: list[str]


class ACLTokenUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=46):
    """Create or update tokens. One with a create_index must exist, and keeps its secret, times and locality."""

    tokens: list[Token]


class ACLTokenDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=47):
    """Atomically delete tokens by accessor ID. With `only_expired`, unexpired tokens are kept."""

    accessor_ids: list[str]
    only_expired: bool = False


class ACLRoleUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=48):
    """Create or update roles. Names must be unique, and their policies must exist."""

    roles: list[Role]


class ACLRoleDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=49):
    """Atomically delete roles by ID. Tokens lose those roles."""

    ids: list[str]


class OneTimeTokenUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=50):
    """Store a one-time token, replacing any other for the same accessor."""

    token: OneTimeToken


class OneTimeTokenDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=51):
    """Redeem a one-time token by its secret, or delete all expired ones if it is "". Value: the redeemed token's accessor ID."""

    secret_id: str = ""


class ACLAuthMethodUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=52):
    """Create or update auth methods. At most one can be the default."""

    methods: list[AuthMethod]


class ACLAuthMethodDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=53):
    """Atomically delete auth methods by name. Their binding rules are kept."""

    names: list[str]


class ACLBindingRuleUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=54):
    """Create or update binding rules. Their auth method must exist."""

    rules: list[BindingRule]


class ACLBindingRuleDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=55):
    """Atomically delete binding rules by ID."""

    ids: list[str]


class NamespaceUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=56):
    """Create or update namespaces."""

    namespaces: list[Namespace]


class NamespaceDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=57):
    """Atomically delete empty namespaces. `region` appears in the error if one is not empty."""

    names: list[str]
    region: str = "global"


class QuotaUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=58):
    """Create or update quotas."""

    quotas: list[QuotaSpec]


class QuotaDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=59):
    """Atomically delete quotas that no namespace uses."""

    names: list[str]


class PeriodicSkip(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=60):
    """Record that a periodic launch (Unix nanoseconds) was skipped, so that a new leader does not run it."""

    namespace: str
    job_id: str
    launch_ns: int


class ServiceReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=61):
    """Replace the service registrations of some of a node's allocations, or of all of them with `whole`.

    Terminal allocations get no registrations.
    """

    node_id: str
    services: dict[str, list[ServiceRegistration]]
    whole: bool = False


class ServiceDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=62):
    """Delete a service registration."""

    namespace: str
    id: str


class NodeAuthoritySet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=63):
    """Store the cluster CA, with its key wrapped (pki/keyring.py)."""

    authority: RootKey


class JoinTokenUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=64):
    """Store a new join token."""

    token: JoinToken


class JoinTokenDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=65):
    """Delete a join token, or all expired ones if the ID is ""."""

    id: str = ""


class JoinTokenUse(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=66):
    """Record a join. `machine` is the digest of the host's key."""

    id: str
    role: JoinRole
    machine: str


class FrameworkUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=67):
    """Register a framework, or replace its settings."""

    framework: Framework


class FrameworkDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=68):
    """Remove a framework and stop its tasks. reason: shown on their allocations."""

    key: FrameworkKey
    reason: str


class FrameworkRoleUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=69):
    """Create or update a framework role."""

    role: FrameworkRole


class FrameworkRoleDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=70):
    """Remove a role."""

    name: str


class FrameworkKill(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=71):
    """Stop a framework's task."""

    key: FrameworkKey
    task_id: str


class FrameworkAcknowledge(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=72):
    """Discard acknowledged updates. `sequences` maps each task ID to its newest acknowledged update."""

    key: FrameworkKey
    sequences: dict[str, int]


class ExecutorLaunch(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=73):
    """Send tasks to an executor. `tasks` maps their IDs to their data."""

    key: FrameworkKey
    executor_id: str
    tasks: dict[str, str]


class ExecutorReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=74):
    """Record an executor's status update for one of its tasks."""

    key: FrameworkKey
    status: TaskStatus


class JobPolicyUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=75):
    """Create or update an admission policy."""

    policy: SentinelPolicy


class JobPolicyDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=76):
    """Delete an admission policy."""

    name: str


class RegionServersSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=77):
    """Replace the servers of another region."""

    region: str
    servers: list[RegionServer]


class Replicate(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=78):
    """Update the replicated copies of the authoritative region's rows. `source` is its cluster ID."""

    source: str
    rows: SharedRows = SharedRows()
    dropped: list[RowKey] = []


class RecommendationUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=79):
    """Create or update the recommendation for one resource of a task."""

    recommendation: Recommendation


class RecommendationDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=80):
    """Dismiss recommendations."""

    ids: list[str]


class UsageRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=81):
    """Store the leader's task usage measurements."""

    usages: list[Usage]


class PoolScalingSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=82):
    """Record a step in a pool's scaling, with its node change. `node_indexes` are the modify indexes that it depends on."""

    scaling: PoolScaling
    node_indexes: dict[str, int] = {}
    drain: NodeDrain | None = None
    purge: str = ""


class AgentCertificatesUpsert(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=83
):
    """Record the certificates that agents have connected with."""

    seen: list[AgentCertificate]


class AgentCertificatesDelete(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=84
):
    """Delete the records of expired certificates."""

    ids: list[str]


class CertificatesRevoke(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=85):
    """Revoke agents or user certificates."""

    revocations: list[Revocation]


class CARotationStart(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=86):
    """Start replacing the CA `replaces` with `ca`. link: the new CA's certificate, signed by the old CA."""

    ca: RootKey
    link: bytes
    replaces: bytes
    skip_offline: bool = False


class CARotationStep(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=87):
    """Finish a phase of the rotation that began at `start_time`."""

    phase: Phase
    start_time: int


Command = (
    JobRegister
    | JobDeregister
    | JobStability
    | JobTag
    | JobScale
    | NodeRegister
    | NodeStatus
    | NodeDrain
    | NodeEligibility
    | NodeDeregister
    | EvalUpsert
    | EvalDelete
    | AllocClientUpdate
    | AllocTransition
    | PlanResults
    | DeploymentUpdate
    | DeploymentAllocHealth
    | NodePoolUpsert
    | NodePoolDelete
    | SchedulerConfigSet
    | AutopilotConfigSet
    | RootKeyUpsert
    | RootKeyDelete
    | ClusterMetadataSet
    | DeploymentDelete
    | JobBatchPurge
    | ReconcileSummaries
    | Noop
    | DeploymentPromote
    | VariableSet
    | VariableDelete
    | VariableLock
    | VariableUnlock
    | VariableReseal
    | RestorePart
    | Restore
    | Checkpoint
    | LogFormatSet
    | HostVolumeUpsert
    | HostVolumeDelete
    | VolumeClaimDelete
    | PackedPlans
    | ACLBootstrap
    | ACLPolicyUpsert
    | ACLPolicyDelete
    | ACLTokenUpsert
    | ACLTokenDelete
    | ACLRoleUpsert
    | ACLRoleDelete
    | OneTimeTokenUpsert
    | OneTimeTokenDelete
    | ACLAuthMethodUpsert
    | ACLAuthMethodDelete
    | ACLBindingRuleUpsert
    | ACLBindingRuleDelete
    | NamespaceUpsert
    | NamespaceDelete
    | QuotaUpsert
    | QuotaDelete
    | PeriodicSkip
    | ServiceReport
    | ServiceDelete
    | NodeAuthoritySet
    | JoinTokenUpsert
    | JoinTokenDelete
    | JoinTokenUse
    | FrameworkUpsert
    | FrameworkDelete
    | FrameworkRoleUpsert
    | FrameworkRoleDelete
    | FrameworkKill
    | FrameworkAcknowledge
    | ExecutorLaunch
    | ExecutorReport
    | JobPolicyUpsert
    | JobPolicyDelete
    | RegionServersSet
    | Replicate
    | RecommendationUpsert
    | RecommendationDelete
    | UsageRecord
    | PoolScalingSet
    | AgentCertificatesUpsert
    | AgentCertificatesDelete
    | CertificatesRevoke
    | CARotationStart
    | CARotationStep
)


class Entry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A log entry. `now_ns` is the Unix time when it was proposed.

    An entry that repeats a nonempty `request_id` returns the first entry's result and changes nothing.
    """

    command: Command
    request_id: str = ""
    now_ns: int = 0


class Applied(msgspec.Struct, frozen=True, kw_only=True):
    """The result of applying an entry. For a repeated request, `index` is that of the original."""

    index: int
    value: Any = None
