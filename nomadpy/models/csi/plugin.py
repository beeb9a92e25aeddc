"""CSI plugins. A plugin has no row of its own: it is the set of tasks that nodes report under one plugin ID."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple, Protocol

from nomadpy.models.allocations.allocation import Allocation, AllocationListStub
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.base import Wire
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task_blocks import TaskCSIPluginConfig
from nomadpy.models.nodes.node import CSIInfo, Node

PLUGIN_TYPES = ("controller", "node", "monolith")
HEALTHY_EVENT = "Plugin became healthy"
PROVIDER_ATTRIBUTE = "plugins.csi.{}.provider"
VERSION_ATTRIBUTE = "plugins.csi.{}.version"
"""The node attributes with the name and version that a plugin reports, by plugin ID."""


class CSIPluginListStub(Wire, frozen=True, kw_only=True):
    """A row of /v1/plugins. `namespace`, the namespace of the plugin's jobs, is an extension."""

    id: str = ""
    namespace: str = ""
    provider: str = ""
    controller_required: bool = False
    controllers_healthy: int = 0
    controllers_expected: int = 0
    nodes_healthy: int = 0
    nodes_expected: int = 0
    create_index: int = 0
    modify_index: int = 0


class CSIPlugin(CSIPluginListStub, frozen=True, kw_only=True):
    """A plugin with its instances, by node ID."""

    version: str = ""
    controllers: dict[str, CSIInfo] | None = None
    nodes: dict[str, CSIInfo] | None = None
    allocations: list[AllocationListStub] | None = None
    create_time: int = 0
    modify_time: int = 0


class PluginReads(Protocol):
    """The state that plugin lookups need."""

    def alloc(self, alloc_id: str) -> Allocation | None: ...
    def csi_controller_nodes(self) -> Iterable[Node]: ...


class PluginRef(NamedTuple):
    """Identifies a plugin. A task in another namespace that uses the same ID is a different plugin."""

    namespace: str
    id: str


class Instance(NamedTuple):
    """A plugin task on a node."""

    node: Node
    info: CSIInfo

    @property
    def healthy(self) -> bool:
        """Whether it can be called."""
        return self.info.healthy and self.node.status == "ready"


def node_instance(reads: PluginReads, node: Node | None, plugin: PluginRef) -> Instance | None:
    """Return the node plugin on a node, healthy or not."""
    return None if node is None else _instance(reads, node, node.csi_node_plugins, plugin)


def controllers(reads: PluginReads, plugin: PluginRef) -> list[Instance]:
    """Return the plugin's controllers, healthy or not, ordered by node ID."""
    nodes = reads.csi_controller_nodes()
    instances = (_instance(reads, node, node.csi_controller_plugins, plugin) for node in nodes)
    return [instance for instance in instances if instance is not None]


def healthy_controllers(reads: PluginReads, plugin: PluginRef) -> list[Instance]:
    """Return the controllers that can be called, ordered by node ID."""
    return [controller for controller in controllers(reads, plugin) if controller.healthy]


def has_controller_job(jobs: Iterable[Job], plugin: PluginRef) -> bool:
    """Whether a job, even a stopped one, declares a controller for the plugin.

    Node tasks advertise the controller service of the plugin as a whole, even where it is deployed without a controller.
    """
    return any(
        block.id == plugin.id and block.type != "node"
        for job in jobs
        if job.namespace == plugin.namespace
        for _, block in plugin_blocks(job)
    )


def plugin_blocks(job: Job | None) -> Iterator[tuple[TaskGroup, TaskCSIPluginConfig]]:
    """Yield the job's `csi_plugin` blocks with their groups, except for ignored ones."""
    for group in (job.task_groups if job is not None else None) or ():
        for task in group.tasks or ():
            if task.csi_plugin_config is not None and not task.csi_plugin_config.ignored:
                yield group, task.csi_plugin_config


def plugin_health(node: Node | None) -> list[tuple[str, str, bool]]:
    """Return the plugin fields that affect scheduling, for change detection."""
    reported = (node.csi_node_plugins, node.csi_controller_plugins) if node else ()
    return [
        (name, info.alloc_id, info.healthy and node is not None and node.status == "ready")
        for infos in reported
        for name, info in sorted((infos or {}).items())
    ]


def _instance(
    reads: PluginReads, node: Node, infos: dict[str, CSIInfo] | None, plugin: PluginRef
) -> Instance | None:
    info = (infos or {}).get(plugin.id)
    alloc = reads.alloc(info.alloc_id) if info is not None else None
    if info is None or alloc is None or client_terminal(alloc):
        return None
    # An older client also activates ignored blocks.
    if alloc.job is not None and not any(plugin_blocks(alloc.job)):
        return None
    owned = (alloc.namespace, alloc.node_id) == (plugin.namespace, node.id)
    return Instance(node, info) if owned else None
