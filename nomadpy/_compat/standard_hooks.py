"""The released `standard_hooks`, which also created the hooks that features now add."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

from nomadpy.agent.alloc_dir.disk_migration import BringsDisk
from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.artifact.fetch import Fetcher
from nomadpy.agent.csi.hooks import CSIPluginHook, CSIVolumesHook
from nomadpy.agent.csi.node import NodeCSI
from nomadpy.agent.devices.manager import Devices
from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.hooks.base import TaskHook
from nomadpy.agent.hooks.disk_limit import DiskLimitHook
from nomadpy.agent.hooks.order import FeatureHooks, HookOrder, core_hooks
from nomadpy.agent.hooks.services import NodeServices
from nomadpy.agent.node.container_files import ContainerFiles
from nomadpy.agent.resources.disk_usage import VolumeMeter
from nomadpy.agent.services.certificates import Credentials
from nomadpy.agent.template.task_templates import TemplateParts
from nomadpy.agent.vault.hooks import AllocVaultHook, VaultHook
from nomadpy.agent.vault.secrets_hook import SecretsHook
from nomadpy.agent.vault.task_vaults import TaskVaults
from nomadpy.agent.volumes.mount_hook import VolumesHook
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.stats import HostStats
from nomadpy.runtime.clock import Clock


def standard_hooks(
    *,
    credentials: Credentials,
    devices: Devices,
    directories: TaskDirectories,
    migration: BringsDisk,
    node: Callable[[], Node],
    services: NodeServices,
    templates: TemplateParts,
    vaults: TaskVaults,
    clock: Clock,
    artifacts: Fetcher,
    csi: NodeCSI,
    drivers: Mapping[str, Driver],
    consul: TaskHook | None = None,
    vault_api: TaskHook | None = None,
    grants: TaskHook | None = None,
    run_files: TaskHook | None = None,
    volume_conflicts: TaskHook | None = None,
    disk_enforced: bool = True,
    disk_evict_percent: float = 0.0,
    host_stats: Callable[[], Awaitable[HostStats]] | None = None,
    volumes: VolumeMeter | None = None,
    volume_stop_percent: float = 0.0,
    containers: ContainerFiles | None = None,
) -> HookOrder:
    """Return the hooks that every client runs. consul: the login to an external Consul. vault_api: the built-in Vault's API.

    For disk_enforced and the later arguments, see DiskLimitHook.
    """
    features = FeatureHooks(
        alloc_mounts=[CSIVolumesHook(csi)],
        alloc_logins=[AllocVaultHook(vaults)],
        task_logins=list(
            filter(None, [consul, VaultHook(vaults), vault_api, SecretsHook(templates)])
        ),
        task_inputs=[run_files] if run_files else [],
        task_mounts=[
            CSIPluginHook(csi, drivers, clock),
            VolumesHook(node, csi.mounts),
            *filter(None, [volume_conflicts]),
        ],
    )
    disk_limit = DiskLimitHook(
        directories,
        clock,
        enforced=disk_enforced,
        evict_percent=disk_evict_percent,
        host_stats=host_stats,
        volumes=volumes,
        volume_stop_percent=volume_stop_percent,
        containers=containers,
    )
    return core_hooks(
        features,
        credentials=credentials,
        devices=devices,
        directories=directories,
        migration=migration,
        disk_limit=disk_limit,
        services=services,
        templates=templates,
        clock=clock,
        artifacts=artifacts,
        grants=grants,
    )
