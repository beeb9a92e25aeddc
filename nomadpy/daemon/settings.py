"""Convert the configuration to the server's settings. Pure. The client's are in setup/client_settings.py."""

from typing import Any

from nomadpy import NOMAD_COMPATIBLE
from nomadpy.agent.servers.discovery import is_query
from nomadpy.config.addresses import join_host_port, split_host_port
from nomadpy.config.autoscaler import ScaledPool, driver_of, headers_of
from nomadpy.config.blocks import Ports
from nomadpy.config.cluster_defaults import inherited_settings
from nomadpy.config.integrations.consul import consul_of
from nomadpy.config.integrations.identities import identity_settings
from nomadpy.config.model import Config
from nomadpy.config.server_options import ServerOptions
from nomadpy.feature_state.node_pool_scaling.requests import PoolRules
from nomadpy.hcl.durations import format_duration
from nomadpy.models.cluster.operator import AutopilotConfiguration, PreemptionConfig
from nomadpy.raft.config import RaftConfig
from nomadpy.server.kernel.settings import (
    SCHEDULER_TYPES,
    ApmSettings,
    AutoscalerSettings,
    EvictionPace,
    ServerSettings,
    SnapshotSettings,
    WebhookSettings,
)

SERVER_ID_FILE = "server-id"


def with_port(address: str, port: int) -> str:
    """Add `port` to an address that has none."""
    host, own_port = split_host_port(address)
    return join_host_port(host, own_port or port)


def rpc_address(address: str, ports: Ports) -> str:
    """Return the RPC address for an operator-supplied server address, translating a Serf port to
    the RPC port.
    """
    host, port = split_host_port(address)
    return join_host_port(host, ports.rpc if port in (0, ports.serf) else port)


def server_settings(
    config: Config, server_id: str, rpc: str, http: str, machine: str = ""
) -> ServerSettings:
    """Build the server settings."""
    server = config.server
    scheduler = server.default_scheduler_config
    preemption = scheduler.preemption_config
    tracker = server.plan_rejection_tracker
    join = [*server.server_join.retry_join, *server.server_join.start_join]
    return ServerSettings(
        **{name: getattr(server, name) for name in ServerOptions.__struct_fields__},
        id=server_id,
        name=config.name,
        region=config.region,
        federated_regions=config.other_regions,
        replicates_from=server.authoritative_region
        if server.authoritative_region in config.other_regions
        else "",
        replication_token=config.acl.replication_token,
        datacenter=config.datacenter,
        version=NOMAD_COMPATIBLE,
        machine=machine,
        rpc_address=rpc,
        http_address=http,
        bootstrap_expect=server.bootstrap_expect,
        retry_join=[
            rpc_address(address, config.ports) for address in join if not is_query(address)
        ],
        schedulers=1,
        scheduler_types=tuple(server.enabled_schedulers) or SCHEDULER_TYPES,
        heartbeat_grace_s=server.heartbeat_grace / 1e9,
        heartbeat_min_ttl_s=server.min_heartbeat_ttl / 1e9,
        heartbeat_failover_ttl_s=server.failover_heartbeat_ttl / 1e9,
        always_wait_for_failover_ttl="server.failover_heartbeat_ttl" in config.origins,
        heartbeats_per_second=server.max_heartbeats_per_second,
        eviction_pace=EvictionPace(
            silent_share=server.eviction_pace.silent_share,
            window_s=server.eviction_pace.window / 1e9,
            min_nodes=server.eviction_pace.min_nodes,
            interval_s=server.eviction_pace.interval / 1e9,
        ),
        gc_interval_s=server.job_gc_interval / 1e9,
        eval_gc_s=server.eval_gc_threshold / 1e9,
        batch_eval_gc_s=server.batch_eval_gc_threshold / 1e9,
        job_gc_s=server.job_gc_threshold / 1e9,
        node_gc_s=server.node_gc_threshold / 1e9,
        keeps_lost_nodes="server.node_gc_threshold" not in config.origins,
        deployment_gc_s=server.deployment_gc_threshold / 1e9,
        root_key_gc_interval_s=server.root_key_gc_interval / 1e9,
        root_key_gc_s=server.root_key_gc_threshold / 1e9,
        root_key_rotation_s=server.root_key_rotation_threshold / 1e9,
        task_certificate_ttl_s=server.task_certificate_ttl / 1e9,
        node_certificate_ttl_s=server.node_certificate_ttl / 1e9,
        auto_finalize_after_s=server.auto_finalize_after / 1e9,
        state_check_interval_s=server.state_check_interval / 1e9,
        acme=server.acme if "server.acme" in config.origins else None,
        identities=identity_settings(config),
        auto_advertise=consul_of(config).auto_advertise,
        external_consul=consul_of(config).external,
        inherited_settings=inherited_settings(config),
        snapshots=_snapshots(config),
        autoscaler=_autoscaler(config),
        health_webhook=_health_webhook(config),
        scheduler_algorithm=scheduler.scheduler_algorithm or "binpack",
        memory_oversubscription=scheduler.memory_oversubscription_enabled,
        reject_job_registration=scheduler.reject_job_registration,
        pause_eval_broker=scheduler.pause_eval_broker,
        autopilot=AutopilotConfiguration(
            cleanup_dead_servers=config.autopilot.cleanup_dead_servers,
            last_contact_threshold=format_duration(config.autopilot.last_contact_threshold),
            max_trailing_logs=config.autopilot.max_trailing_logs,
            min_quorum=config.autopilot.min_quorum,
            server_stabilization_time=format_duration(config.autopilot.server_stabilization_time),
        ),
        preemption=PreemptionConfig(
            system_scheduler_enabled=preemption.system_scheduler_enabled,
            sys_batch_scheduler_enabled=preemption.sysbatch_scheduler_enabled,
            batch_scheduler_enabled=preemption.batch_scheduler_enabled,
            service_scheduler_enabled=preemption.service_scheduler_enabled,
        ),
        plan_rejection_threshold=tracker.node_threshold if tracker.enabled else 0,
        plan_rejection_window_s=tracker.node_window / 1e9,
        fair_share=server.fair_share.mode,
        namespace_weights={
            name: share.weight for name, share in server.fair_share.namespace.items()
        },
        # If this is not configured, certificates decide, as they do for every node.
        introduction_enforcement=(
            server.client_introduction.enforcement
            if config.origin("server.client_introduction.enforcement")
            else "none"
        ),
        introduction_ttl_s=server.client_introduction.default_identity_ttl / 1e9,
        introduction_max_ttl_s=server.client_introduction.max_identity_ttl / 1e9,
        event_buffer_size=server.event_buffer_size if server.enable_event_broker else 0,
        acl_enabled=config.acl.enabled,
        acl_token_ttl_s=config.acl.token_ttl / 1e9,
        restrict_service_lookups=config.acl.enabled and config.acl.restrict_service_lookups,
        cluster_network=server.cluster_network.initial,
        ingress_tags=tuple(dict.fromkeys(server.ingress_tags)),
        token_min_ttl_s=config.acl.token_min_expiration_ttl / 1e9,
        token_max_ttl_s=config.acl.token_max_expiration_ttl / 1e9,
        acl_token_gc_s=server.acl_token_gc_threshold / 1e9,
    )


