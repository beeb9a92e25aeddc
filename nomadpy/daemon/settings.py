"""Convert the configuration to each component's settings. Pure."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from nomadpy import NOMAD_COMPATIBLE
from nomadpy.agent.agent import AgentConfig
from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.artifact.settings import ArtifactSettings
from nomadpy.agent.fingerprint.parts import FingerprintConfig
from nomadpy.agent.garbage_collector import GarbageLimits
from nomadpy.agent.network.settings import PACKAGED, NetworkSettings
from nomadpy.agent.node.pressure import PressureLimits
from nomadpy.agent.template.settings import TemplateSettings
from nomadpy.agent.template.settings import Wait as TemplateWait
from nomadpy.config.addresses import join_host_port, split_host_port
from nomadpy.config.autoscaler import ScaledPool, driver_of, headers_of
from nomadpy.config.blocks import ClientTemplate, Ports
from nomadpy.config.byte_sizes import parse_size
from nomadpy.config.cluster_defaults import inherited_settings
from nomadpy.config.integrations.consul import consul_of, external_consul
from nomadpy.config.integrations.identities import identity_settings
from nomadpy.config.integrations.vault import vault_clusters
from nomadpy.config.model import Config
from nomadpy.daemon.setup.private_paths import csi_directory, private_paths
from nomadpy.models.cluster.joining import INTRO_TOKEN_FILE
from nomadpy.models.cluster.operator import PreemptionConfig
from nomadpy.models.nodes.node import (
    HostNetworkInfo,
    HostVolumeInfo,
    NodeReservedCpuResources,
    NodeReservedDiskResources,
    NodeReservedMemoryResources,
    NodeReservedNetworkResources,
    NodeReservedResources,
)
from nomadpy.raft.config import RaftConfig
from nomadpy.runtime.errors import ConfigError
from nomadpy.scheduler.node_pool_scaling.requests import PoolRules
from nomadpy.server.leader.nodes.eviction_throttle import EvictionPace
from nomadpy.server.settings import (
    SCHEDULER_TYPES,
    ApmSettings,
    AutoscalerSettings,
    ServerSettings,
    SnapshotSettings,
    WebhookSettings,
)


def with_port(address: str, port: int) -> str:
    """`address` with `port` when it names none."""
    host, own_port = split_host_port(address)
    return join_host_port(host, own_port or port)


def rpc_address(address: str, ports: Ports) -> str:
    """Return the RPC address for an operator-supplied server address, translating a Serf port to
    the RPC port.
    """
    host, port = split_host_port(address)
    return join_host_port(host, ports.rpc if port in (0, ports.serf) else port)


def server_settings(config: Config, server_id: str, rpc: str, http: str) -> ServerSettings:
    """Build the server settings."""
    server = config.server
    preemption = server.default_scheduler_config.preemption_config
    tracker = server.plan_rejection_tracker
    join = [*server.server_join.retry_join, *server.server_join.start_join]
    return ServerSettings(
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
        rpc_address=rpc,
        http_address=http,
        bootstrap_expect=server.bootstrap_expect,
        retry_join=[rpc_address(address, config.ports) for address in join],
        schedulers=1,
        plan_on_followers=server.plan_on_followers,
        scheduler_types=tuple(server.enabled_schedulers) or SCHEDULER_TYPES,
        heartbeat_grace_s=server.heartbeat_grace / 1e9,
        heartbeat_min_ttl_s=server.min_heartbeat_ttl / 1e9,
        heartbeat_failover_ttl_s=server.failover_heartbeat_ttl / 1e9,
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
        deployment_gc_s=server.deployment_gc_threshold / 1e9,
        root_key_gc_interval_s=server.root_key_gc_interval / 1e9,
        root_key_gc_s=server.root_key_gc_threshold / 1e9,
        root_key_rotation_s=server.root_key_rotation_threshold / 1e9,
        job_max_priority=server.job_max_priority,
        job_max_count=server.job_max_count,
        image_limit_mb=server.image_limit_mb,
        task_certificate_ttl_s=server.task_certificate_ttl / 1e9,
        node_certificate_ttl_s=server.node_certificate_ttl / 1e9,
        auto_finalize_after_s=server.auto_finalize_after / 1e9,
        state_check_interval_s=server.state_check_interval / 1e9,
        acme=server.acme if "server.acme" in config.origins else None,
        identities=identity_settings(config),
        external_consul=consul_of(config).external,
        inherited_settings=inherited_settings(config),
        snapshots=_snapshots(config),
        autoscaler=_autoscaler(config),
        health_webhook=_health_webhook(config),
        scheduler_algorithm=server.default_scheduler_config.scheduler_algorithm or "binpack",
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
        restrict_privileged_ports=server.restrict_privileged_ports,
        ingress_tags=tuple(dict.fromkeys(server.ingress_tags)),
        token_min_ttl_s=config.acl.token_min_expiration_ttl / 1e9,
        token_max_ttl_s=config.acl.token_max_expiration_ttl / 1e9,
        acl_token_gc_s=server.acl_token_gc_threshold / 1e9,
        data_dir=server.data_dir,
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
    stretch = max(1, config.server.raft_multiplier)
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
        election_min_s=0.8 * stretch,
        election_max_s=1.6 * stretch,
        # A development agent's state is thrown away with it.
        fsync=not config.dev_mode,
        **extra,
    )


def agent_config(config: Config, http: str, servers: list[str]) -> AgentConfig:
    """Build the client settings."""
    client = config.client
    reserved = client.reserved
    private = private_paths(config)
    return AgentConfig(
        name=config.name,
        region=config.region,
        datacenter=config.datacenter,
        data_dir=client.state_dir,
        alloc_dir=client.alloc_dir,
        csi_dir=csi_directory(config),
        node_class=client.node_class,
        node_pool=client.node_pool,
        meta=client.meta,
        servers=servers,
        http_addr=http,
        tls_enabled=config.tls.http,
        reserved=NodeReservedResources(
            cpu=NodeReservedCpuResources(cpu_shares=reserved.cpu),
            memory=NodeReservedMemoryResources(memory_mb=reserved.memory),
            disk=NodeReservedDiskResources(disk_mb=reserved.disk),
            networks=NodeReservedNetworkResources(reserved_host_ports=reserved.reserved_ports),
        ),
        host_volumes=_static_volumes(config),
        host_volumes_dir=client.host_volumes_dir,
        host_volume_plugin_dir=client.host_volume_plugin_dir,
        volume_backups=client.volume_backups,
        node_max_allocs=client.node_max_allocs,
        options=client.options,
        max_kill_timeout_s=client.max_kill_timeout / 1e9,
        garbage=GarbageLimits(
            interval_s=client.gc_interval / 1e9,
            max_allocs=client.gc_max_allocs,
            disk_percent=client.gc_disk_usage_threshold,
        ),
        pressure=PressureLimits(
            disk=client.pressure.disk,
            memory=client.pressure.memory,
            relief=client.pressure.relief,
            interval_s=client.pressure.interval / 1e9,
        )
        if client.pressure.disk or client.pressure.memory
        else None,
        destroy_on_exit=config.dev_mode,
        remote_exec=not client.disable_remote_exec,
        intro_token=config.client.intro_token or _stored_intro_token(config),
        acl_enabled=config.acl.enabled,
        acl_token_ttl_s=config.acl.token_ttl / 1e9,
        artifacts=_artifact_settings(config, private),
        templates=template_settings(config.client.template, private),
        vault=vault_clusters(config),
        external_consul=external_consul(config, os.environ),
    )


def _stored_intro_token(config: Config) -> str:
    try:
        return (
            Path(config.client.state_dir, INTRO_TOKEN_FILE)
            .read_text("utf-8-sig", "replace")
            .strip()
        )
    except FileNotFoundError:
        return ""


def template_settings(
    configured: ClientTemplate, private: PrivatePaths | None = None
) -> TemplateSettings:
    """What templates may do on this node."""
    bounds = configured.wait_bounds
    return TemplateSettings(
        wait=TemplateWait(least_s=configured.wait.min / 1e9, most_s=configured.wait.max / 1e9),
        bounds=None
        if bounds is None
        else TemplateWait(least_s=bounds.min / 1e9, most_s=bounds.max / 1e9),
        denied=(*configured.function_denylist, *configured.function_blacklist),
        host_files=configured.disable_file_sandbox,
        private=private or PrivatePaths(),
        query_s=configured.block_query_wait / 1e9,
        retry_s=configured.nomad_retry.backoff / 1e9,
        retry_most_s=configured.nomad_retry.max_backoff / 1e9,
        vault_poll_s=configured.vault_default_lease_duration / 1e9 or 300.0,
    )


def _artifact_settings(config: Config, private: PrivatePaths) -> ArtifactSettings:
    configured, options = config.client.artifact, config.client.options
    usual = ArtifactSettings()
    # As on Nomad, 0 turns a limit off.
    unlimited = 1 << 62
    try:
        settings = ArtifactSettings(
            most_bytes=parse_size(configured.http_max_size) or unlimited,
            most_unpacked_bytes=parse_size(configured.decompression_size_limit) or unlimited,
            most_files=configured.decompression_file_count_limit or unlimited,
            web_timeout_s=(configured.http_read_timeout or unlimited) / 1e9,
            git_timeout_s=(configured.git_timeout or unlimited) / 1e9,
            denied=_listed(options, "artifacts.deny", usual.denied),
            local_paths=_listed(options, "artifacts.local_paths", ()),
            cache_bytes=parse_size(options.get("artifacts.cache_size", "1GiB")),
            private=private,
            s3_credential_hosts=_listed(options, "artifacts.s3_credential_hosts", ()),
            isolate_git=_switch(options, "artifacts.isolate_git"),
        )
        settings.check()
    except ValueError as error:
        raise ConfigError(f"client.artifact and client.options: {error}") from error
    return settings


def _switch(options: Mapping[str, str], name: str) -> bool:
    """An option that is off by default. Raises ValueError."""
    value = options.get(name, "false")
    if value.lower() not in ("true", "false", "1", "0"):
        raise ValueError(f'{name} must be "true" or "false", not {value!r}')
    return value.lower() in ("true", "1")


def _listed(options: Mapping[str, str], name: str, usual: tuple[str, ...]) -> tuple[str, ...]:
    """An option with commas between its values."""
    if name not in options:
        return usual
    return tuple(part.strip() for part in options[name].split(",") if part.strip())


def fingerprint_config(config: Config, http: str) -> FingerprintConfig:
    """Build the operator's fingerprint overrides."""
    client = config.client
    reserved = client.reserved
    denied = client.options.get("fingerprint.denylist") or client.options.get(
        "fingerprint.blacklist"
    )
    return FingerprintConfig(
        query_aws="env_aws" not in (denied or ""),
        data_dir=client.alloc_dir,
        network_interface=client.network_interface,
        network_speed=client.network_speed,
        cpu_total_compute=client.cpu_total_compute,
        memory_total_mb=client.memory_total_mb,
        disk_total_mb=client.disk_total_mb,
        reservable_cores=client.reservable_cores,
        reserved_cpu_mhz=reserved.cpu,
        reserved_memory_mb=reserved.memory,
        reserved_disk_mb=reserved.disk,
        reserved_cores=reserved.cores,
        reserved_ports=reserved.reserved_ports,
        min_dynamic_port=client.min_dynamic_port,
        max_dynamic_port=client.max_dynamic_port,
        host_networks={
            name: HostNetworkInfo(
                name=name,
                cidr=network.cidr,
                interface=network.interface,
                reserved_ports=network.reserved_ports,
            )
            for name, network in client.host_network.items()
        },
        host_volumes=_static_volumes(config),
        http_addr=http,
        version=NOMAD_COMPATIBLE,
    )


def network_settings(config: Config) -> NetworkSettings:
    """Build the allocation network settings."""
    client = config.client
    folders = [one for one in client.cni_path.split(":") if one]
    return NetworkSettings(
        plugin_dirs=tuple(dict.fromkeys([*folders, PACKAGED])),
        config_dir=client.cni_config_dir,
        bridge=client.bridge_network_name,
        subnet=client.bridge_network_subnet,
        subnet_ipv6=client.bridge_network_subnet_ipv6,
        hairpin=client.bridge_network_hairpin_mode,
        # With named host networks a port belongs to the address that the job chose.
        any_address=client.bind_wildcard_default_host_network and not client.host_network,
    )


def _static_volumes(config: Config) -> dict[str, HostVolumeInfo]:
    return {
        name: HostVolumeInfo(name=name, path=volume.path, read_only=volume.read_only)
        for name, volume in config.client.host_volume.items()
    }
