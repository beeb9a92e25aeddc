"""One struct for every replicated command, and the log entry that contains it.

An entry is a msgpack map (see codec.py); its command is a map with an integer tag under "type". Because
they are maps, a field with a default can be added later, and an older entry still decodes. Tags are append-only: never
change or reuse one. One encoded sample of each command is kept in tests/fsm/cases and must always decode.

A command contains everything it needs: the proposer supplies ids, random numbers and the time. `now_ns` of the entry
is the only clock. The docstring of a command says what applying it returns as `Applied.value`; if it says nothing,
that is None.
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
    """Store a job. enforce_index: the JobModifyIndex that must be current, 0 that there must be none.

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
    """Mark a version stable or not."""

    namespace: str
    job_id: str
    version: int
    stable: bool


class JobTag(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=4):
    """Name a version (None: the newest), or with `unset` take the name away.

    Value: {"name", "description", "tagged_time"}, or None for unset.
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
    """What an agent says of its node; secret_id is bound at the first time."""

    node: Node


class NodeStatus(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=7):
    """A node is initializing, ready, down or disconnected."""

    node_id: str
    status: str
    event: NodeEvent | None = None
    evaluations: list[Evaluation] = []


class NodeDrain(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=8):
    """Begin (drain) or end (None) a drain. last_drain_status: draining | complete | canceled."""

    node_id: str
    drain: DrainStrategy | None = None
    mark_eligible: bool = False
    meta: dict[str, str] | None = None
    event: NodeEvent | None = None
    evaluations: list[Evaluation] = []
    last_drain_status: str = ""
    accessor_id: str = ""


class NodeEligibility(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=9):
    """eligibility: eligible | ineligible."""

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
    """What clients report; of each allocation only what clients own is read."""

    allocs: list[Allocation]
    evaluations: list[Evaluation] = []


class AllocTransition(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=14):
    """Wishes for allocations, by id."""

    transitions: dict[str, DesiredTransition]
    evaluations: list[Evaluation] = []


class PlanResults(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=15):
    """Plans as the applier let them pass. Value: for each plan "" or why it was left out."""

    plans: list[Plan]


class DeploymentUpdate(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=16):
    """A new status of a deployment. job: a version to roll back to, registered with it."""

    deployment_id: str
    status: str
    description: str = ""
    evaluation: Evaluation | None = None
    job: Job | None = None


class DeploymentAllocHealth(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=17):
    """Which allocations are healthy; status None leaves the deployment's."""

    deployment_id: str
    healthy: list[str] = []
    unhealthy: list[str] = []
    status: str | None = None
    description: str = ""
    evaluation: Evaluation | None = None
    job: Job | None = None


class NodePoolUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=18):
    """Make or change node pools."""

    pools: list[NodePool]


class NodePoolDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=19):
    """Remove node pools, all or none. region: named when one is in use."""

    names: list[str]
    region: str = "global"


class SchedulerConfigSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=20):
    """cas: the ModifyIndex that must be current. Value: whether it was set."""

    config: SchedulerConfiguration
    cas: int | None = None


class AutopilotConfigSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=21):
    """cas: the ModifyIndex that must be current. Value: whether it was set."""

    config: AutopilotConfiguration
    cas: int | None = None


class RootKeyUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=22):
    """Store a root key; an active one makes the others inactive, or with `full` rekeying."""

    key: RootKey
    full: bool = False


class RootKeyDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=23):
    """Remove a root key that is not active and, without force, that no variable is encrypted with."""

    key_id: str
    force: bool = False


class ClusterMetadataSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=24):
    """Give the cluster its id, and the log its first format, unless it has one. Value: the id it has."""

    cluster_id: str
    log_format: int = 1


class DeploymentDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=25):
    """Remove collected deployments."""

    ids: list[str]


class JobBatchPurge(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=26):
    """Remove collected jobs, as (namespace, id). only_dead: one that was registered again since stays."""

    jobs: list[tuple[str, str]]
    only_dead: bool = False


class ReconcileSummaries(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=27):
    """Count every job summary anew."""


class Noop(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=28):
    """Nothing: a barrier in the log."""


