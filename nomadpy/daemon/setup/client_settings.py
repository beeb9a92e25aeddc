"""Convert the configuration to the settings of the client's components."""

import ipaddress
import os
from pathlib import Path

from msgspec.structs import replace

from nomadpy import NOMAD_COMPATIBLE
from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.artifact.settings import ArtifactSettings
from nomadpy.agent.fingerprint.parts import FingerprintConfig
from nomadpy.agent.fingerprint.run import reserved as reserved_resources
from nomadpy.agent.garbage_collector import GarbageLimits
from nomadpy.agent.network.settings import PACKAGED, NetworkSettings
from nomadpy.agent.node.pressure import PressureLimits
from nomadpy.agent.settings import AgentConfig
from nomadpy.agent.template.settings import TemplateSettings
from nomadpy.agent.template.settings import Wait as TemplateWait
from nomadpy.config import client_options
from nomadpy.config.addresses import is_ip, split_host_port
from nomadpy.config.blocks import ClientTemplate
from nomadpy.config.byte_sizes import parse_size
from nomadpy.config.cluster_network import ClientNetworkBlock
from nomadpy.config.integrations.consul import external_consul
from nomadpy.config.integrations.vault import vault_clusters
from nomadpy.config.model import Config
from nomadpy.daemon.setup.private_paths import csi_directory, private_paths
from nomadpy.models.cluster.joining import INTRO_TOKEN_FILE
from nomadpy.models.nodes.node import (
    HostNetworkInfo,
    HostVolumeInfo,
)
from nomadpy.runtime.errors import ConfigError


def agent_config(config: Config, http: str, servers: list[str], machine: str = "") -> AgentConfig:
    """Build the client settings."""
    client = config.client
    private = private_paths(config)
    return AgentConfig(
        name=config.name,
        machine=machine,
        is_disposable=config.leave_on_terminate and client.drain_on_shutdown is not None,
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
        reserved=reserved_resources(fingerprint_config(config, http)),
        host_volumes=_static_volumes(config),
        host_volumes_dir=client.host_volumes_dir,
        host_volume_plugin_dir=client.host_volume_plugin_dir,
        volume_backups=client.volume_backups,
        node_max_allocs=client.node_max_allocs,
        default_ineligible=client.default_ineligible,
        options=client.options,
        max_kill_timeout_s=client.max_kill_timeout / 1e9,
        limits_imported_jobs="client.max_kill_timeout" in config.origins,
        garbage=GarbageLimits(
            interval_s=client.gc_interval / 1e9,
            max_allocs=client.gc_max_allocs,
            disk_percent=client.gc_disk_usage_threshold,
            inode_percent=client.gc_inode_usage_threshold,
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
    """Build the template settings."""
    bounds = configured.wait_bounds
    return TemplateSettings(
        wait=TemplateWait(least_s=configured.wait.min / 1e9, most_s=configured.wait.max / 1e9),
        bounds=None
        if bounds is None
        else TemplateWait(least_s=bounds.min / 1e9, most_s=bounds.max / 1e9),
        denied=(*configured.function_denylist, *configured.function_blacklist),
        host_files=configured.disable_file_sandbox,
        use_client_consul_token=configured.use_client_consul_token,
        private=private or PrivatePaths(),
        query_s=configured.block_query_wait / 1e9,
        retry_s=configured.nomad_retry.backoff / 1e9,
        retry_most_s=configured.nomad_retry.max_backoff / 1e9,
        vault_poll_s=configured.vault_default_lease_duration / 1e9 or 300.0,
    )


def _artifact_settings(config: Config, private: PrivatePaths) -> ArtifactSettings:
    configured, options = config.client.artifact, config.client.options
    # As on Nomad, 0 turns a limit off.
    unlimited = 1 << 62
    try:
        settings = ArtifactSettings(
            most_bytes=parse_size(configured.http_max_size) or unlimited,
            most_unpacked_bytes=parse_size(configured.decompression_size_limit) or unlimited,
            most_files=configured.decompression_file_count_limit or unlimited,
            web_timeout_s=(configured.http_read_timeout or unlimited) / 1e9,
            git_timeout_s=(configured.git_timeout or unlimited) / 1e9,
            denied=client_options.ARTIFACTS_DENIED.read(options),
            local_paths=client_options.LOCAL_PATHS.read(options),
            cache_bytes=client_options.ARTIFACT_CACHE.read(options),
            private=private,
            s3_credential_hosts=client_options.S3_HOSTS.read(options),
            isolate_git=client_options.ISOLATE_GIT.read(options),
            git_variables=tuple(configured.set_environment_variables.replace(",", " ").split()),
            confine=client_options.CONFINE.read(options),
        )
    except ValueError as error:
        raise ConfigError(f"client.artifact and client.options: {error}") from error
    return settings


def _advertised_ip(config: Config, http: str, kind: str) -> str:
    """Return the advertised IP address if tasks and tunnels follow it and it is of this kind, or else ""."""
    client, host = config.client, split_host_port(http)[0]
    applies = client_options.ADVERTISED.read(client.options) == kind and is_ip(host)
    return str(ipaddress.ip_address(host)) if applies and not client.network_interface else ""


def overlay_settings(config: Config, http: str) -> ClientNetworkBlock:
    """Build the node's settings for the cluster network."""
    block = config.client.cluster_network
    return replace(block, address=block.address or _advertised_ip(config, http, "nat"))


def fingerprint_config(config: Config, http: str) -> FingerprintConfig:
    """Build the operator's fingerprint overrides."""
    client = config.client
    reserved = client.reserved
    denied = client_options.FINGERPRINT_DENYLIST.read(client.options)
    denied = denied or client_options.FINGERPRINT_BLACKLIST.read(client.options)
    return FingerprintConfig(
        query_aws="env_aws" not in denied,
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
        cluster_address=_advertised_ip(config, http, "local"),
        nat_address=_advertised_ip(config, http, "nat"),
        behind_nat=client.cluster_network.behind_nat,
        public_address=client_options.PUBLIC_ADDRESS.read(client.options),
    )


def network_settings(config: Config) -> NetworkSettings:
    """Build the allocation network settings."""
    client = config.client
    directories = [path for path in client.cni_path.split(":") if path]
    return NetworkSettings(
        plugin_dirs=tuple(dict.fromkeys([*directories, PACKAGED])),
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
