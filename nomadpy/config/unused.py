"""Settings that are accepted for compatibility but have no effect, and the reason for each."""

from nomadpy.config import client_options
from nomadpy.config.integrations.consul import consul_warnings
from nomadpy.config.integrations.identities import identity_warnings
from nomadpy.config.integrations.vault import vault_warnings
from nomadpy.config.model import Config

_ENTERPRISE = "it is a Nomad Enterprise setting"
_GOSSIP = "servers discover each other over RPC and do not use gossip"
_LOGS = "the agent writes a single log, to standard error and log_file"
_CSI = "CSI claims are released as soon as it is safe, and plugins are removed with their jobs"
_ACL_REASON = "policy and role changes take effect immediately and reach all agents within seconds"
_FEDERATION_SETTINGS = ("acl.replication_token", "server.authoritative_region")
_SINKS = "metrics are not pushed; scrape /v1/metrics instead"
_RAFT_STORE = "the Raft log store is not configurable"
_GETTERS = "artifacts can be downloaded only from HTTP, HTTPS, Git and S3 sources"
_ARTIFACT_REASON = "the agent downloads artifacts itself, into a private directory"
_VOLUMES = "volume data is kept when its node is garbage collected; delete the volume first"
_PLUGINS = (
    "drivers are installed as Python packages, and device plugins are configured by path in "
    "client { device_plugin }"
)
_TUNING = "the value is not configurable"
_JOIN = "the agent retries servers until they respond, and the interval is not configurable"
_SEARCH = "search limits are not configurable"
_UI = "the web UI uses a fixed policy that allows no other hosts"
_NO_INFRA = "group networks do not need a pause container"
_METRICS = "all metrics are always exposed, with fixed names and labels"


REASONS: dict[str, str] = {
    "acl.policy_ttl": _ACL_REASON,
    "acl.role_ttl": _ACL_REASON,
    "addresses.serf": _GOSSIP,
    "advertise.serf": _GOSSIP,
    "autopilot.disable_upgrade_migration": _ENTERPRISE,
    "autopilot.enable_custom_upgrades": _ENTERPRISE,
    "autopilot.enable_redundancy_zones": _ENTERPRISE,
    "client.alloc_mounts_dir": "rootless tasks are not supported",
    "client.artifact.disable_artifact_inspection": _ARTIFACT_REASON,
    "client.artifact.disable_filesystem_isolation": _ARTIFACT_REASON,
    "client.artifact.filesystem_isolation_extra_paths": _ARTIFACT_REASON,
    "client.artifact.gcs_timeout": _GETTERS,
    "client.artifact.hg_timeout": _GETTERS,
    "client.artifact.s3_timeout": "http_read_timeout also applies to S3",
    "client.cgroup_parent": "task cgroups are created next to the agent's cgroup",
    "client.client_max_port": "drivers run inside the agent process and do not need ports",
    "client.client_min_port": "drivers run inside the agent process and do not need ports",
    "client.common_plugin_dir": _PLUGINS,
    "client.cpu_disable_dmidecode": "dmidecode is not used",
    "client.disk_free_mb": "it is deprecated in Nomad; use disk_total_mb or reserved.disk",
    "client.fingerprint": "fingerprinters run every minute, and failures are logged",
    "client.gc_parallel_destroys": _TUNING,
    "client.gc_volumes_on_node_gc": _VOLUMES,
    "client.log_file": _LOGS,
    "client.no_host_uuid": "node IDs are never derived from the host UUID",
    "client.nomad_service_discovery": "service discovery is always enabled",
    "client.preferred_address_family": _TUNING,
    "client.server_join.retry_interval": _JOIN,
    "client.server_join.retry_max": _JOIN,
    "client.server_join.start_join": "it applies only to servers; use retry_join",
    "client.stats": "it is deprecated in Nomad",
    "client.template.consul_retry": "nomad_retry also applies to reads from Consul",
    "client.template.max_stale": "templates always read the latest value",
    "client.template.nomad_retry.attempts": "reads are retried for as long as a task needs them",
    "client.template.vault_retry": "nomad_retry also applies to reads from Vault",
    "disable_anonymous_signature": "nomadpy never sends usage data",
    "disable_update_check": "nomadpy never checks for updates",
    "enable_syslog": _LOGS,
    "eventlog": "it applies only to Windows",
    "keyring.name": "there is only one provider of each type",
    "limits.https_handshake_timeout": _TUNING,
    "limits.rpc_handshake_timeout": _TUNING,
    "limits.rpc_max_conns_per_client": _TUNING,
    "log_include_location": _LOGS,
    "plugin.docker.config.infra_image": _NO_INFRA,
    "plugin.docker.config.infra_image_pull_timeout": _NO_INFRA,
    "plugin.docker.config.windows_allow_insecure_container_admin": "it applies only to Windows",
    "plugin_dir": _PLUGINS,
    "reporting": _ENTERPRISE,
    "rpc": _TUNING,
    "sentinel": _ENTERPRISE,
    "server.csi_plugin_gc_threshold": _CSI,
    "server.csi_volume_claim_gc_interval": _CSI,
    "server.csi_volume_claim_gc_threshold": _CSI,
    "server.default_scheduler_config.node_limit_for_feasibility_checks": "the scheduler always considers every node",
    "server.deploy_query_rate_limit": _TUNING,
    "server.encrypt": "traffic between servers is encrypted with TLS",
    "server.job_max_source_size": _TUNING,
    "server.job_tracked_versions": _TUNING,
    "server.license_path": _ENTERPRISE,
    "server.log_file": _LOGS,
    "server.non_production": _ENTERPRISE,
    "server.non_voting_server": _ENTERPRISE,
    "server.num_schedulers": "each server has one worker; set plan_on_followers to use the other servers' workers",
    "server.plan_apply_pipeline": _TUNING,
    "server.protocol_version": "there is only one protocol version",
    "server.raft_boltdb": _RAFT_STORE,
    "server.raft_logstore": _RAFT_STORE,
    "server.raft_protocol": "there is only one protocol version",
    "server.raft_snapshot_interval": "snapshots are triggered by entry count; use raft_snapshot_threshold",
    "server.redundancy_zone": _ENTERPRISE,
    "server.rejoin_after_leave": "a restarted server always rejoins as the same member",
    "server.retry_interval": _JOIN,
    "server.retry_max": _JOIN,
    "server.search": _SEARCH,
    "server.server_join.retry_interval": _JOIN,
    "server.server_join.retry_max": _JOIN,
    "server.start_timeout": _TUNING,
    "server.upgrade_version": _ENTERPRISE,
    "syslog_facility": _LOGS,
    "telemetry.circonus_api_app": _SINKS,
    "telemetry.circonus_api_token": _SINKS,
    "telemetry.circonus_api_url": _SINKS,
    "telemetry.circonus_broker_id": _SINKS,
    "telemetry.circonus_broker_select_tag": _SINKS,
    "telemetry.circonus_check_display_name": _SINKS,
    "telemetry.circonus_check_force_metric_activation": _SINKS,
    "telemetry.circonus_check_id": _SINKS,
    "telemetry.circonus_check_instance_id": _SINKS,
    "telemetry.circonus_check_search_tag": _SINKS,
    "telemetry.circonus_check_tags": _SINKS,
    "telemetry.circonus_submission_interval": _SINKS,
    "telemetry.circonus_submission_url": _SINKS,
    "telemetry.collection_interval": _METRICS,
    "telemetry.datadog_address": _SINKS,
    "telemetry.datadog_tags": _SINKS,
    "telemetry.disable_allocation_hook_metrics": _METRICS,
    "telemetry.disable_quota_utilization_metrics": _METRICS,
    "telemetry.filter_default": _METRICS,
    "telemetry.in_memory_collection_interval": _METRICS,
    "telemetry.in_memory_retention_period": _METRICS,
    "telemetry.prefix_filter": _METRICS,
    "telemetry.statsd_address": _SINKS,
    "telemetry.statsite_address": _SINKS,
    "tls.tls_prefer_server_cipher_suites": "the cipher suite is negotiated automatically in TLS 1.2 and later",
    "tls.verify_server_hostname": "a server's role and region are always verified",
    "ui.consul": "the web UI does not link to Consul's",
    "ui.content_security_policy": _UI,
    "ui.show_cli_hints": "the web UI always shows its CLI hints",
    "ui.vault": "the web UI does not link to Vault's",
}
"""Maps a dotted path, or a prefix of one, to the reason it has no effect."""


