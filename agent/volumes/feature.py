"""Register host volumes, with their replicas and backups."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from nomadpy.agent.core_agent import CoreAgent
from nomadpy.agent.csi.mounts import NodeMounts
from nomadpy.agent.drivers.base import ListsChanges
from nomadpy.agent.hooks.volume_mounts import uses
from nomadpy.agent.rpc_registry import Registry
from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.agent.task_env import group_of
from nomadpy.agent.volumes.backups.cluster_settings import BackupSettings
from nomadpy.agent.volumes.backups.repository_lock import RepositoryLock
from nomadpy.agent.volumes.backups.tasks import BackupTasks
from nomadpy.agent.volumes.conflicts.guard import VolumeGuard
from nomadpy.agent.volumes.conflicts.hook import VolumeConflictHook
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.agent.volumes.inspection import VolumeInspector
from nomadpy.agent.volumes.mount_hook import VolumesHook
from nomadpy.agent.volumes.moving.endpoints import serve_moving
from nomadpy.agent.volumes.replication import Replication
from nomadpy.config import client_options
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import keeps_disk
from nomadpy.models.cluster.settings import APPLIED_ATTRIBUTE, LOCAL
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import client

if TYPE_CHECKING:
    from nomadpy.agent.volumes.backups.storage_relay import StorageRelay


class VolumeParts(NamedTuple):
    """The parts of this feature that others build on."""

    volumes: HostVolumes
    guard: VolumeGuard
    replication: Replication
    backups: BackupTasks


def register(agent: CoreAgent, csi_mounts: NodeMounts) -> VolumeParts:
    """Add the feature to a client, and return its parts."""
    settings = BackupSettings(
        agent.caller, agent.credentials, partial(agent.publish_attributes, "volume backups")
    )
    parts = _build(agent, settings)
    volumes = parts.volumes
    points = agent.extension_points
    points.volume_meter = volumes.meter
    points.hooks.task_mounts.append(VolumesHook(lambda: agent.registration.node, csi_mounts))
    points.hooks.task_mounts.append(VolumeConflictHook(parts.guard))
    points.before_fingerprint.append(volumes.load)
    points.after_fingerprint.append(parts.replication.load)
    points.tasks_at_start["host-volumes"] = volumes.run
    points.tasks_at_start["host-volume-usage"] = volumes.meter.run
    points.tasks_at_start["volume-replicas"] = parts.replication.run
    points.restore_gates.append(volumes.until_restored)
    points.tasks_after_restore["volume-conflicts"] = parts.guard.run
    points.tasks_after_restore["volume-copy-restores"] = parts.backups.run_copy_restores
    if agent.config.volume_backups:
        points.tasks_after_registration["volume-backups"] = parts.backups.run
    else:
        points.tasks_after_registration["settings"] = partial(settings.run, parts.backups)
    points.before_discard.append(partial(_keep_container_data, agent, volumes))
    points.before_removal.append(partial(_keep_abandoned_disk, volumes))
    points.on_reply.append(lambda reply: settings.on_heartbeat(reply.settings_index))
    points.node_descriptions.append(partial(_describe, agent, volumes))
    points.endpoints.append(partial(_serve, agent, parts))
    return parts


def _build(agent: CoreAgent, settings: BackupSettings) -> VolumeParts:
    config = agent.config
    volumes = HostVolumes(
        agent.state,
        volumes_dir=config.host_volumes_dir,
        plugin_dir=config.host_volume_plugin_dir,
        node_pool=config.node_pool,
        node_id=lambda: agent.node_id,
        static=config.host_volumes,
        changed=agent.registration.refresh,
        clock=agent.clock,
        users=lambda name: [runner.alloc.id for runner in _users(agent, name)],
        namespace_of=lambda alloc_id: agent.sync.runners[alloc_id].alloc.namespace,
        enforce_sizes=client_options.ENFORCE_VOLUMES.read(config.options),
    )
    guard: VolumeGuard = VolumeGuard(
        config,
        volumes,
        agent.caller,
        agent.clock,
        credentials=agent.credentials,
        list_backups=lambda volume: backups.of(volume),
        publish=partial(agent.publish_attributes, "volume conflicts"),
    )
    users = partial(_users, agent)
    replication = Replication(config, agent.caller, volumes, users, agent.publish_attributes, guard)
    publish = partial(agent.publish_attributes, "volume backups")
    backups = BackupTasks(
        config.volume_backups or VolumeBackupsBlock(),
        volumes,
        cache_dir=Path(config.data_dir) / "restic-cache",
        users=users,
        publish=publish if config.volume_backups else settings.on_attributes,
        lock=RepositoryLock(agent.caller, agent.credentials, agent.entropy).hold,
        captures=lambda: replication.captures,
        guard=guard,
        new_relay=partial(_new_relay, agent),
    )
    return VolumeParts(volumes, guard, replication, backups)


def _new_relay(agent: CoreAgent) -> StorageRelay:
    from nomadpy.agent.volumes.backups.storage_relay import StorageRelay

    return StorageRelay(agent.caller, agent.credentials, agent.entropy)


async def _keep_container_data(
    agent: CoreAgent, volumes: HostVolumes, alloc: Allocation, task: str, directories: list[str]
) -> None:
    from nomadpy.agent.volumes.container_data import set_aside_if_displaced

    drivers = {row.name: agent.drivers.get(row.driver) for row in group_of(alloc).tasks or ()}
    if isinstance(driver := drivers.get(task), ListsChanges):
        await set_aside_if_displaced(volumes, driver, alloc, task, directories)


async def _keep_abandoned_disk(volumes: HostVolumes, alloc: Allocation, root: Path) -> None:
    if keeps_disk(alloc):
        from nomadpy.agent.volumes.abandoned_disks import set_aside_if_abandoned

        await set_aside_if_abandoned(volumes, alloc, root)


def _users(agent: CoreAgent, volume: str) -> list[AllocRunner]:
    runners = agent.sync.runners.values()
    return [runner for runner in runners if not runner.is_terminal and uses(runner.alloc, volume)]


def _describe(agent: CoreAgent, volumes: HostVolumes, node: Node) -> Node:
    attributes = {**(node.attributes or {}), **volumes.attributes()}
    if agent.config.volume_backups:
        attributes[APPLIED_ATTRIBUTE] = LOCAL
    return msgspec.structs.replace(
        node, attributes=attributes, host_volumes={**(node.host_volumes or {}), **volumes.offered()}
    )


def _serve(agent: CoreAgent, parts: VolumeParts, registry: Registry) -> None:
    restored = agent.after_restore(registry)
    parts.volumes.serve(restored)
    restored.register(client.ACCEPT_VOLUME, parts.guard.accept)
    inspector = VolumeInspector(lambda: agent.registration.node, agent.clock)
    restored.register(client.INSPECT_VOLUME, inspector.inspect)
    running = agent.while_running(registry)
    parts.backups.serve(running)
    parts.replication.serve(running)
    docker = agent.drivers.get("docker")
    serve_moving(running, docker, parts.volumes, lambda: parts.replication.captures, parts.guard)
