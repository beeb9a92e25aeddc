"""The client's hooks, in order. Each hook can use what earlier hooks prepared.

Allocation hooks run before task hooks, so shared resources such as the network are ready for every task. daemon/setup/client_setup.py
appends the hooks that need a real host, such as the network and the Task API.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from nomadpy.agent.alloc_dir.disk_migration import BringsDisk
from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.artifact.fetch import Fetcher
from nomadpy.agent.artifact.hook import ArtifactHook
from nomadpy.agent.csi.hooks import CSIPluginHook, CSIVolumesHook
from nomadpy.agent.csi.node import NodeCSI
from nomadpy.agent.devices.manager import Devices
from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.hooks.base import AllocHook, TaskHook
from nomadpy.agent.hooks.devices import DevicesHook
from nomadpy.agent.hooks.disk import DiskHook
from nomadpy.agent.hooks.disk_limit import DiskLimitHook
from nomadpy.agent.hooks.identity import IdentityHook
from nomadpy.agent.hooks.max_run import MaxRunHook
from nomadpy.agent.hooks.payload import PayloadHook
from nomadpy.agent.hooks.services import AllocServicesHook, NodeServices, TaskServicesHook
from nomadpy.agent.hooks.templates import AllocTemplatesHook, TemplatesHook
from nomadpy.agent.hooks.values import ValuesHook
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


@dataclass(frozen=True, kw_only=True)
class HookOrder:
    """The hooks of a node."""

    allocs: tuple[AllocHook, ...] = ()
    tasks: tuple[TaskHook, ...] = ()

    def then(self, more: HookOrder) -> HookOrder:
        """Return these hooks followed by `more`."""
        return HookOrder(allocs=self.allocs + more.allocs, tasks=self.tasks + more.tasks)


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
    return HookOrder(
        allocs=(
            CSIVolumesHook(csi),
            DiskHook(directories, migration),
            DiskLimitHook(
                directories,
                clock,
                enforced=disk_enforced,
                evict_percent=disk_evict_percent,
                host_stats=host_stats,
                volumes=volumes,
                volume_stop_percent=volume_stop_percent,
                containers=containers,
            ),
            AllocVaultHook(vaults),
            AllocTemplatesHook(templates),
            AllocServicesHook(services),
            MaxRunHook(clock),
        ),
        tasks=(
            IdentityHook(credentials),
            *([consul] if consul else []),
            VaultHook(vaults),
            *([vault_api] if vault_api else []),
            SecretsHook(templates),
            PayloadHook(directories),
            *([run_files] if run_files else []),
            DevicesHook(devices),
            CSIPluginHook(csi, drivers, clock),
            VolumesHook(node, csi.mounts),
            *([volume_conflicts] if volume_conflicts else []),
            ArtifactHook(artifacts),
            TemplatesHook(templates),
            ValuesHook(directories, templates.entropy),
            *([grants] if grants else []),
            TaskServicesHook(services),
        ),
    )