def unused_settings(config: Config) -> list[str]:
    """Return one line for each configured setting that has no effect, with its location and the
    reason.
    """
    lines = []
    for path, origin in sorted((config.origins | _inner_origins(config)).items()):
        reason = _reason(path)
        if path in _FEDERATION_SETTINGS and not config.other_regions:
            reason = "server.federated_regions lists no other regions"
        if path.startswith("client.drain_on_shutdown") and not _leaves(config):
            reason = "neither leave_on_terminate nor leave_on_interrupt is set"
        if reason is not None and origin != "-dev" and not _is_outer(path, config):
            lines.append(f"{origin}: {path} has no effect: {reason}")
    options = client_options.option_warnings(config.client.options)
    lines += [config.origin("client.options") + warning for warning in options]
    return lines + consul_warnings(config) + identity_warnings(config) + vault_warnings(config)


def _leaves(config: Config) -> bool:
    return config.leave_on_terminate or config.leave_on_interrupt


def _inner_origins(config: Config) -> dict[str, str]:
    """Locate the unused settings of free-form blocks, for which only the block's origin is recorded."""
    blocks = {f"plugin.{name}.config": block for name, block in config.plugins.items()}
    blocks["keyring"] = {name: None for block in config.keyring.values() for name in block}
    return {
        f"{path}.{name}": config.origins[path]
        for path, block in blocks.items()
        for name in block
        if f"{path}.{name}" in REASONS and path in config.origins
    }


def _reason(path: str) -> str | None:
    names = path.split(".")
    if names[0] == "plugin" and len(names) > 2 and "config" not in names[2:]:
        return "driver settings belong in the config block"
    for count in range(len(names), 0, -1):
        reason = REASONS.get(".".join(names[:count]))
        if reason is not None:
            return reason
    return None


def _is_outer(path: str, config: Config) -> bool:
    """Whether a nested setting is already listed."""
    return any(other.startswith(path + ".") for other in config.origins)
