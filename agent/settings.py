"""The settings of a client, as the daemon derives them from its configuration files."""

import msgspec

from nomadpy.agent.artifact.settings import ArtifactSettings
from nomadpy.agent.garbage_collector import GarbageLimits
from nomadpy.agent.node.pressure import PressureLimits
from nomadpy.agent.template.settings import TemplateSettings
from nomadpy.config.integrations.consul import Consul
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.models.nodes.node import (
    HostVolumeInfo,
    NodeReservedResources,
)


class AgentConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Client configuration.

    data_dir: holds `client.db`. alloc_dir: holds allocations. http_addr: host:port of the node's API. host_volumes:
    static volumes by name. host_volumes_dir: where dynamic volumes are created; "" disables them.
    host_volume_plugin_dir: holds volume plugins. csi_dir: where CSI plugins mount volumes.
    reserved: resources withheld from tasks. options: free-form driver
    and fingerprint settings.

    task_certificates: False in clusters without a CA. credentials_wait_s: how long a starting task waits for signed
    credentials. destroy_on_exit: stop workloads and remove their files on exit (dev mode). remote_exec: whether
    users may run commands in tasks. acl_enabled: require tokens on this node's API even if no server has reported
    that ACLs are on. acl_token_ttl_s: how long a cached token stays valid while no server can confirm it. pressure:
    None disables pressure monitoring.
    """

    name: str
    region: str = "global"
    datacenter: str = "dc1"
    data_dir: str = ""
    alloc_dir: str = ""
    node_class: str = ""
    node_pool: str = "default"
    meta: dict[str, str] = {}
    servers: list[str] = []
    http_addr: str = ""
    machine: str = ""
    """See nomadpy/models/cluster/machines.py."""
    is_disposable: bool = False
    tls_enabled: bool = False
    reserved: NodeReservedResources = NodeReservedResources()
    host_volumes: dict[str, HostVolumeInfo] = {}
    host_volumes_dir: str = ""
    host_volume_plugin_dir: str = ""
    volume_backups: VolumeBackupsBlock | None = None
    csi_dir: str = ""
    node_max_allocs: int = 0
    default_ineligible: bool = False
    """Servers take the eligibility only from a node's first registration."""
    options: dict[str, str] = {}
    max_kill_timeout_s: float = 30.0
    limits_imported_jobs: bool = False
    """Whether `max_kill_timeout_s` is the operator's choice. Nomad's default applies only to Nomad's job files."""
    fingerprint_interval_s: float = 60.0
    garbage: GarbageLimits = GarbageLimits()
    task_certificates: bool = True
    credentials_wait_s: float = 300.0
    destroy_on_exit: bool = False
    remote_exec: bool = True
    intro_token: str = ""
    acl_enabled: bool = False
    acl_token_ttl_s: float = 30.0
    pressure: PressureLimits | None = None
    artifacts: ArtifactSettings = ArtifactSettings()
    templates: TemplateSettings = TemplateSettings()
    vault: dict[str, VaultCluster] = {}
    external_consul: Consul | None = None