class DeploymentPromote(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=29):
    """Promote canaries of some groups; None is all."""

    deployment_id: str
    groups: list[str] | None = None
    evaluation: Evaluation | None = None


class VariableSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=30):
    """Store a variable. cas: the ModifyIndex that must be current, 0 that there must be none.

    lock_id: what the holder of its lock shows. Value: models.variable.Written, as a map.
    """

    namespace: str
    path: str
    sealed: Sealed
    cas: int | None = None
    lock_id: str = ""


class VariableDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=31):
    """Remove a variable; none is no error. cas, value: as VariableSet."""

    namespace: str
    path: str
    cas: int | None = None


class VariableLock(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=32):
    """Take the lock of a variable, which is made when there is none.

    lock_id: of a new lock; held_id: what a holder shows to keep its own. ttl, delay: nanoseconds.
    keep: a variable that exists keeps its items, and `sealed` is only for a new one. Value: as VariableSet.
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
    """End a lock. reason: released (by its holder), expired (the delay begins), delayed (the delay is over).

    Value: as VariableSet.
    """

    namespace: str
    path: str
    lock_id: str
    reason: str


class Resealed(msgspec.Struct, frozen=True, array_like=True):
    """A variable encrypted anew. was: the nonce of what was decrypted; another one means it was written since."""

    namespace: str
    path: str
    was: bytes
    sealed: Sealed


class VariableReseal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=34):
    """Replace ciphertext whose content is the same; indexes and times stay.

    Root keys in state rekeying that no variable uses any more become inactive.
    """

    variables: list[Resealed] = []


class RestorePart(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=35):
    """Set a piece of a snapshot aside; number 0 begins anew, and drops what another restore had set aside."""

    restore_id: str
    number: int
    data: bytes


class Restore(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=36):
    """Replace the whole state by the pieces that were set aside, in order.

    parts, sha256: how many there must be, and the digest of them together. Nothing changes when they do not fit, or when the
    snapshot's index is not below this entry's: indexes never fall.
    """

    restore_id: str
    parts: int
    sha256: str


class Checkpoint(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=37):
    """Changes nothing: every server sums up its state at this entry, so that the sums can be compared."""


class LogFormatSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=38):
    """From here on the log may hold commands of format `version` (formats.py). Refused unless it is above the present one.

    This command's own shape is for ever: whoever reads it and does not read that format stops here.
    """

    version: int


class HostVolumeUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=39):
    """Make host volumes known, or change them; one with a CreateIndex must be there. Value: their ids."""

    volumes: list[HostVolume]


class HostVolumeDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=40):
    """Remove host volumes that no allocation uses, all or none, with the claims on them."""

    namespace: str
    ids: list[str]


class VolumeClaimDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=41):
    """Forget which volume a group holds: it may be placed anywhere again."""

    claim_id: str


class PackedPlans(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=42):
    """PlanResults as the log has it from format 3 on; written by `EntryCodec`, never proposed. Value: as PlanResults."""

    plans: list[PackedPlan]


class ACLBootstrap(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=43):
    """Store the first management token. Refused once that was done, unless `reset` is the index at which it was."""

    token: Token
    reset: int = 0


class ACLPolicyUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=44):
    """Make or change policies."""

    policies: list[Policy]


class ACLPolicyDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=45):
    """Remove policies; one that is not there is no error."""

    names: list[str]


class ACLTokenUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=46):
    """Make or change tokens. One with a create_index must be there; it keeps its secret, times and locality."""

    tokens: list[Token]


class ACLTokenDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=47):
    """Remove tokens, by accessor, all or none. only_expired: as garbage collection does, what has not expired stays."""

    accessor_ids: list[str]
    only_expired: bool = False


class ACLRoleUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=48):
    """Make or change roles. Names are unique; their policies must be there."""

    roles: list[Role]


class ACLRoleDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=49):
    """Remove roles, by id, all or none. Tokens that have one are without it then."""

    ids: list[str]


class OneTimeTokenUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=50):
    """Store a token that is exchanged once; another one for the same accessor ends."""

    token: OneTimeToken


class OneTimeTokenDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=51):
    """Exchange one, by its secret, or with "" remove all that have expired. Value: the accessor of what was exchanged."""

    secret_id: str = ""


class ACLAuthMethodUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=52):
    """Make or change auth methods. One at most is the default."""

    methods: list[AuthMethod]


class ACLAuthMethodDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=53):
    """Remove auth methods, by name, all or none. Their binding rules stay."""

    names: list[str]


class ACLBindingRuleUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=54):
    """Make or change binding rules. Their auth method must be there."""

    rules: list[BindingRule]


class ACLBindingRuleDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=55):
    """Remove binding rules, by id, all or none."""

    ids: list[str]


class NamespaceUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=56):
    """Make or change namespaces."""

    namespaces: list[Namespace]


class NamespaceDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=57):
    """Remove namespaces in which nothing is left, all or none. region: named when there is something."""

    names: list[str]
    region: str = "global"


class QuotaUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=58):
    """Make or change quotas."""

    quotas: list[QuotaSpec]


class QuotaDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=59):
    """Remove quotas that no namespace has, all or none."""

    names: list[str]


class PeriodicSkip(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=60):
    """Leave out one launch (unix ns) of a periodic job: a new leader must not make up for it."""

    namespace: str
    job_id: str
    launch_ns: int


class ServiceReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=61):
    """All registrations of services of some allocations of a node, by allocation; what they had besides ends.

    whole: of all allocations of the node. Allocations that have ended get none.
    """

    node_id: str
    services: dict[str, list[ServiceRegistration]]
    whole: bool = False


class ServiceDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=62):
    """Remove one registration of a service."""

    namespace: str
    id: str


class NodeAuthoritySet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=63):
    """Keep the authority that signs the certificates of nodes, its key wrapped (pki/keyring.py)."""

    authority: RootKey


class JoinTokenUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=64):
    """Store a new join token."""

    token: JoinToken


class JoinTokenDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=65):
    """Remove a join token; with "" those that have expired."""

    id: str = ""


class JoinTokenUse(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=66):
    """Let a machine in. machine: the digest of its key."""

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
    """Make or replace a role."""

    role: FrameworkRole


class FrameworkRoleDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=70):
    """Remove a role."""

    name: str


class FrameworkKill(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=71):
    """Stop a task of a framework."""

    key: FrameworkKey
    task_id: str


class FrameworkAcknowledge(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=72):
    """Drop delivered updates. sequences: the newest one, by task id."""

    key: FrameworkKey
    sequences: dict[str, int]


class ExecutorLaunch(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=73):
    """Give tasks to an executor. tasks: their data, by id."""

    key: FrameworkKey
    executor_id: str
    tasks: dict[str, str]


class ExecutorReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=74):
    """What an executor says of one of its tasks."""

    key: FrameworkKey
    status: TaskStatus


class JobPolicyUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=75):
    """Make or replace a policy that jobs must meet."""

    policy: SentinelPolicy


class JobPolicyDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=76):
    """Remove a policy that jobs must meet."""

    name: str


class RegionServersSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=77):
    """Replace the servers of another region."""

    region: str
    servers: list[RegionServer]


class Replicate(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=78):
    """Remove and store copies of the authoritative region's rows. source: the id of its cluster."""

    source: str
    rows: SharedRows = SharedRows()
    dropped: list[RowKey] = []


class RecommendationUpsert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=79):
    """Make or replace the recommendation for one resource of a task."""

    recommendation: Recommendation


class RecommendationDelete(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=80):
    """Dismiss recommendations."""

    ids: list[str]


class UsageRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=81):
    """Store what the leader has measured of tasks."""

    usages: list[Usage]


class PoolScalingSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=82):
    """One step in the scaling of a pool, with its change of a node. node_indexes: the modify indexes that it relies on."""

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
    """One entry of the log.

    request_id: names the request; a second entry with it returns the first one's result and changes nothing. "" is
    never looked up. now_ns: when it was proposed, nanoseconds since 1970.
    """

    command: Command
    request_id: str = ""
    now_ns: int = 0


class Applied(msgspec.Struct, frozen=True, kw_only=True):
    """What applying an entry gave. index: where it took effect, the first one's for a repeated request."""

    index: int
    value: Any = None
