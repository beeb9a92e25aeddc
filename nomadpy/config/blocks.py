"""The agent configuration blocks, with the same names, types and defaults as in Nomad.

Durations are nanoseconds here and Go duration strings ("30s") in files. An omitted block uses
its defaults.
"""

from typing import Annotated, Any

import msgspec

from nomadpy.config.autoscaler import AutoscalerBlock
from nomadpy.config.cluster_network import ClientNetworkBlock, ServerNetworkBlock
from nomadpy.config.devices import Device, DevicePlugin
from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.config.integrations.health_webhook import HealthWebhookBlock
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.config.server_options import POSITIVE, Rule, ServerOptions, between, not_negative
from nomadpy.config.task_logs import TaskLogs
from nomadpy.models.base import Duration
from nomadpy.runtime.units import SECOND

_M = 60 * SECOND
_H = 60 * _M
_RENEWABLE = Rule(
    lambda ttl: ttl >= 10 * SECOND, "must be at least 10s so that it can be renewed in time"
)


class ConfigBlock(msgspec.Struct, frozen=True, kw_only=True):
    """A configuration block. Field names match the names in files."""


class Ports(ConfigBlock, frozen=True, kw_only=True):
    http: int = 4646
    rpc: int = 4647
    serf: int = 4648


class Addresses(ConfigBlock, frozen=True, kw_only=True):
    """Listen addresses; "" means bind_addr. `http` accepts a space-separated list, including
    unix://path.
    """

    http: str = ""
    rpc: str = ""
    serf: str = ""


class Advertise(ConfigBlock, frozen=True, kw_only=True):
    """Advertised addresses as host[:port]; "" is detected automatically."""

    http: str = ""
    rpc: str = ""
    serf: str = ""


class Join(ConfigBlock, frozen=True, kw_only=True):
    """Join settings. A `retry_max` of 0 retries forever."""

    start_join: list[str] = []
    retry_join: list[str] = []
    retry_max: int = 0
    retry_interval: Duration = 30 * SECOND


class Search(ConfigBlock, frozen=True, kw_only=True):
    fuzzy_enabled: bool = True
    limit_query: int = 20
    limit_results: int = 100
    min_term_length: int = 2


class PlanRejectionTracker(ConfigBlock, frozen=True, kw_only=True):
    enabled: bool = False
    node_threshold: int = 100
    node_window: Duration = 5 * _M


class EvictionPaceBlock(ConfigBlock, frozen=True, kw_only=True):
    """Throttles marking nodes down when many miss heartbeats simultaneously."""

    silent_share: float = 0.3
    window: Duration = _M
    min_nodes: int = 20
    interval: Duration = 10 * SECOND


class Boltdb(ConfigBlock, frozen=True, kw_only=True):
    no_freelist_sync: bool = False


class Wal(ConfigBlock, frozen=True, kw_only=True):
    segment_size_mb: int = 64


class LogVerification(ConfigBlock, frozen=True, kw_only=True):
    enabled: bool = False
    interval: str = ""


class RaftLogStore(ConfigBlock, frozen=True, kw_only=True):
    backend: str = ""
    boltdb: Boltdb = Boltdb()
    wal: Wal = Wal()
    disable_log_cache: bool = False
    verification: LogVerification = LogVerification()


class ClientIntroduction(ConfigBlock, frozen=True, kw_only=True):
    enforcement: str = "warn"
    default_identity_ttl: Duration = 5 * _M
    max_identity_ttl: Duration = 30 * _M


class Preemption(ConfigBlock, frozen=True, kw_only=True):
    system_scheduler_enabled: bool = True
    sysbatch_scheduler_enabled: bool = False
    batch_scheduler_enabled: bool = False
    service_scheduler_enabled: bool = False


class NamespaceShare(ConfigBlock, frozen=True, kw_only=True):
    weight: float = 1.0


