"""Check whether a node can mount the CSI volumes that a group's next allocation needs.

These checks only choose a good node. Exclusive access is enforced when the node claims the volume (server/storage/csi/decide.py), so
a replacement can be placed while its predecessor still holds the volume.
"""

from collections.abc import Iterable

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.csi.attachment import Claim, conflict
from nomadpy.models.csi.plugin import (
    PluginRef,
    has_controller_job,
    healthy_controllers,
    node_instance,
)
from nomadpy.models.csi.volume import StoredVolume, csi_requests, is_accessible, unsupported_mode
from nomadpy.models.jobs.job import Job, TaskGroup, VolumeRequest, find_group
from nomadpy.models.nodes.host_volume import index_of, source_of
from nomadpy.scheduler.placement.cluster import NodeState
from nomadpy.scheduler.snapshot import Snapshot


class CSIRules:
    """The CSI requirements of a group's next allocation."""

    def __init__(self, snapshot: Snapshot, job: Job, group: TaskGroup, index: int) -> None:
        """index: the allocation's index, for per_alloc."""
        self._snapshot = snapshot
        self._job = job
        self._volumes: list[tuple[StoredVolume, list[tuple[str, Claim]], Claim]] = []
        self._no_controller: set[PluginRef] = set()
        self._unmet = ""
        for request in csi_requests(group):
            self._unmet = self._unmet or self._add(source_of(request, index), request)

    def __bool__(self) -> bool:
        return bool(self._volumes or self._unmet)

    def problem(self, state: NodeState) -> str:
        """Return why the allocation cannot go to the node, as shown in allocation metrics, or ""."""
        if self._unmet:
            return self._unmet
        for volume, holders, claim in self._volumes:
            if problem := self._plugin_problem(state, volume):
                return problem
            for node_id, held in holders:
                if conflict(claim, held, same_node=node_id == state.node.id):
                    return f"CSI volume {volume.id} is in use by allocation {held.alloc_id[:8]}"
        return ""

    def _add(self, source: str, request: VolumeRequest) -> str:
        snapshot = self._snapshot
        volume = snapshot.csi_volume(self._job.namespace, source)
        if volume is None or volume.deleting:
            return f"missing CSI Volume {source}"
        plugin = PluginRef(volume.plugin_namespace, volume.plugin_id)
        is_expected = not volume.node_only or has_controller_job(snapshot.csi_plugin_jobs(), plugin)
        if is_expected and not healthy_controllers(snapshot, plugin):
            self._no_controller.add(plugin)
        holders = [
            (row.node_id, held)
            for row in snapshot.csi_attachments(*volume.key)
            for held in row.granted
            if (alloc := snapshot.alloc(held.alloc_id)) is not None
            and not terminal(alloc)
            and alloc.job_id != self._job.id
        ]
        claim = Claim(
            alloc_id="",
            name=request.name,
            access_mode=request.access_mode,
            attachment_mode=request.attachment_mode,
            writes=not request.read_only,
        )
        self._volumes.append((volume, holders, claim))
        return unsupported_mode(volume, request.access_mode, request.attachment_mode)

    def _plugin_problem(self, state: NodeState, volume: StoredVolume) -> str:
        plugin = PluginRef(volume.plugin_namespace, volume.plugin_id)
        instance = node_instance(self._snapshot, state.node, plugin)
        if instance is None:
            return f"CSI plugin {plugin.id} is missing from the node"
        info = instance.info.node_info
        if not instance.info.healthy or info is None:
            return f"CSI plugin {plugin.id} is unhealthy on the node"
        if instance.info.requires_controller_plugin and plugin in self._no_controller:
            return f"CSI plugin {plugin.id} has no healthy controller"
        if not is_accessible(volume, info.accessible_topology):
            return f"CSI volume {volume.id} is not accessible from the node's topology"
        if info.max_volumes > 0:
            requested = {
                requested.key
                for requested, _, _ in self._volumes
                if requested.plugin_id == plugin.id
            }
            if len(requested | self._in_use(state.holders(), plugin.id)) > info.max_volumes:
                return f"CSI plugin {plugin.id} has the maximum number of volumes on the node"
        return ""

    def _in_use(self, allocs: Iterable[Allocation], plugin_id: str) -> set[tuple[str, str]]:
        volume_keys = set()
        for alloc in allocs:
            job = alloc.job or self._snapshot.job(alloc.namespace, alloc.job_id)
            for request in csi_requests(find_group(job, alloc.task_group)):
                key = (alloc.namespace, source_of(request, index_of(alloc.name)))
                volume = self._snapshot.csi_volume(*key)
                if volume is not None and volume.plugin_id == plugin_id:
                    volume_keys.add(key)
        return volume_keys
