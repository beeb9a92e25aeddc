"""Requests of the rpc, and the replies that are not an `Answer`. The methods are in rpc/methods/."""

from __future__ import annotations

from typing import Any, Literal

from nomadpy.models.allocation import Allocation
from nomadpy.models.envelope import QueryOptions, Shown, WriteOptions
from nomadpy.models.faults import NodeFault
from nomadpy.models.host_volume import HostVolume
from nomadpy.models.job import JobSubmission
from nomadpy.models.job_policy import SentinelPolicy
from nomadpy.models.namespace import Namespace
from nomadpy.models.node import DrainSpec, Node, NodePool
from nomadpy.models.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.models.proxy import ProxiedService
from nomadpy.models.quota import QuotaSpec
from nomadpy.models.service import ServiceRegistration
from nomadpy.models.what_if import RebalanceRequest, WhatIfRequest


class _Call(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """Base of all requests and replies."""


class Read(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Read one object by `id`, or a list when the method lists. `flags` are the method's own query parameters."""

    id: str = ""
    options: QueryOptions = QueryOptions()
    flags: dict[str, str] = {}


class Write(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """A write that needs nothing but an `id` and the method's own query parameters in `flags`."""

    id: str = ""
    options: WriteOptions = WriteOptions()
    flags: dict[str, str] = {}


# -- jobs ---------------------------------------------------------------------------------------


class JobWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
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


class JobDeregister(_Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    options: WriteOptions = WriteOptions()
    purge: bool = False
    is_global: bool = False
    eval_priority: int = 0
    no_shutdown_delay: bool = False


class JobEvaluate(_Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    options: WriteOptions = WriteOptions()
    force_reschedule: bool = False


class JobScale(_Call, frozen=True, kw_only=True, omit_defaults=True):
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


class JobDispatch(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """idempotency_token: a second dispatch with it answers with the job of the first. priority 0: the job's own."""

    job_id: str
    options: WriteOptions = WriteOptions()
    payload: bytes = b""
    meta: dict[str, str] = {}
    id_prefix: str = ""
    priority: int = 0
    idempotency_token: str = ""


class JobRevert(_Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    version: int
    options: WriteOptions = WriteOptions()
    tag_name: str = ""
    enforce_prior_version: int | None = None


class JobStability(_Call, frozen=True, kw_only=True, omit_defaults=True):
    job_id: str
    version: int
    stable: bool
    options: WriteOptions = WriteOptions()


class JobTag(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """version None tags the latest; unset removes the tag called `name`."""

    job_id: str
    name: str
    options: WriteOptions = WriteOptions()
    version: int | None = None
    description: str = ""
    unset: bool = False


# -- nodes --------------------------------------------------------------------------------------


class NodeDrainWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """spec None ends the drain."""

    node_id: str
    options: WriteOptions = WriteOptions()
    spec: DrainSpec | None = None
    mark_eligible: bool = False
    meta: dict[str, str] | None = None


class NodeEligibilityWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    node_id: str
    eligibility: str
    options: WriteOptions = WriteOptions()


class HostVolumeWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """HostVolume.Create and HostVolume.Register. Answer: models.host_volume.HostVolumeWritten."""

    volume: HostVolume
    options: WriteOptions = WriteOptions()


class NodePoolWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    pool: NodePool
    options: WriteOptions = WriteOptions()


class NamespaceWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    namespace: Namespace
    options: WriteOptions = WriteOptions()


class JobPolicyWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    policy: SentinelPolicy
    options: WriteOptions = WriteOptions()


class QuotaWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    quota: QuotaSpec
    options: WriteOptions = WriteOptions()


class WhatIf(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Scheduler.Simulate. Answer: models.what_if.WhatIfResponse."""

    request: WhatIfRequest
    options: WriteOptions = WriteOptions()


class Rebalance(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Scheduler.Rebalance. Answer: models.what_if.RebalanceResponse."""

    request: RebalanceRequest
    options: WriteOptions = WriteOptions()


class DeploymentPromoteWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Promote canaries of these groups; None is all."""

    deployment_id: str
    groups: list[str] | None = None
    options: WriteOptions = WriteOptions()


class DeploymentHealthWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Ids of allocations of the deployment whose health an operator knows."""

    deployment_id: str
    healthy: list[str] = []
    unhealthy: list[str] = []
    options: WriteOptions = WriteOptions()


class EvalDeleteWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Either ids or a filter expression."""

    eval_ids: list[str] = []
    filter: str = ""
    options: WriteOptions = WriteOptions()


class LogExport(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """The log file of one process, named as in Inspect. plain: raw instead of framed."""

    node_id: str = ""
    server_id: str = ""
    plain: bool = False
    token: str = ""


class Inspect(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Look into one process: that of a client agent by node_id, of a server by server_id. profile: its name in pprof."""

    node_id: str = ""
    server_id: str = ""
    profile: str = ""
    token: str = ""


class FaultStart(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Have a node break itself for a time: a client agent by node_id, a server by server_id.

    fault: one of faults.KINDS. amount: how strong, such as 200ms. job, namespace: whose task. duration: nanoseconds.
    """

    node_id: str = ""
    server_id: str = ""
    fault: str = ""
    job: str = ""
    namespace: str = ""
    duration: int = 0
    token: str = ""
    amount: str = ""


class FaultStop(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """End a running fault before its time is up."""

    id: str = ""
    token: str = ""


class FaultReport(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """The process of a fault says that it runs, or that it is undone."""

    fault: NodeFault = NodeFault()
    ended: bool = False


class FaultReportReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """stop: somebody has asked to end the fault."""

    stop: bool = False


class SchedulerConfigWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """cas None sets without a check; else the ModifyIndex that must be current."""

    config: SchedulerConfiguration
    options: WriteOptions = WriteOptions()
    cas: int | None = None


class AutopilotConfigWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    config: AutopilotConfiguration
    options: WriteOptions = WriteOptions()
    cas: int | None = None


# -- variables ------------------------------------------------------------------------------------


class VariableApply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """op: set, delete, lock-acquire, lock-renew, lock-release. cas: the ModifyIndex that must be current, 0 none.

    items None were not given. lock_id: what a holder shows. ttl, delay: nanoseconds, None for the defaults.
    """

    path: str
    op: str
    options: WriteOptions = WriteOptions()
    cas: int | None = None
    items: dict[str, str] | None = None
    lock_id: str = ""
    ttl: int | None = None
    delay: int | None = None

    def __repr__(self) -> str:
        """What may be logged: neither items nor the lock's id."""
        return f"VariableApply({self.op!r}, {self.path!r})"


class VariableReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """body: the variable as JSON; of a conflict, what is in the way. index: of the answer's header, -1 for none."""

    body: bytes = b""
    index: int = -1
    conflict: bool = False

    def __repr__(self) -> str:
        """What may be logged: no items."""
        return f"VariableReply(index={self.index}, conflict={self.conflict})"


# -- what agents say to servers -----------------------------------------------------------------


class NodeRegister(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """`node.secret_id` is the node's secret: the first registration binds it to the id.

    introduction: a signed token that a new node may need (server/introductions.py).
    cluster_id: the cluster whose tasks run on the node; "" when none run, or the agent does not know it.
    """

    node: Node
    region: str = ""
    introduction: str = ""
    cluster_id: str = ""


class NodeHeartbeat(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """status: initializing | ready | down (a leaving agent)."""

    node_id: str
    secret_id: str
    status: str


class ServerAddress(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """name: node name of the server (without region); rpc: host:port; id: its raft id."""

    name: str
    rpc: str
    id: str = ""


class NodeAttach(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Binds the connection it comes over to the node, so that the server can call the agent back."""

    node_id: str
    secret_id: str


class NodeReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """ttl_ns: the next heartbeat must arrive before. servers: all known, the leader first.

    access_control: whether calls to this cluster need tokens. cluster_id: "" from servers before it had one.
    services: the mark of the node's service registrations (state/services.py), "" for none to compare.
    """

    index: int = 0
    ttl_ns: int = 0
    servers: list[ServerAddress] = []
    eval_ids: list[str] = []
    access_control: bool = False
    cluster_id: str = ""
    services: str = ""


class ServiceReport(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """All registrations of some of a node's allocations, by allocation id. whole: the others have none."""

    node_id: str
    secret_id: str
    services: dict[str, list[ServiceRegistration]]
    whole: bool = False


class ServiceReported(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """mark: of the node's registrations, as in NodeReply."""

    mark: str = ""


class ServiceTraffic(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """What one node's proxy measured of a service since its last report.

    connections: open now, those that wait included. waiting: those that wait now because the service has no instance.
    """

    namespace: str
    service: str
    requests_per_s: float = 0.0
    connections: int = 0
    waiting: int = 0


class TrafficReport(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """All services that the node's proxy has traffic of; the report replaces the node's last one."""

    node_id: str
    secret_id: str
    services: list[ServiceTraffic] = []


class ProxyTableRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Blocks like any read with options.min_index above 0, until the table has another mark than the one given."""

    node_id: str
    secret_id: str
    mark: str = ""
    options: QueryOptions = QueryOptions()


class ProxyTable(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """All services with a `proxy` block. mark: of their contents."""

    mark: str = ""
    services: list[ProxiedService] = []


class NameTable(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """All registered services. packed: see models/proxy.py; empty when nothing has changed since the mark that was given."""

    mark: str = ""
    packed: bytes = b""


class NodeIntroduction(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """ACL.CreateClientIntroductionToken. node_name "": any. ttl: nanoseconds, 0 the server's default."""

    node_name: str = ""
    node_pool: str = ""
    ttl: int = 0
    options: WriteOptions = WriteOptions()


class NodeIdentityRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Node.SignIdentity: a node asks for its own identity."""

    node_id: str
    secret_id: str


class NodeIdentityReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """jwt: the signed identity. expires_ns: when it ends."""

    jwt: str
    expires_ns: int


class AccessRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """ACL.Identify: whose a token is; "" asks for callers without one."""

    token: str = ""

    def __repr__(self) -> str:
        """What may be logged: no secret."""
        return "AccessRequest()"


class AccessReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """found: False for a token that is unknown or has expired; expired says which. open: the cluster has no access control.

    rules: the texts of the policies that its rights follow from. expires_ns: 0 never.
    """

    found: bool = False
    expired: bool = False
    open: bool = False
    kind: Literal["anonymous", "token", "workload", "node"] = "token"
    accessor_id: str = ""
    name: str = ""
    management: bool = False
    rules: list[str] = []
    expires_ns: int = 0


class ClientAllocsRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Blocks like any read (options.min_index, wait_ns).

    held: how many allocations the last reply had, -1 for unknown. A removed one raises no index of those that are left.
    """

    node_id: str
    secret_id: str
    options: QueryOptions = QueryOptions()
    held: int = -1


class ClientAllocsReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """allocs: allocation id to AllocModifyIndex (moves when a server changed it, not on client updates).

    restored: index at which an operator last put an earlier state in the place of the servers'; what nodes had reported
    until then may be forgotten.
    """

    index: int
    allocs: dict[str, int] = {}
    restored: int = 0


class AllocsGetRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Whole allocations (job included) of this node; unknown ids are left out of the reply."""

    node_id: str
    secret_id: str
    ids: list[str]
    min_index: int = 0


class AllocsGetReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    allocs: list[Allocation] = []


class UpdateAllocsRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Only what the client owns is read of each: id, client_status, client_description, task_states,
    deployment_status, network_status."""

    node_id: str
    secret_id: str
    allocs: list[Allocation]


class TaskCertificateRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """csr_pem: a signing request whose subject and extensions are ignored; only its key is used."""

    node_id: str
    secret_id: str
    alloc_id: str
    task: str
    csr_pem: bytes


class TaskCertificateReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """certificate_pem: leaf first, then intermediates. bundle_pem: the roots tasks trust."""

    certificate_pem: bytes
    bundle_pem: bytes
    not_after_ns: int


class SignIdentitiesRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """All workload identities of one task of an allocation that this node holds."""

    node_id: str
    secret_id: str
    alloc_id: str
    task: str


class SignedIdentity(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """name: "default" or the identity block's. expires_ns: 0 never."""

    name: str
    jwt: str
    expires_ns: int = 0


class SignIdentitiesReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    identities: list[SignedIdentity] = []


class IndexReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    index: int = 0


# -- what any node asks of the node that owns an allocation ----------------------------------------


class NodeRead(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """A call served by one node. node_id "" with alloc_id "" is the node that was asked.

    namespace: here and in the requests below, where the caller looks for the allocation. It counts for the answer to those
    who may not see it.
    """

    node_id: str = ""
    alloc_id: str = ""
    token: str = ""
    namespace: str = ""
    flags: dict[str, str] = {}


class ClientMetaApply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """A value of None removes the key."""

    node_id: str = ""
    token: str = ""
    meta: dict[str, str | None] = {}


class AllocSignal(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """task "" signals all tasks."""

    alloc_id: str
    signal: str
    task: str = ""
    token: str = ""
    namespace: str = ""


class AllocRestart(_Call, frozen=True, kw_only=True, omit_defaults=True):
    alloc_id: str
    task: str = ""
    all_tasks: bool = False
    token: str = ""
    namespace: str = ""


class FileRead(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """FS.List, FS.Stat (answers) and FS.Cat, FS.ReadAt, FS.Stream (streams).

    path is relative to the allocation directory. origin: start | end. plain: raw bytes, else framed JSON.
    """

    alloc_id: str
    path: str = "/"
    offset: int = 0
    limit: int = 0
    origin: str = "start"
    follow: bool = False
    plain: bool = False
    token: str = ""
    namespace: str = ""


class LogsRead(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """type: stdout | stderr."""

    alloc_id: str
    task: str
    type: str
    offset: int = 0
    origin: str = "start"
    follow: bool = False
    plain: bool = False
    token: str = ""
    namespace: str = ""


class MonitorRead(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Follow the log of one node: that of a client agent by node_id, of a server by server_id (its id, name, or leader)."""

    node_id: str = ""
    server_id: str = ""
    level: str = "INFO"
    as_json: bool = False
    with_caller: bool = False
    plain: bool = False
    token: str = ""


class ExecStart(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Alloc.Exec. The stream then carries the JSON messages of the wire's websocket, one a chunk.

    action: run this action of the task instead of a command.
    """

    alloc_id: str
    task: str
    command: list[str] = []
    action: str = ""
    tty: bool = False
    token: str = ""
    namespace: str = ""


class ClientHostVolumeCreateRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Create: make a volume on the node, by one of its plugins; made before under this id, it is answered again.

    Capacities in bytes, 0: not asked for. host_path "": the node chooses.
    """

    id: str
    name: str
    node_id: str
    plugin_id: str
    namespace: str = "default"
    host_path: str = ""
    requested_capacity_min_bytes: int = 0
    requested_capacity_max_bytes: int = 0
    parameters: dict[str, str] = {}


class ClientHostVolumeCreateReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """host_path: where it is on the node. capacity_bytes: 0 when the plugin sets no bound."""

    volume_name: str
    volume_id: str
    host_path: str
    capacity_bytes: int = 0


class ClientHostVolumeRegisterRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Register: a directory that is on the node already becomes a volume there."""

    id: str
    name: str
    node_id: str
    host_path: str
    namespace: str = "default"
    capacity_bytes: int = 0
    parameters: dict[str, str] = {}


class ClientHostVolumeDeleteRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Delete: the volume and what its plugin made of it. One that is not there is no error.

    plugin_id "": it was registered, so its directory stays.
    """

    id: str
    name: str
    node_id: str
    plugin_id: str = ""
    namespace: str = "default"
    host_path: str = ""
    parameters: dict[str, str] = {}


class ClientHostVolumeDeleteReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """What was deleted."""

    volume_name: str
    volume_id: str


class Empty(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Nothing."""


class IndexRequest(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Raft.ReadIndex: a server asks the leader for a linearizable index."""


class StateSums(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """What the tables of a server's state added up to at the entry `index`. shape: of rows; others cannot be compared."""

    index: int
    shape: str
    sums: dict[str, str]


class ServerHello(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """What servers tell each other about themselves: at forming, and then every second as a sign of life.

    id: the server's raft id (stable over restarts). http, rpc: advertised host:port. expect: bootstrap_expect.
    initialized: it has raft state already. known: ids of the servers it has heard of, itself included.
    configuration: the raft servers it started from, empty while not initialized. leaving: it is about to go.
    formats: lowest and highest format of the log that it reads, and build the version of this software; a server of the
    first version says neither. checked: the newest sums of its state, see server/state_check.py. access_control: whether it
    needs tokens.
    """

    id: str
    name: str
    region: str
    datacenter: str
    rpc: str
    http: str
    version: str
    expect: int = 0
    initialized: bool = False
    leader_id: str = ""
    raft_index: int = 0
    raft_term: int = 0
    known: list[str] = []
    configuration: list[ServerAddress] = []
    leaving: bool = False
    formats: tuple[int, int] = (1, 1)
    build: str = "0.1.0"
    checked: StateSums | None = None
    access_control: bool = False


class RestoreStep(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Server.RestoreStep: what a server that was given a snapshot asks of the leader.

    reach > 0: only lengthen the log towards this index; the reply's index says how far it is. Else number < parts: set
    `data` aside as that piece; number == parts: replace the state by the pieces, whose digest together is sha256.
    """

    restore_id: str = ""
    number: int = 0
    parts: int = 0
    data: bytes = b""
    sha256: str = ""
    reach: int = 0
    options: WriteOptions = WriteOptions()


class ServerHelloReply(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """The answering server's own hello, and all it has heard of. removed: the one that asked is a server no more.
    too_old: why it cannot take part until it is upgraded, "" when it can.
    """

    me: ServerHello
    members: list[ServerHello] = []
    removed: bool = False
    too_old: str = ""


# -- events -------------------------------------------------------------------------------------


class EventsRead(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """topics: from a topic, or * for all, to keys, * for all. index: the first that is wanted; 0 begins with the oldest event.

    whole: refuse unless nothing is missing from that index on.
    """

    topics: dict[str, list[str]]
    index: int = 0
    whole: bool = False
    options: QueryOptions = QueryOptions()