class FairShare(ConfigBlock, frozen=True, kw_only=True):
    """A nomadpy extension that sets how evaluations are ordered across namespaces."""

    mode: str = "weighted"
    namespace: dict[str, NamespaceShare] = {}


class DefaultScheduler(ConfigBlock, frozen=True, kw_only=True):
    """Scheduler settings that apply only when the cluster is bootstrapped."""

    scheduler_algorithm: str = "binpack"
    memory_oversubscription_enabled: bool = True
    reject_job_registration: bool = False
    pause_eval_broker: bool = False
    node_limit_for_feasibility_checks: int = 0
    preemption_config: Preemption = Preemption()


class Server(ServerOptions, ConfigBlock, frozen=True, kw_only=True):
    """The `server` block. `num_schedulers` 0 means one per CPU, and an empty `enabled_schedulers`
    means all.

    The following are nomadpy extensions, as is `autoscaler`.
    `task_certificate_ttl` and `node_certificate_ttl` are the lifetimes of cluster-issued
    certificates, which agents renew after two thirds of that time. `state_check_interval` is
    how often servers compare state checksums (0 for never). `federated_regions` lists the
    regions whose servers can connect.
    `ingress_tags` lists the load balancers whose service tags create ingress routes: `traefik` and `fabio`.
    `raft_reserve_mb` is the disk space that is preallocated for the Raft log, except in dev mode.
    `auto_finalize_after` is how long all servers must run a new version before the upgrade is
    finalized (0 for never).
    """

    enabled: bool = False
    authoritative_region: str = ""
    federated_regions: list[str] = []
    bootstrap_expect: Annotated[int, not_negative()] = 0
    client_introduction: ClientIntroduction = ClientIntroduction()
    protocol_version: int = 0
    raft_protocol: int = 3
    raft_multiplier: Annotated[int, between(1, 10)] = 1
    num_schedulers: Annotated[int, not_negative()] = 0
    enabled_schedulers: list[str] = []
    node_gc_threshold: Duration = 24 * _H
    job_gc_interval: Duration = 5 * _M
    job_gc_threshold: Duration = 4 * _H
    eval_gc_threshold: Duration = _H
    batch_eval_gc_threshold: Duration = 24 * _H
    deployment_gc_threshold: Duration = _H
    csi_volume_claim_gc_interval: Duration = 5 * _M
    csi_volume_claim_gc_threshold: Duration = 5 * _M
    csi_plugin_gc_threshold: Duration = _H
    acl_token_gc_threshold: Duration = _H
    root_key_gc_interval: Duration = 10 * _M
    root_key_gc_threshold: Duration = _H
    root_key_rotation_threshold: Duration = 720 * _H
    task_certificate_ttl: Annotated[Duration, _RENEWABLE] = 24 * _H
    node_certificate_ttl: Annotated[Duration, _RENEWABLE] = 90 * 24 * _H
    state_check_interval: Duration = 5 * _M
    auto_finalize_after: Annotated[
        Duration, not_negative("; 0 disables automatic finalization")
    ] = 168 * _H
    heartbeat_grace: Annotated[Duration, POSITIVE] = 10 * SECOND
    min_heartbeat_ttl: Annotated[Duration, POSITIVE] = 10 * SECOND
    max_heartbeats_per_second: Annotated[float, POSITIVE] = 50.0
    failover_heartbeat_ttl: Annotated[Duration, POSITIVE] = 5 * _M
    start_join: list[str] = []
    retry_join: list[str] = []
    retry_max: int = 0
    retry_interval: Duration = 30 * SECOND
    rejoin_after_leave: bool = False
    non_voting_server: bool = False
    redundancy_zone: str = ""
    upgrade_version: str = ""
    encrypt: str = ""
    server_join: Join = Join()
    default_scheduler_config: DefaultScheduler = DefaultScheduler()
    cluster_network: ServerNetworkBlock = ServerNetworkBlock()
    plan_rejection_tracker: PlanRejectionTracker = PlanRejectionTracker()
    eviction_pace: EvictionPaceBlock = EvictionPaceBlock()
    fair_share: FairShare = FairShare()
    autoscaler: AutoscalerBlock = AutoscalerBlock()
    acme: AcmeBlock = AcmeBlock()
    health_webhook: HealthWebhookBlock = HealthWebhookBlock()
    plan_apply_pipeline: int = 1
    enable_event_broker: bool = True
    event_buffer_size: Annotated[int, not_negative()] = 10_000
    license_path: str = ""
    search: Search = Search()
    deploy_query_rate_limit: float = 0.0
    raft_logstore: RaftLogStore = RaftLogStore()
    raft_boltdb: Boltdb = Boltdb()
    raft_snapshot_threshold: int = 0
    raft_snapshot_interval: Duration = 0
    raft_trailing_logs: int = 0
    job_max_source_size: str = "1M"
    job_tracked_versions: Annotated[int, Rule(POSITIVE.allows, "must be at least 1")] = 6
    ingress_tags: list[str] = []
    raft_reserve_mb: Annotated[int, between(0, 16384, "; 0 reserves no disk space")] = 64
    oidc_issuer: str = ""
    start_timeout: Duration = 30 * SECOND
    log_file: str = ""
    non_production: bool = False