def _health_webhook(config: Config) -> WebhookSettings | None:
    block = config.server.health_webhook
    if not block.url:
        return None
    return WebhookSettings(
        url=block.url, headers=block.headers, ca_file=block.ca_file, max_backlog=block.max_backlog
    )


def _snapshots(config: Config) -> SnapshotSettings | None:
    configured = config.snapshot_agent
    if not configured.enabled:
        return None
    return SnapshotSettings(
        path=configured.local_storage.path,
        interval_s=configured.interval / 1e9,
        retain=configured.retain,
        prefix=configured.prefix,
        s3=configured.aws_storage if configured.aws_storage.s3_bucket else None,
    )


def _autoscaler(config: Config) -> AutoscalerSettings | None:
    configured = config.server.autoscaler
    if not configured.enabled:
        return None
    return AutoscalerSettings(
        interval_s=configured.default_evaluation_interval / 1e9,
        cooldown_s=configured.default_cooldown / 1e9,
        sample_interval_s=configured.dynamic_application_sizing.sample_interval / 1e9,
        evaluate_after_s=configured.dynamic_application_sizing.evaluate_after / 1e9,
        pools=tuple(pool_rules(name, pool) for name, pool in configured.node_pool.items()),
        apm={
            name: ApmSettings(
                driver=driver_of(name, apm),
                address=str(apm.config["address"]),
                ca_file=str(apm.config.get("ca_cert") or ""),
                headers=headers_of(apm),
            )
            for name, apm in configured.apm.items()
        },
    )


def pool_rules(name: str, configured: ScaledPool) -> PoolRules:
    """Build a node pool's scaling rules."""
    return PoolRules(
        name=name,
        command=(configured.command, *configured.args),
        min=configured.min,
        max=configured.max,
        max_step=configured.max_step,
        unneeded_below=configured.unneeded_percent / 100,
        interval_ns=configured.evaluation_interval,
        cooldown_ns=configured.cooldown,
        unneeded_ns=configured.unneeded_time,
        timeout_ns=configured.timeout,
        node_timeout_ns=configured.node_timeout,
        drain_timeout_ns=configured.drain_timeout,
    )


def raft_config(config: Config, server_id: str, rpc: str) -> RaftConfig:
    """Build the Raft settings. raft_multiplier scales the timeouts, as in Nomad."""
    multiplier = max(1, config.server.raft_multiplier)
    extra: dict[str, Any] = {}
    if config.server.raft_snapshot_threshold:
        extra["snapshot_entries"] = config.server.raft_snapshot_threshold
    if config.server.raft_trailing_logs:
        extra["trailing_entries"] = config.server.raft_trailing_logs
    return RaftConfig(
        server_id=server_id,
        name=config.name,
        address=rpc,
        region=config.region,
        data_dir=f"{config.server.data_dir}/raft",
        election_min_s=0.8 * multiplier,
        election_max_s=1.6 * multiplier,
        # A development agent's state is thrown away with it.
        fsync=not config.dev_mode,
        **extra,
    )
