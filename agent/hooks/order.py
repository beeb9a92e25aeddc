"""The client's hooks, in order. Each hook can use what earlier hooks prepared.

Allocation hooks run before task hooks, so shared resources such as the network are ready for every task. daemon/setup/client_setup.py
appends the hooks that need a real host, such as the network and the Task API.
"""

from dataclasses import dataclass, field

from nomadpy.agent.alloc_dir.disk_migration import BringsDisk
from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.artifact.fetch import Fetcher
from nomadpy.agent.artifact.hook import ArtifactHook
from nomadpy.agent.devices.manager import Devices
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
from nomadpy.agent.services.certificates import Credentials
from nomadpy.agent.template.task_templates import TemplateParts
from nomadpy.runtime.clock import Clock


@dataclass(frozen=True, kw_only=True)
class HookOrder:
    """The hooks of a node."""

    allocs: tuple[AllocHook, ...] = ()
    tasks: tuple[TaskHook, ...] = ()

    def then(self, more: HookOrder) -> HookOrder:
        """Return these hooks followed by `more`."""
        return HookOrder(allocs=self.allocs + more.allocs, tasks=self.tasks + more.tasks)


@dataclass(frozen=True, kw_only=True)
class FeatureHooks:
    """The places in the order at which features add hooks."""

    alloc_mounts: list[AllocHook] = field(default_factory=list)
    alloc_logins: list[AllocHook] = field(default_factory=list)
    task_logins: list[TaskHook] = field(default_factory=list)
    """These have the task's identity, and precede everything that can use a secret."""
    task_inputs: list[TaskHook] = field(default_factory=list)
    task_mounts: list[TaskHook] = field(default_factory=list)


def core_hooks(
    features: FeatureHooks,
    *,
    credentials: Credentials,
    devices: Devices,
    directories: TaskDirectories,
    migration: BringsDisk,
    disk_limit: DiskLimitHook,
    services: NodeServices,
    templates: TemplateParts,
    clock: Clock,
    artifacts: Fetcher,
    grants: TaskHook | None = None,
) -> HookOrder:
    """Return the hooks that every client runs, with those of its features in their places."""
    return HookOrder(
        allocs=(
            *features.alloc_mounts,
            DiskHook(directories, migration),
            disk_limit,
            *features.alloc_logins,
            AllocTemplatesHook(templates),
            AllocServicesHook(services),
            MaxRunHook(clock),
        ),
        tasks=(
            IdentityHook(credentials),
            *features.task_logins,
            PayloadHook(directories),
            *features.task_inputs,
            DevicesHook(devices),
            *features.task_mounts,
            ArtifactHook(artifacts),
            TemplatesHook(templates),
            ValuesHook(directories, templates.entropy),
            *([grants] if grants else []),
            TaskServicesHook(services),
        ),
    )