class Reserved(ConfigBlock, frozen=True, kw_only=True):
    """Resources reserved for the host: CPU in MHz, memory and disk in MiB, ports
    ("22,80,8000-8010") and cores ("0-1").
    """

    cpu: int = 0
    memory: int = 0
    disk: int = 0
    reserved_ports: str = ""
    cores: str = ""


class DrainOnShutdown(ConfigBlock, frozen=True, kw_only=True):
    deadline: Duration = _H
    ignore_system_jobs: bool = False
    force: bool = False


class Artifact(ConfigBlock, frozen=True, kw_only=True):
    http_read_timeout: Duration = 30 * _M
    http_max_size: str = "100GB"
    gcs_timeout: Duration = 30 * _M
    git_timeout: Duration = 30 * _M
    hg_timeout: Duration = 30 * _M
    s3_timeout: Duration = 30 * _M
    decompression_file_count_limit: int = 4096
    decompression_size_limit: str = "100GB"
    disable_artifact_inspection: bool = False
    disable_filesystem_isolation: bool = False
    filesystem_isolation_extra_paths: list[str] = []
    set_environment_variables: str = ""


class Users(ConfigBlock, frozen=True, kw_only=True):
    dynamic_user_min: int = 80_000
    dynamic_user_max: int = 89_999


class HostVolume(ConfigBlock, frozen=True, kw_only=True):
    path: str = ""
    read_only: bool = False


class HostNetwork(ConfigBlock, frozen=True, kw_only=True):
    cidr: str = ""
    interface: str = ""
    reserved_ports: str = ""


class Fingerprint(ConfigBlock, frozen=True, kw_only=True):
    retry_interval: Duration = 0
    retry_attempts: int = 0
    exit_on_failure: bool = False


class Retry(ConfigBlock, frozen=True, kw_only=True):
    attempts: int = 12
    backoff: Duration = 250_000_000
    max_backoff: Duration = _M


class Wait(ConfigBlock, frozen=True, kw_only=True):
    min: Duration = 5 * SECOND
    max: Duration = 4 * _M


class ClientTemplate(ConfigBlock, frozen=True, kw_only=True):
    function_denylist: list[str] = msgspec.field(
        default_factory=lambda: ["executeTemplate", "plugin", "writeToFile"]
    )
    function_blacklist: list[str] = []
    disable_file_sandbox: bool = False
    use_client_consul_token: bool = False
    max_stale: Duration = 87_600 * _H
    block_query_wait: Duration = 5 * _M
    wait: Wait = Wait()
    wait_bounds: Wait | None = None
    consul_retry: Retry = Retry()
    vault_retry: Retry = Retry()
    nomad_retry: Retry = Retry()
    vault_default_lease_duration: Duration = 5 * _M


