"""Build the API's view of CSI volumes and plugins from a snapshot. Pure."""

from collections.abc import Iterable

from msgspec.structs import asdict

from nomadpy.feature_state.csi import plugin_refs
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.csi.attachment import Attachment, AttachmentStatus
from nomadpy.models.csi.plugin import (
    PROVIDER_ATTRIBUTE,
    VERSION_ATTRIBUTE,
    CSIPlugin,
    CSIPluginListStub,
    Instance,
    PluginRef,
    controllers,
    has_controller_job,
    node_instance,
    plugin_blocks,
)
from nomadpy.models.csi.volume import CSIVolume, CSIVolumeListStub, StoredVolume, spec_fields
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.node import CSIInfo
from nomadpy.runtime.errors import ConflictError, NotFoundError
from nomadpy.server.kernel.reads.stubs import alloc_stub
from nomadpy.server.storage.csi.decide import decide, node_name
from nomadpy.state.engine.snapshot import Snapshot


def existing_volume(snapshot: Snapshot, namespace: str, volume_id: str) -> StoredVolume:
    """Return a volume. Raises NotFoundError."""
    volume = snapshot.csi_volume(namespace, volume_id)
    if volume is None:
        raise NotFoundError(f"volume not found: {volume_id}")
    return volume


def find_plugin(snapshot: Snapshot, plugin_id: str) -> PluginRef:
    """Return the plugin with this ID. Raises NotFoundError, or ConflictError if the ID is ambiguous."""
    matches = [plugin for plugin in plugin_refs(snapshot) if plugin.id == plugin_id]
    if not matches:
        raise NotFoundError(
            f'no CSI plugin named "{plugin_id}": run its job first, and check `nomadpy plugin status`'
        )
    if len(matches) > 1:
        raise ConflictError(
            f'jobs in more than one namespace declare CSI plugin "{plugin_id}": stop all but one'
        )
    return matches[0]


def plugin_view(snapshot: Snapshot, plugin: PluginRef) -> CSIPlugin:
    """Return a plugin without its allocations."""
    control = controllers(snapshot, plugin)
    candidates = (node_instance(snapshot, node, plugin) for node in snapshot.csi_plugin_nodes())
    nodes = [instance for instance in candidates if instance is not None]
    jobs = [
        job
        for job in snapshot.csi_plugin_jobs()
        if job.namespace == plugin.namespace
        and any(block.id == plugin.id for _, block in plugin_blocks(job))
    ]
    instances = (*control, *nodes)
    return CSIPlugin(
        id=plugin.id,
        namespace=plugin.namespace,
        provider=_attribute(instances, PROVIDER_ATTRIBUTE.format(plugin.id)),
        version=_attribute(instances, VERSION_ATTRIBUTE.format(plugin.id)),
        controller_required=has_controller_job(jobs, plugin)
        and any(instance.info.requires_controller_plugin for instance in instances),
        controllers=_by_node(control),
        nodes=_by_node(nodes),
        controllers_healthy=sum(instance.healthy for instance in control),
        controllers_expected=_expected(snapshot, jobs, plugin, "controller"),
        nodes_healthy=sum(instance.healthy for instance in nodes),
        nodes_expected=_expected(snapshot, jobs, plugin, "node"),
        create_index=min((job.create_index for job in jobs), default=0),
        modify_index=max((row.modify_index for row in jobs), default=0),
        create_time=min((job.submit_time for job in jobs), default=0),
        modify_time=max((job.submit_time for job in jobs), default=0),
    )


def plugin_stub(plugin: CSIPlugin) -> CSIPluginListStub:
    """Return a plugin's row in a list."""
    return CSIPluginListStub(**{n: getattr(plugin, n) for n in CSIPluginListStub.__struct_fields__})


def attachment_status(snapshot: Snapshot, row: Attachment) -> AttachmentStatus:
    """Return an attachment's state, and what it is waiting for."""
    step = decide(snapshot, row)
    failed = f" (last error: {row.error})" if row.error and step.reason else ""
    return AttachmentStatus(
        node_id=row.node_id,
        node_name=node_name(snapshot, row.node_id),
        state=row.state,
        alloc_ids=list(dict.fromkeys(claim.alloc_id for claim in row.claims)),
        waiting_for=step.reason + failed,
        resolution=step.resolution,
    )


def volume_view(snapshot: Snapshot, volume: StoredVolume, plugin: CSIPlugin) -> CSIVolume:
    """Return a volume with its claims and its plugin's health, and without its secrets."""
    rows = snapshot.csi_attachments(*volume.key)
    granted = [claim for row in rows for claim in row.granted]
    alloc_ids = dict.fromkeys(claim.alloc_id for row in rows for claim in row.claims)
    problem = _unschedulable(volume, plugin)
    return CSIVolume(
        **spec_fields(volume),
        access_mode=granted[0].access_mode if granted else "",
        attachment_mode=granted[0].attachment_mode if granted else "",
        read_allocs={claim.alloc_id: None for claim in granted if not claim.writes},
        write_allocs={claim.alloc_id: None for claim in granted if claim.writes},
        allocations=[
            alloc_stub(alloc) for alloc_id in alloc_ids if (alloc := snapshot.alloc(alloc_id))
        ],
        schedulable=not problem,
        status_description=problem,
        provider=plugin.provider,
        provider_version=plugin.version,
        controller_required=needs_controller(volume, plugin),
        controllers_healthy=plugin.controllers_healthy,
        controllers_expected=plugin.controllers_expected,
        nodes_healthy=plugin.nodes_healthy,
        nodes_expected=plugin.nodes_expected,
        attachments=[attachment_status(snapshot, row) for row in rows],
    )


def needs_controller(volume: StoredVolume, plugin: CSIPlugin) -> bool:
    """Whether the volume is unusable without a healthy controller."""
    is_advertised = any(info.requires_controller_plugin for info in (plugin.nodes or {}).values())
    return plugin.controller_required or (is_advertised and not volume.node_only)


def volume_stub(volume: CSIVolume) -> CSIVolumeListStub:
    """Return a volume's row in a list."""
    fields = asdict(volume)
    return CSIVolumeListStub(
        **{name: fields[name] for name in CSIVolumeListStub.__struct_fields__ if name in fields},
        current_readers=len(volume.read_allocs or ()),
        current_writers=len(volume.write_allocs or ()),
    )


def _unschedulable(volume: StoredVolume, plugin: CSIPlugin) -> str:
    if volume.deleting:
        return "its deletion has not finished: run `nomadpy volume delete` again"
    if needs_controller(volume, plugin) and not plugin.controllers_healthy:
        return f'plugin "{plugin.id}" has no healthy controller'
    return "" if plugin.nodes_healthy else f'plugin "{plugin.id}" has no healthy node'


def _expected(snapshot: Snapshot, jobs: list[Job], plugin: PluginRef, kind: str) -> int:
    total = 0
    for job in jobs:
        for group, block in plugin_blocks(job):
            if job.stop or block.id != plugin.id or block.type not in (kind, "monolith"):
                continue
            if job.type == "system":
                allocs = snapshot.allocs_by_job(job.namespace, job.id)
                total += sum(a.task_group == group.name and not terminal(a) for a in allocs)
            else:
                total += group.count
    return total


def _by_node(instances: Iterable[Instance]) -> dict[str, CSIInfo]:
    return {instance.node.id: instance.info for instance in instances}


def _attribute(instances: Iterable[Instance], name: str) -> str:
    return next(
        (text for instance in instances if (text := (instance.node.attributes or {}).get(name))), ""
    )
