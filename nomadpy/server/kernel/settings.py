"""Server settings, which daemon/settings.py builds from the configuration. Declare a new one in config/server_options.py."""

import msgspec

from nomadpy import __version__
from nomadpy.config.blocks import AwsStorage, Server
from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.config.integrations.identities import IdentitySettings
from nomadpy.config.server_options import ServerOptions
from nomadpy.feature_state.node_pool_scaling.requests import PoolRules
from nomadpy.fsm.formats import OWN, Formats
from nomadpy.models.cluster.operator import AutopilotConfiguration, PreemptionConfig
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.state.reads import DEFAULT_AUTOPILOT

SCHEDULER_TYPES = ("service", "batch", "system", "sysbatch")
_BLOCK = Server()


class SnapshotSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Scheduled snapshots to the directory `path` ("" for none), to the bucket `s3`, or both. Each keeps the newest `retain`."""

    path: str
    interval_s: float = 3600.0
    retain: int = 30
    prefix: str = "nomad"
    s3: AwsStorage | None = None


class WebhookSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The health webhook. `ca_file` is the path of the trusted CAs, and `ca_pem` is its content."""

    url: str
    headers: dict[str, str] = {}
    ca_file: str = ""
    ca_pem: str = ""
    max_backlog: int = 10_000

    def __repr__(self) -> str:
        """Omit the URL and headers, which may hold secrets."""
        return "WebhookSettings()"


class ApmSettings(msgspec.Struct, frozen=True, kw_only=True):
    """An external metrics source. `driver` is prometheus or url, and `headers` are sent with every
    request.

    `ca_file` is the path of the trusted CAs, and `ca_pem` is its content.
    """

    driver: str
    address: str
    ca_file: str = ""
    ca_pem: str = ""
    headers: dict[str, str] = {}

    def __repr__(self) -> str:
        """Omit the headers and address, which may hold secrets."""
        return f"ApmSettings({self.driver!r})"


class AutoscalerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Autoscaler settings. `apm` is keyed by source name, and `pools` lists the autoscaled node
    pools.

    `interval_s` and `cooldown_s` are policy defaults. `sample_interval_s` and
    `evaluate_after_s` apply to recommendations.
    """

    apm: dict[str, ApmSettings] = {}
    interval_s: float = 10.0
    cooldown_s: float = 300.0
    sample_interval_s: float = 60.0
    evaluate_after_s: float = 86_400.0
    pools: tuple[PoolRules, ...] = ()


class EvictionPace(msgspec.Struct, frozen=True, kw_only=True):
    """How fast silent nodes are marked down.

    Throttling starts when more than `silent_share` of the ready nodes go silent within
    `window_s`. One node is then marked down every `interval_s`. With fewer than `min_nodes`,
    it takes a majority of at least three nodes.
    """

    silent_share: float = 0.3
    window_s: float = 60.0
    min_nodes: int = 20
    interval_s: float = 10.0


class ServerSettings(ServerOptions, msgspec.Struct, frozen=True, kw_only=True):
    """Server settings. Times are in seconds; `rpc_address` and `http_address` are the advertised
    host:port.

    Cluster: `bootstrap_expect` servers form the initial cluster, and `retry_join` lists RPC
    addresses to contact. `version` is the Nomad API version; `build` is nomadpy's own, along
    with the log formats it reads. `data_dir` holds the ACL bootstrap reset file ("" for a
    diskless server). `state_check_interval_s` 0 disables state_check.py. `event_buffer_size` is
    the number of buffered events (0 for none). `*_gc_*` set the retention of dead objects and
    the collection intervals.

    Nodes: see heartbeats.py for `heartbeat_*`, eviction_throttle.py for `eviction_pace`, and
    rejections.py for `plan_rejection_*` (threshold 0 disables it). `introduction_*` set
    whether new nodes need a token (none, warn or strict) and its lifetime.

    Scheduling: `scheduler_algorithm`, `preemption`, `memory_oversubscription`,
    `reject_job_registration`, `pause_eval_broker` and `autopilot` apply only at bootstrap. `fair_share`
    orders namespaces by weight (weighted), by cluster usage (dominant), or not at all
    (priority). `autoscaler` None disables scaling policies.

    Keys: see keyring/key_rotation.py for `root_key_*`; `root_key_rotation_s` 0 disables rotation
    by age. `task_certificate_ttl_s` and `node_certificate_ttl_s` are X.509 certificate
    lifetimes. With `identity_ttl_s` 0, default identities last as long as their allocation.

    ACLs: `acl_token_ttl_s` is how long cached permissions stay valid when no server can confirm
    them. `token_min_ttl_s` and `token_max_ttl_s` bound the lifetime of expiring tokens, and
    `acl_token_gc_s` is how long expired ones are kept.

    Federation: `federated_regions` lists the regions that can be joined. `replicates_from` is
    the authoritative region, or "" for this one.
    """

    id: str
    name: str
    region: str = "global"
    federated_regions: tuple[str, ...] = ()
    replicates_from: str = ""
    replication_token: str = ""
    datacenter: str = "dc1"
    version: str = "0.1.0"
    build: str = __version__
    log_formats: Formats = OWN
    auto_finalize_after_s: float = _BLOCK.auto_finalize_after / 1e9
    """How long all servers must have run a new version before the leader finalizes the upgrade; 0 is never."""
    machine: str = ""
    """See models/cluster/machines.py."""
    rpc_address: str
    http_address: str = ""
    bootstrap_expect: int = 1
    retry_join: list[str] = []
    schedulers: int = 1
    scheduler_types: tuple[str, ...] = SCHEDULER_TYPES
    evaluations_at_once: int = 16
    """The maximum batch size, small enough that other work does not wait long."""
    heartbeat_grace_s: float = _BLOCK.heartbeat_grace / 1e9
    heartbeat_min_ttl_s: float = _BLOCK.min_heartbeat_ttl / 1e9
    heartbeat_failover_ttl_s: float = _BLOCK.failover_heartbeat_ttl / 1e9
    always_wait_for_failover_ttl: bool = False
    """Whether that TTL also applies to a node that a quorum of servers has lost."""
    heartbeats_per_second: float = _BLOCK.max_heartbeats_per_second
    eviction_pace: EvictionPace = EvictionPace()
    gc_interval_s: float = _BLOCK.job_gc_interval / 1e9
    eval_gc_s: float = _BLOCK.eval_gc_threshold / 1e9
    batch_eval_gc_s: float = _BLOCK.batch_eval_gc_threshold / 1e9
    job_gc_s: float = _BLOCK.job_gc_threshold / 1e9
    node_gc_s: float = _BLOCK.node_gc_threshold / 1e9
    keeps_lost_nodes: bool = False
    """Whether a node that went down unexpectedly stays, with its alert, until an operator removes it."""
    deployment_gc_s: float = _BLOCK.deployment_gc_threshold / 1e9
    root_key_gc_interval_s: float = _BLOCK.root_key_gc_interval / 1e9
    root_key_gc_s: float = _BLOCK.root_key_gc_threshold / 1e9
    root_key_rotation_s: float = _BLOCK.root_key_rotation_threshold / 1e9
    task_certificate_ttl_s: float = _BLOCK.task_certificate_ttl / 1e9
    node_certificate_ttl_s: float = _BLOCK.node_certificate_ttl / 1e9
    leader_wait_s: float = 8.0
    scheduler_algorithm: str = "binpack"
    preemption: PreemptionConfig = PreemptionConfig(system_scheduler_enabled=True)
    memory_oversubscription: bool = False
    reject_job_registration: bool = False
    pause_eval_broker: bool = False
    autopilot: AutopilotConfiguration = DEFAULT_AUTOPILOT
    plan_rejection_threshold: int = 0
    plan_rejection_window_s: float = _BLOCK.plan_rejection_tracker.node_window / 1e9
    fair_share: str = _BLOCK.fair_share.mode
    namespace_weights: dict[str, float] = {}
    state_check_interval_s: float = _BLOCK.state_check_interval / 1e9
    snapshots: SnapshotSettings | None = None
    autoscaler: AutoscalerSettings | None = AutoscalerSettings()
    health_webhook: WebhookSettings | None = None
    introduction_enforcement: str = "none"
    introduction_ttl_s: float = _BLOCK.client_introduction.default_identity_ttl / 1e9
    introduction_max_ttl_s: float = _BLOCK.client_introduction.max_identity_ttl / 1e9
    acl_enabled: bool = False
    acl_token_ttl_s: float = 30.0
    restrict_service_lookups: bool = False
    """Whether tasks find only the services of their own namespace and of those that their policies let them read."""
    cluster_network: ClusterNetwork = ClusterNetwork()
    """Stored by a leader that finds no settings in the state, unless they are the defaults."""
    ingress_tags: tuple[str, ...] = ()
    """The load balancers whose service tags create ingress routes: traefik and fabio."""
    token_min_ttl_s: float = 60.0
    token_max_ttl_s: float = 365 * 86_400.0
    acl_token_gc_s: float = _BLOCK.acl_token_gc_threshold / 1e9
    event_buffer_size: int = _BLOCK.event_buffer_size
    acme: AcmeBlock | None = None
    identities: IdentitySettings = IdentitySettings()
    auto_advertise: bool = True
    """Whether Consul's catalog lists this server as the service `nomad`."""
    external_consul: bool = False
    """Whether a service without a `provider` is registered in an external Consul, as on Nomad."""
    inherited_settings: dict[str, object] = {}
    """Agent settings that joining hosts copy; see config/cluster_defaults.py."""

    def __repr__(self) -> str:
        """Omit the token, so that this is safe to log."""
        return f"ServerSettings({self.member_name!r})"

    @property
    def member_name(self) -> str:
        """The name in member lists: `<node>.<region>`."""
        return f"{self.name}.{self.region}"