class PressureBlock(ConfigBlock, frozen=True, kw_only=True):
    """Usage percentages at which a node stops accepting allocations (0 for never). It resumes
    `relief` points lower.
    """

    disk: float = 95.0
    memory: float = 95.0
    relief: float = 5.0
    interval: Duration = 10 * SECOND


class Client(ConfigBlock, frozen=True, kw_only=True):
    """The `client` block. load.py defaults empty directory settings to subdirectories of data_dir."""

    enabled: bool = False
    state_dir: str = ""
    alloc_dir: str = ""
    alloc_mounts_dir: str = ""
    host_volumes_dir: str = ""
    host_volume_plugin_dir: str = ""
    common_plugin_dir: str = ""
    servers: list[str] = []
    node_class: str = ""
    intro_token: str = ""
    node_pool: str = "default"
    options: dict[str, str] = {}
    meta: dict[str, str] = {}
    chroot_env: dict[str, str] = {}
    network_interface: str = ""
    preferred_address_family: str = ""
    network_speed: int = 0
    cpu_disable_dmidecode: bool = False
    cpu_total_compute: int = 0
    memory_total_mb: int = 0
    disk_total_mb: int = 0
    disk_free_mb: int = 0
    reservable_cores: str = ""
    max_kill_timeout: Duration = 30 * SECOND
    client_max_port: int = 14_512
    client_min_port: int = 14_000
    max_dynamic_port: int = 32_000
    min_dynamic_port: int = 20_000
    reserved: Reserved = Reserved()
    gc_interval: Duration = _M
    gc_parallel_destroys: int = 2
    gc_disk_usage_threshold: float = 80.0
    gc_inode_usage_threshold: float = 70.0
    gc_max_allocs: int = 50
    gc_volumes_on_node_gc: bool = False
    pressure: PressureBlock = PressureBlock()
    task_logs: TaskLogs = TaskLogs()
    volume_backups: VolumeBackupsBlock | None = None
    no_host_uuid: bool = True
    disable_remote_exec: bool = False
    template: ClientTemplate = ClientTemplate()
    server_join: Join = Join()
    host_volume: dict[str, HostVolume] = {}
    cni_path: str = "/opt/cni/bin:/usr/libexec/cni"
    cni_config_dir: str = "/opt/cni/config"
    bridge_network_name: str = "nomad"
    bridge_network_subnet: str = "172.26.64.0/20"
    bridge_network_subnet_ipv6: str = ""
    bridge_network_hairpin_mode: bool = False
    cluster_network: ClientNetworkBlock = ClientNetworkBlock()
    host_network: dict[str, HostNetwork] = {}
    bind_wildcard_default_host_network: bool = True
    cgroup_parent: str = ""
    nomad_service_discovery: bool = True
    artifact: Artifact = Artifact()
    drain_on_shutdown: DrainOnShutdown | None = None
    users: Users = Users()
    node_max_allocs: int = 0
    log_file: str = ""
    fingerprint: dict[str, Fingerprint] = {}
    device: dict[str, Device] = {}
    device_plugin: dict[str, DevicePlugin] = {}
    default_ineligible: bool = False
    stats: dict[str, Any] = {}


class Acl(ConfigBlock, frozen=True, kw_only=True):
    """The `acl` block. With the `restrict_service_lookups` extension, servers let tasks look up
    services only in namespaces they can read.
    """

    enabled: bool = False
    restrict_service_lookups: bool = True
    allow_unauthenticated: bool = False
    """An extension: serve the API to other machines with neither ACLs nor client certificates."""
    token_ttl: Duration = 30 * SECOND
    policy_ttl: Duration = 30 * SECOND
    role_ttl: Duration = 30 * SECOND
    replication_token: str = ""
    token_min_expiration_ttl: Duration = _M
    token_max_expiration_ttl: Duration = 365 * 24 * _H


class Tls(ConfigBlock, frozen=True, kw_only=True):
    """The `tls` block. With the `auto_renew` extension, the agent requests new certificates from
    the cluster and writes them to cert_file.
    """

    http: bool = False
    rpc: bool = False
    verify_server_hostname: bool = False
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    auto_renew: bool = False
    rpc_upgrade_mode: bool = False
    verify_https_client: bool = False
    tls_cipher_suites: str = ""
    tls_min_version: str = "tls12"
    tls_prefer_server_cipher_suites: bool = False


class Telemetry(ConfigBlock, frozen=True, kw_only=True):
    """The `telemetry` block. With the `require_token` extension, /v1/metrics requires a token with
    agent:read.
    """

    require_token: bool = True
    in_memory_collection_interval: Duration = 10 * SECOND
    in_memory_retention_period: Duration = _M
    statsite_address: str = ""
    statsd_address: str = ""
    datadog_address: str = ""
    datadog_tags: list[str] = []
    prometheus_metrics: bool = False
    disable_hostname: bool = False
    use_node_name: bool = False
    collection_interval: Duration = SECOND
    publish_allocation_metrics: bool = False
    publish_node_metrics: bool = False
    include_alloc_metadata_in_metrics: bool = False
    allowed_metadata_keys_in_metrics: list[str] = []
    prefix_filter: list[str] = []
    filter_default: bool = True
    disable_dispatched_job_summary_metrics: bool = False
    disable_quota_utilization_metrics: bool = False
    disable_rpc_rate_metrics_labels: bool = False
    disable_allocation_hook_metrics: bool = False
    circonus_api_token: str = ""
    circonus_api_app: str = ""
    circonus_api_url: str = ""
    circonus_submission_interval: str = ""
    circonus_submission_url: str = ""
    circonus_check_id: str = ""
    circonus_check_force_metric_activation: str = ""
    circonus_check_instance_id: str = ""
    circonus_check_search_tag: str = ""
    circonus_check_tags: str = ""
    circonus_check_display_name: str = ""
    circonus_broker_id: str = ""
    circonus_broker_select_tag: str = ""


class Limits(ConfigBlock, frozen=True, kw_only=True):
    https_handshake_timeout: Duration = 5 * SECOND
    http_max_conns_per_client: int = 100
    rpc_handshake_timeout: Duration = 5 * SECOND
    rpc_max_conns_per_client: int = 100


class LocalStorage(ConfigBlock, frozen=True, kw_only=True):
    path: str = ""


class AwsStorage(ConfigBlock, frozen=True, kw_only=True):
    """Encrypted backups in an S3-compatible bucket. Without access_key_id, credentials come from
    the environment or ~/.aws.

    `encryption_key_file`, `ca_file` and `use_instance_role` are nomadpy extensions. Only
    `use_instance_role` allows queries to the instance metadata service.
    """

    s3_bucket: str = ""
    s3_key_prefix: str = "nomad-snapshot"
    s3_region: str = ""
    s3_endpoint: str = ""
    s3_force_path_style: bool = False
    access_key_id: str = ""
    secret_access_key: str = ""
    session_token: str = ""
    use_instance_role: bool = False
    ca_file: str = ""
    encryption_key_file: str = ""

    def __repr__(self) -> str:
        """Omit the credentials."""
        return f"AwsStorage({self.s3_bucket!r})"


class SnapshotAgent(ConfigBlock, frozen=True, kw_only=True):
    """Scheduled snapshots, with the setting names of Nomad Enterprise's `operator snapshot agent`. Off without a destination."""

    interval: Duration = _H
    retain: int = 30
    prefix: str = "nomad"
    local_storage: LocalStorage = LocalStorage()
    aws_storage: AwsStorage = AwsStorage()

    @property
    def enabled(self) -> bool:
        """Whether a destination is configured."""
        return bool(self.local_storage.path or self.aws_storage.s3_bucket)


class Autopilot(ConfigBlock, frozen=True, kw_only=True):
    cleanup_dead_servers: bool = True
    server_stabilization_time: Duration = 10 * SECOND
    last_contact_threshold: Duration = 200_000_000
    max_trailing_logs: int = 250
    min_quorum: int = 0
    enable_redundancy_zones: bool = False
    disable_upgrade_migration: bool = False
    enable_custom_upgrades: bool = False


class Rpc(ConfigBlock, frozen=True, kw_only=True):
    accept_backlog: int = 256
    keep_alive_interval: Duration = 30 * SECOND
    connection_write_timeout: Duration = 10 * SECOND
    stream_open_timeout: Duration = 75 * SECOND
    stream_close_timeout: Duration = 5 * _M
    dial_timeout: Duration = 10 * SECOND


class UiLink(ConfigBlock, frozen=True, kw_only=True):
    ui_url: str = ""


class UiLabel(ConfigBlock, frozen=True, kw_only=True):
    text: str = ""
    background_color: str = ""
    text_color: str = ""


class UiSecurityPolicy(ConfigBlock, frozen=True, kw_only=True):
    connect_src: list[str] = msgspec.field(default_factory=lambda: ["*"])
    default_src: list[str] = msgspec.field(default_factory=lambda: ["'none'"])
    form_action: list[str] = msgspec.field(default_factory=lambda: ["'none'"])
    frame_ancestors: list[str] = msgspec.field(default_factory=lambda: ["'none'"])
    img_src: list[str] = msgspec.field(default_factory=lambda: ["'self'", "data:"])
    script_src: list[str] = msgspec.field(default_factory=lambda: ["'self'"])
    style_src: list[str] = msgspec.field(default_factory=lambda: ["'self'", "'unsafe-inline'"])


class Ui(ConfigBlock, frozen=True, kw_only=True):
    enabled: bool = True
    content_security_policy: UiSecurityPolicy = UiSecurityPolicy()
    consul: UiLink = UiLink()
    vault: UiLink = UiLink()
    label: UiLabel = UiLabel()
    show_cli_hints: bool = True


class Eventlog(ConfigBlock, frozen=True, kw_only=True):
    enabled: bool = False
    level: str = "error"


class Chaos(ConfigBlock, frozen=True, kw_only=True):
    """Lets authorized callers inject faults into this agent.

    `targets` lists the allowed targets: node names, and jobs as job/NAME, or job/NAME@NAMESPACE
    outside `default`. If `enabled` is not set, the cluster setting chaos.node_faults decides, and
    empty `targets` allow everything.
    """

    enabled: bool | None = None
    targets: list[str] = []


class Plugin(ConfigBlock, frozen=True, kw_only=True):
    """One driver's raw settings, which the driver interprets."""

    args: list[str] = []
    config: dict[str, Any] = {}


class AuditSink(ConfigBlock, frozen=True, kw_only=True):
    """The audit log destination. `delivery_guarantee` is enforced or best-effort, and `path`
    defaults to audit/audit.log in data_dir.
    """

    type: str = "file"
    format: str = "json"
    delivery_guarantee: str = "enforced"
    path: str = ""
    mode: str = "0600"
    rotate_bytes: int = 0
    rotate_duration: Duration = 24 * _H
    rotate_max_files: int = 0


class AuditFilter(ConfigBlock, frozen=True, kw_only=True):
    """Requests to exclude from the audit log."""

    type: str = "HTTPEvent"
    endpoints: list[str] = []
    stages: list[str] = []
    operations: list[str] = []


class Audit(ConfigBlock, frozen=True, kw_only=True):
    """The audit log for this agent's HTTP API. A default sink is used if none is configured.

    While `enabled` is unset, an agent other than a dev agent records changes and reads of secrets.
    """

    enabled: bool | None = None
    sink: dict[str, AuditSink] = {}
    filter: dict[str, AuditFilter] = {}
