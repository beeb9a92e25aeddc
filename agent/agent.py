"""Start and stop the client's components in order."""

from __future__ import annotations

import asyncio
import functools
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from nomadpy import __version__
from nomadpy.agent.access import TokenCheck
from nomadpy.agent.alloc_dir.disk_migration import DiskMigration
from nomadpy.agent.alloc_dir.task_dir import HostDirectories, TaskDirectories
from nomadpy.agent.alloc_sync import AllocSync
from nomadpy.agent.artifact.fetch import Fetcher
from nomadpy.agent.backups.tasks import PolicyTasks
from nomadpy.agent.consul.external import ExternalConsul
from nomadpy.agent.csi.host import PluginHost
from nomadpy.agent.csi.node import NodeCSI
from nomadpy.agent.dependencies.data_disk import DataDisk
from nomadpy.agent.dependencies.monitor import DependencyMonitor
from nomadpy.agent.devices.manager import Devices
from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.endpoints import RESTORE_WAIT_S, Endpoints, Registry, RetainedLogs, TaskLogs
from nomadpy.agent.fencing.base import Watchdogs
from nomadpy.agent.fencing.host import HostWatchdogs
from nomadpy.agent.garbage_collector import GarbageCollector
from nomadpy.agent.hooks.disk_limit import FULL_PERCENT, DiskLimitHook
from nomadpy.agent.hooks.order import HookOrder, standard_hooks
from nomadpy.agent.hooks.services import NodeServices
from nomadpy.agent.hooks.volume_mounts import uses
from nomadpy.agent.images.node import NodeImages
from nomadpy.agent.images.releases import ReleaseImages
from nomadpy.agent.node.capacity import with_compute_for
from nomadpy.agent.node.container_files import ContainerFiles
from nomadpy.agent.node.events import NodeEvents
from nomadpy.agent.node.grants import GrantsHook
from nomadpy.agent.node.metadata import Metadata
from nomadpy.agent.node.pressure import Pressure
from nomadpy.agent.node.registration import Fingerprint, Registration, load_identity
from nomadpy.agent.orphans.sweep import OrphanSweep
from nomadpy.agent.orphans.volume_guard import wait_for_stale_writers
from nomadpy.agent.protection.guard import MemoryGuard
from nomadpy.agent.proxy.listen_addresses import peer_attribute
from nomadpy.agent.rpc_registry import AfterRestore, UntilStop
from nomadpy.agent.run_files.hook import RunFilesHook
from nomadpy.agent.run_files.results import ResultCollector
from nomadpy.agent.run_files.store import RunFileStore
from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.observers import TaskObserver
from nomadpy.agent.servers.home_cluster import HomeCluster
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.agent.services.addresses import allowed_networks
from nomadpy.agent.services.certificates import Credentials, NodeProof, ServerCredentials
from nomadpy.agent.services.checks import Checks
from nomadpy.agent.services.cluster_reads import ClusterReads
from nomadpy.agent.services.node_identity import NodeIdentityToken
from nomadpy.agent.services.registrations import ServiceReports
from nomadpy.agent.settings import AgentConfig
from nomadpy.agent.state.local_state import LocalState, NodeIdentity, SQLiteState
from nomadpy.agent.template.task_templates import TemplateParts
from nomadpy.agent.template.watches import Watches
from nomadpy.agent.template.worker_client import ProcessRenderer, Renderer
from nomadpy.agent.vault.api_hook import VaultApiHook, VaultListeners
from nomadpy.agent.vault.session import SessionParts
from nomadpy.agent.vault.task_vaults import Connect, TaskVaults
from nomadpy.agent.volumes.backups.cluster_settings import BackupSettings
from nomadpy.agent.volumes.backups.repository_lock import RepositoryLock
from nomadpy.agent.volumes.backups.tasks import BackupTasks
from nomadpy.agent.volumes.conflicts.guard import VolumeGuard
from nomadpy.agent.volumes.conflicts.hook import VolumeConflictHook
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.agent.volumes.moving.endpoints import serve_moving
from nomadpy.agent.volumes.replication import Replication
from nomadpy.config import client_options
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.hcl.durations import format_duration
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import NodeReply
from nomadpy.models.cluster.machines import MACHINE_ATTRIBUTE
from nomadpy.models.cluster.settings import APPLIED_ATTRIBUTE, LOCAL
from nomadpy.models.jobs.job import find_group
from nomadpy.models.network.overlay import NAT_ATTRIBUTE
from nomadpy.models.nodes.node import (
    FEATURES,
    FEATURES_ATTRIBUTE,
    KILL_TIMEOUT_ATTRIBUTE,
    PRESSURE_ATTRIBUTE,
    VERSION_ATTRIBUTE,
    Node,
    NodeReservedMemoryResources,
    NodeReservedResources,
)
from nomadpy.models.nodes.stats import HostStats
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import client, csi, machines
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy

log = logs.get(__name__)

MAX_SHUTDOWN_DELAY_S = 30
DISK_OPTION = "ephemeral_disk.enforce"
CHECKS_ALLOWED = "service_checks.allow"
ADDRESS_ATTRIBUTE = "unique.network.ip-address"


class Overrides(msgspec.Struct, frozen=True, kw_only=True):
    """Replacements for the parts that touch the host, as in the simulator. None selects the real one."""

    state: LocalState | None = None
    directories: TaskDirectories | None = None
    credentials: Credentials | None = None
    renderer: Renderer | None = None
    connect_vault: Connect | None = None
    csi_host: PluginHost | None = None
    watchdogs: Watchdogs | None = None
    disk_migration: type[DiskMigration] | None = None


class Extensions(msgspec.Struct, frozen=True, kw_only=True):
    """What the daemon connects to a client.

    servers: updated with addresses from heartbeats. more_hooks: run after the standard hooks. inside: see agent/services/probes.py.
    """

    servers: ServerList | None = None
    more_hooks: HookOrder | None = None
    devices: Devices | None = None
    inside: Callable[[str], str] = lambda _: ""
    local_addresses: Callable[[], list[str]] = list
    observers: Sequence[TaskObserver] = ()
    before_removal: Callable[[Allocation, int], Awaitable[None]] | None = None
    retained_logs: RetainedLogs | None = None
    on_reply: Callable[[NodeReply], None] = lambda _: None
    vault_listeners: Callable[[], VaultListeners] | None = None
    memory: MemoryGuard | None = None


class Agent:
    """A client. `run` serves until canceled; workloads keep running afterward unless configured otherwise."""

    def __init__(
        self,
        config: AgentConfig,
        *,
        caller: Caller,
        drivers: Mapping[str, Driver],
        fingerprint: Fingerprint,
        host_stats: Callable[[], Awaitable[HostStats]],
        task_logs: TaskLogs,
        clock: Clock,
        entropy: Entropy,
        extensions: Extensions | None = None,
        overrides: Overrides | None = None,
    ) -> None:
        """caller: connects to the servers. Raises OSError if a directory is unusable."""
        extensions, overrides = extensions or Extensions(), overrides or Overrides()
        self.config = config
        self._caller = caller
        self._clock = clock
        self._entropy = entropy
        self._drivers = drivers
        self._host_stats = host_stats
        self._on_reply = extensions.on_reply
        self.memory = extensions.memory
        self._is_stopping = False
        self.loaded = asyncio.Event()
        self._attributes_by_source: dict[str, dict[str, str]] = {}
        if config.machine:
            self._attributes_by_source["machine"] = {MACHINE_ATTRIBUTE: config.machine}
        # A development agent's state is thrown away with it.
        self._state = overrides.state or SQLiteState(
            Path(config.data_dir) / "client.db", fsync=not config.destroy_on_exit
        )
        self._directories = overrides.directories or HostDirectories(Path(config.alloc_dir))
        self._has_disk = isinstance(self._directories, HostDirectories)
        self._identity = NodeIdentity(id="", secret="")
        self._init_node(fingerprint, extensions.servers, extensions.local_addresses)
        self._init_storage(overrides.csi_host)
        self.devices = extensions.devices or Devices()
        signed = overrides.credentials or ServerCredentials(
            caller,
            self._proof,
            self._directories,
            clock,
            entropy,
            certificates=config.task_certificates,
            wait_s=config.credentials_wait_s,
        )
        self._init_services(signed, extensions.inside)
        self._init_templates(signed, overrides.renderer, overrides.connect_vault)
        self._vault_listeners = extensions.vault_listeners
        hooks = self._standard_hooks(signed, overrides.disk_migration or DiskMigration)
        self.disk_limits = next(hook for hook in hooks.allocs if isinstance(hook, DiskLimitHook))
        hooks = hooks if extensions.more_hooks is None else hooks.then(extensions.more_hooks)
        self._events = NodeEvents(caller, self.credentials)
        orphans = self._orphan_sweep(hooks)
        results = ResultCollector(self._run_files, self._state, self._directories.root)
        context = RunnerContext(
            drivers=drivers,
            directories=self._directories,
            reads=ClusterReads(caller, signed),
            state=self._state,
            clock=clock,
            entropy=entropy,
            node=lambda: self.registration.node,
            region=config.region,
            max_kill_timeout_s=config.max_kill_timeout_s,
            limits_imported_jobs=config.limits_imported_jobs,
            hooks=hooks,
            guard_volumes=partial(wait_for_stale_writers, orphans) if orphans else None,
            unhealthy_check=self.services.unhealthy,
            exhausted_check=self.services.exhausted,
            observers=extensions.observers,
            before_removal=extensions.before_removal,
            image_archive=self.images.archive,
            registry_login=self.images.login,
            results=results if self._has_disk else None,
            watchdogs=overrides.watchdogs or self._host_watchdogs(),
        )
        self._departing = context.departing
        self._init_allocations(context, orphans, task_logs, extensions.retained_logs)

    def _init_node(
        self,
        fingerprint: Fingerprint,
        servers: ServerList | None,
        local_addresses: Callable[[], list[str]],
    ) -> None:
        config = self.config
        self.tokens = TokenCheck(
            self._caller,
            self._state,
            self._clock,
            enabled=config.acl_enabled,
            ttl_s=config.acl_token_ttl_s,
        )
        self.home = HomeCluster(self._state)
        self.registration = Registration(
            self._caller,
            fingerprint,
            self._describe,
            self._clock,
            self._entropy,
            region=config.region,
            servers=servers,
            fingerprint_interval_s=config.fingerprint_interval_s,
            on_reply=self._on_server_reply,
            introduction=config.intro_token,
            home=self._home,
            local_addresses=local_addresses,
        )
        self.identity = NodeIdentityToken(
            self._caller, self._clock, self.credentials, self.registration.registered
        )
        self._full_percent = (config.pressure.disk if config.pressure else 0.0) or FULL_PERCENT
        self.container_files = ContainerFiles(
            self._drivers, self._clock, config.alloc_dir, self._full_percent
        )
        self._pressure = (
            None
            if config.pressure is None
            else Pressure(
                config.pressure,
                self._host_stats,
                self._changed,
                self.container_files.separate_percent,
            )
        )
        self.dependencies = DependencyMonitor(self._clock, self._dependencies_changed)
        self.dependencies.add_from(self._drivers.values())
        if self._has_disk:
            disk = DataDisk([config.data_dir, config.alloc_dir, config.host_volumes_dir])
            self.dependencies.add(*disk.dependencies())
        self.metadata = Metadata(config.meta, self._state, self._changed)

    def _init_storage(self, csi_host: PluginHost | None) -> None:
        config = self.config
        self._enforce_sizes = client_options.ENFORCE_VOLUMES.read(config.options)
        self.volumes = HostVolumes(
            self._state,
            volumes_dir=config.host_volumes_dir,
            plugin_dir=config.host_volume_plugin_dir,
            node_pool=config.node_pool,
            node_id=lambda: self._identity.id,
            static=config.host_volumes,
            changed=self._changed,
            clock=self._clock,
            users=self._users_of_volume,
            namespace_of=lambda alloc_id: self.sync.runners[alloc_id].alloc.namespace,
            enforce_sizes=self._enforce_sizes,
        )
        self._volume_guard: VolumeGuard = VolumeGuard(
            config,
            self.volumes,
            self._caller,
            self._clock,
            credentials=self.credentials,
            list_backups=lambda volume: self._backups.of(volume),
            publish=partial(self.publish_attributes, "volume conflicts"),
        )
        self._replication = Replication(
            config,
            self._caller,
            self.volumes,
            self._runners_using,
            self.publish_attributes,
            self._volume_guard,
        )
        publish = functools.partial(self.publish_attributes, "volume backups")
        self._backup_settings = BackupSettings(self._caller, self.credentials, publish)
        self._backups = BackupTasks(
            config.volume_backups or VolumeBackupsBlock(),
            self.volumes,
            cache_dir=Path(config.data_dir) / "restic-cache",
            users=self._runners_using,
            publish=publish if config.volume_backups else self._backup_settings.on_attributes,
            lock=RepositoryLock(self._caller, self.credentials, self._entropy).hold,
            captures=lambda: self._replication.captures,
            guard=self._volume_guard,
        )
        if config.volume_backups:
            self._attributes_by_source["cluster settings"] = {APPLIED_ATTRIBUTE: LOCAL}
        self.csi = NodeCSI(
            self._caller,
            csi_host or PluginHost(),
            sockets_dir=str(Path(config.data_dir) / "csi"),
            mounts_dir=config.csi_dir or str(Path(config.data_dir).parent / "csi"),
            credentials=self.credentials,
            allocations=lambda: self.sync,
            changed=self._changed,
            clock=self._clock,
            entropy=self._entropy,
        )
        self.images = NodeImages(
            self._caller, Path(config.data_dir) / "images", self._clock, self.credentials
        )
        self._run_files = RunFileStore(self._caller, self.images, self._clock, self.credentials)
        self.backup_policy = PolicyTasks(
            self._caller,
            self.credentials,
            Path(config.data_dir) / "restore-test",
            self._backups.open_repository,
            lambda alloc_id: self.sync.runners.get(alloc_id),
            self._backups.await_settings,
        )
        self.images.backups = partial(self._backups.for_images, self.images.blobs)

    def _init_services(self, signed: Credentials, inside: Callable[[str], str]) -> None:
        config = self.config
        self._reports = ServiceReports(
            self._caller,
            self._proof,
            self._entropy,
            registered=self.registration.registered,
            settled=self.settled,
        )
        allowed = allowed_networks(",".join(client_options.CHECKS_ALLOWED.read(config.options)))
        self._consul = consul = self._external_consul(signed)
        self.services = NodeServices(
            self._reports,
            Checks(self._clock, self._entropy, allowed, inside, confine=config.artifacts.confine),
            self._clock,
            self.host_ip,
            consul.registrar if consul else None,
        )

    def _init_templates(
        self, signed: Credentials, renderer: Renderer | None, connect_vault: Connect | None
    ) -> None:
        config = self.config
        sessions = SessionParts(
            sign=signed.named_identity,
            directories=self._directories,
            clock=self._clock,
            entropy=self._entropy,
            poll_s=config.templates.vault_poll_s,
        )
        self._vaults = TaskVaults(config.vault, sessions, self.publish_attributes, connect_vault)
        self._templates = TemplateParts(
            vault=self._vaults.reader,
            has_builtin_vault=lambda task: bool(self._vaults.cluster_of(task).builtin),
            consul=self._consul.reader if self._consul else None,
            settings=config.templates,
            watches=Watches(config.templates, self._entropy),
            renderer=renderer or ProcessRenderer(),
            directories=self._directories,
            clock=self._clock,
            entropy=self._entropy,
        )

    def _standard_hooks(self, signed: Credentials, migration: type[DiskMigration]) -> HookOrder:
        config = self.config
        disk_rule = client_options.ENFORCE_DISKS.read(config.options).lower()
        vault_api = None
        if self._vault_listeners is not None and config.vault:
            vault_api = VaultApiHook(
                self._vault_listeners,
                self._vaults,
                self._templates,
                signed,
                lambda: self._identity.secret,
            )
        return standard_hooks(
            credentials=signed,
            devices=self.devices,
            directories=self._directories,
            migration=migration(self._caller, self._directories, lambda: self._identity),
            node=lambda: self.registration.node,
            clock=self._clock,
            grants=GrantsHook(self._caller, self.credentials, lambda: self.registration.node),
            run_files=RunFilesHook(self._run_files) if self._has_disk else None,
            volume_conflicts=VolumeConflictHook(self._volume_guard),
            disk_enforced=disk_rule not in ("0", "false", "pressure"),
            disk_evict_percent=self._full_percent if disk_rule == "pressure" else 0.0,
            volumes=self.volumes.meter,
            containers=self.container_files,
            volume_stop_percent=self._full_percent if self._enforce_sizes else 0.0,
            host_stats=self._host_stats,
            services=self.services,
            artifacts=Fetcher(
                config.artifacts,
                self._clock,
                Path(config.data_dir) / "artifacts" if config.data_dir else None,
            ),
            templates=self._templates,
            vaults=self._vaults,
            vault_api=vault_api,
            consul=self._consul.hook if self._consul else None,
            csi=self.csi,
            drivers=self._drivers,
        )

    def _init_allocations(
        self,
        context: RunnerContext,
        orphans: OrphanSweep | None,
        task_logs: TaskLogs,
        retained_logs: RetainedLogs | None,
    ) -> None:
        config = self.config
        self.sync: AllocSync = AllocSync(
            context,
            self._caller,
            self._proof,
            self.registration.silence_s,
            self.registration.registered,
            self.registration.request_reregistration,
            self.registration.request_heartbeat,
            orphans.removed if orphans else lambda *_: None,
        )
        self._garbage = GarbageCollector(
            self.sync, self._directories, self._clock, config.garbage, orphans
        )
        self._endpoints = Endpoints(
            self.sync,
            self._garbage,
            self.metadata,
            self._clock,
            host_stats=self._host_stats,
            alloc_root=self._directories.root,
            logs=task_logs,
            retained_logs=retained_logs,
            remote_exec=config.remote_exec,
            devices=self.devices,
            identity=self.identity,
            checks=self.services.statuses,
            tokens=self.tokens,
        )

    def _host_watchdogs(self) -> HostWatchdogs | None:
        if not isinstance(self._directories, HostDirectories):
            return None
        return HostWatchdogs(Path(self.config.data_dir) / "leases", self._directories.root)

    def _orphan_sweep(self, hooks: HookOrder) -> OrphanSweep | None:
        """A simulated client has no host to sweep."""
        if not isinstance(self._directories, HostDirectories):
            return None
        return OrphanSweep(
            self._directories,
            self._drivers,
            {hook.name: hook for hook in hooks.allocs},
            lambda: self.sync.runners,
            partial(self._events.emit, "Driver"),
        )

    def _external_consul(self, credentials: Credentials) -> ExternalConsul | None:
        if self.config.external_consul is None:
            return None
        return ExternalConsul(
            self.config.external_consul,
            credentials,
            self._directories,
            self._clock,
            self._entropy,
            state_dir=Path(self.config.data_dir),
            node_id=lambda: self._identity.id,
            shares_token=self.config.templates.use_client_consul_token,
            is_running=lambda alloc_id: (
                self.holds(alloc_id) and not self.sync.runners[alloc_id].is_terminal
            ),
            publish=lambda attributes: self.publish_attributes("external consul", attributes),
        )

    # -- public interface --------------------------------------------------------------------------

    @property
    def node_id(self) -> str:
        """The node's ID, or "" until `run` has loaded it."""
        return self._identity.id

    def credentials(self) -> tuple[str, str]:
        """The node's ID and secret, or ("", "") until `run` has loaded them."""
        return self._identity.id, self._identity.secret

    @property
    def caller(self) -> Caller:
        """The connection to the servers."""
        return self._caller

    async def withdraw(self) -> dict[int, list[str]]:
        """Stop starting tasks and deregister their services, permanently. Returns allocation IDs by `shutdown_delay` in seconds."""
        self._departing.set()
        await self.services.withdraw()
        by_delay: dict[int, list[str]] = {}
        for alloc_id, runner in self.sync.runners.items():
            group = find_group(runner.alloc.job, runner.alloc.task_group)
            if group is not None and not runner.is_terminal:
                longest_ns = max((task.shutdown_delay for task in group.tasks or ()), default=0)
                delay_s = math.ceil(((group.shutdown_delay or 0) + longest_ns) / 1e9)
                by_delay.setdefault(min(delay_s, MAX_SHUTDOWN_DELAY_S), []).append(alloc_id)
        return by_delay

    def holds(self, alloc_id: str) -> bool:
        """Whether the allocation is on this node."""
        return alloc_id in self.sync.runners

    def register_endpoints(self, registry: Registry) -> None:
        """Register this node's RPC handlers."""
        self._endpoints.register(registry)
        registry.register(machines.NODE_MACHINE, self.registration.report_machine)
        self.images.serve(registry)
        self._run_files.serve(registry)
        docker = self._drivers.get("docker")
        ReleaseImages(self.images, docker).serve(registry)
        # Before the agent has restored its state, every volume looks absent and unused.
        restored = AfterRestore(registry, self.sync.restored, RESTORE_WAIT_S)
        self.volumes.serve(restored)
        restored.register(client.ACCEPT_VOLUME, self._volume_guard.accept)
        running = UntilStop(restored, lambda: self._is_stopping)
        self._backups.serve(running)
        self._replication.serve(running)
        serve_moving(
            running, docker, self.volumes, lambda: self._replication.captures, self._volume_guard
        )
        self.backup_policy.serve(running)
        registry.register(csi.CONTROLLER, self.csi.call_controller)
        registry.register(csi.UNMOUNT, self.csi.mounts.release)
        registry.register(csi.EXPAND, self.csi.mounts.expand)

    def publish_attributes(self, part: str, attributes: dict[str, str]) -> None:
        """Replace the node attributes published by a component that runs alongside the agent."""
        if self._attributes_by_source.get(part, {}) != attributes:
            self._attributes_by_source[part] = attributes
            self._changed()

    def stats(self) -> dict[str, str]:
        """Return stats for `/v1/agent/self`, with Go-formatted durations. The caller adds the known servers."""
        registration = self.registration
        return {
            "node_id": self.node_id,
            "num_allocations": str(len(self.sync.runners)),
            "heartbeat_ttl": format_duration(round(registration.heartbeat_ttl_s * 1e9)),
            "last_heartbeat": format_duration(round(registration.contact_age_s() * 1e9)),
        }

    # -- lifecycle ---------------------------------------------------------------------------------

    async def run(self) -> None:
        """Restore earlier allocations, join the cluster, and serve until canceled."""
        try:
            await self._load()
            self.loaded.set()
            async with asyncio.TaskGroup() as group:
                group.create_task(self.volumes.run(), name="host-volumes")
                group.create_task(self.volumes.meter.run(), name="host-volume-usage")
                group.create_task(self._replication.run(), name="volume-replicas")
                group.create_task(self.devices.run(self._changed), name="devices")
                group.create_task(self._templates.watches.run(), name="template inputs")
                group.create_task(self._vaults.run(), name="vault")
                group.create_task(self.sync.run(), name="alloc-sync")
                # Do not register until the node's allocations and resources are known.
                await self.sync.restored.wait()
                await self.volumes.until_restored()
                group.create_task(self._volume_guard.run(), name="volume-conflicts")
                await self.devices.ready()
                if self._pressure is not None:
                    await self._pressure.look()
                if self.memory is not None:
                    await self.memory.check(self._allocated_mb)
                    group.create_task(
                        self.memory.run(self._allocated_mb, self._changed), name="memory-guard"
                    )
                self.registration.refresh()
                if self._pressure is not None:
                    group.create_task(self._pressure.run(), name="pressure")
                group.create_task(self.registration.run(), name="registration")
                group.create_task(self.dependencies.run(), name="dependencies")
                group.create_task(self.identity.run(), name="node-identity")
                group.create_task(self._garbage.run(), name="garbage")
                group.create_task(self._events.run(self.registration.registered), name="events")
                group.create_task(self.images.run(), name="images")
                group.create_task(self.backup_policy.run(), name="backup-policy")
                if self.config.volume_backups:
                    group.create_task(self._backups.run(), name="volume-backups")
                else:
                    group.create_task(self._backup_settings.run(self._backups), name="settings")
                group.create_task(self.services.run(), name="services")
                if self._consul is not None:
                    group.create_task(self._consul.run(), name="consul")
                try:
                    await asyncio.Event().wait()
                finally:
                    self._is_stopping = True  # This precedes the cancellation of the group's tasks.
        finally:
            await self._close()

    async def _load(self) -> None:
        self._identity = await load_identity(self._state, self._entropy)
        await self.tokens.load()
        await self.home.load()
        if self._consul is not None:
            await self._consul.tokens.load()
        await self.metadata.load()
        self.registration.identify(self._identity)
        await self.volumes.load()
        await self.registration.fingerprint_host()
        await self._replication.load()
        log.info("agent starting", node_id=self.node_id, name=self.config.name)

    async def _close(self) -> None:
        if self.config.destroy_on_exit:
            async with asyncio.TaskGroup() as group:
                for alloc_id, runner in self.sync.runners.items():
                    group.create_task(runner.kill_now(), name=f"destroy {alloc_id}")
        if self._consul is not None:
            await self._consul.close(deregister=self.config.destroy_on_exit)
        await self._templates.renderer.close()
        await self.devices.close()
        for driver in self._drivers.values():
            await driver.close()
        await self._state.close()
        log.info("agent stopped", node_id=self.node_id)

    # -- node description --------------------------------------------------------------------------

    def _describe(self, fingerprint: Node) -> Node:
        config = self.config
        # The fingerprint has checked which of the configured volumes exist.
        static = (
            config.host_volumes if fingerprint.host_volumes is None else fingerprint.host_volumes
        )
        described = msgspec.structs.replace(
            fingerprint,
            id=self._identity.id,
            name=config.name,
            datacenter=config.datacenter,
            node_class=config.node_class,
            node_pool=config.node_pool,
            http_addr=config.http_addr,
            tls_enabled=config.tls_enabled,
            meta=dict(self.metadata.merged),
            reserved_resources=self._reserved(),
            attributes={
                **(fingerprint.attributes or {}),
                **self.volumes.attributes(),
                **self.csi.plugins.attributes(),
                **peer_attribute(
                    config.options,
                    (fingerprint.attributes or {}).get(NAT_ATTRIBUTE)
                    or (fingerprint.attributes or {}).get(ADDRESS_ATTRIBUTE, ""),
                ),
                **{
                    name: value
                    for attributes in self._attributes_by_source.values()
                    for name, value in attributes.items()
                },
                VERSION_ATTRIBUTE: __version__,
                FEATURES_ATTRIBUTE: FEATURES,
                **(
                    {KILL_TIMEOUT_ATTRIBUTE: f"{config.max_kill_timeout_s:g}"}
                    if config.limits_imported_jobs
                    else {}
                ),
                **self._full(),
            },
            host_volumes={**static, **self.volumes.offered()},
            csi_controller_plugins=self.csi.plugins.reported("controller"),
            csi_node_plugins=self.csi.plugins.reported("node"),
            node_max_allocs=config.node_max_allocs,
            links=fingerprint.links or {},
            node_resources=self.devices.on_node(fingerprint.node_resources),
        )
        described = self.dependencies.describe(described)
        runners = self.sync.runners.values()
        return with_compute_for(described, [r.alloc for r in runners if not r.is_terminal])

    def _reserved(self) -> NodeReservedResources:
        if not (self.memory and self.memory.platform_mb):
            return self.config.reserved
        memory = NodeReservedMemoryResources(memory_mb=self.memory.platform_mb)
        return msgspec.structs.replace(self.config.reserved, memory=memory)

    def _allocated_mb(self) -> int:
        held = (
            r.alloc.allocated_resources for r in self.sync.runners.values() if not r.is_terminal
        )
        return sum(t.memory.memory_mb for each in held if each for t in (each.tasks or {}).values())

    def _full(self) -> dict[str, str]:
        text = self._pressure.text if self._pressure is not None else ""
        return {PRESSURE_ATTRIBUTE: text} if text else {}

    def _changed(self) -> None:
        self.registration.refresh()

    def _dependencies_changed(self) -> None:
        # The last fingerprint of a driver that has recovered may be from its outage.
        self.registration.request_fingerprint()
        self._changed()

    async def _on_server_reply(self, reply: NodeReply) -> None:
        self._reports.hear(reply.services)
        self._on_reply(reply)
        self._backup_settings.on_heartbeat(reply.settings_index)
        try:
            await self.tokens.set_enabled(reply.access_control)
            await self.home.hear(reply.cluster_id)
        except OSError as error:
            # The next response reports it again.
            log.error("failed to store cluster information from servers", error=str(error))

    def host_ip(self) -> str:
        """The node's address; "" before it is known."""
        return (self.registration.node.attributes or {}).get(ADDRESS_ATTRIBUTE, "")

    def settled(self) -> bool:
        """Whether every restored allocation has reported its services."""
        return self.sync.restored.is_set() and all(
            runner.is_terminal or not runner.resumed or self.services.has_reported(alloc_id)
            for alloc_id, runner in self.sync.runners.items()
        )

    def _home(self) -> str:
        runners = self.sync.runners.values()
        return self.home.id if any(not runner.is_terminal for runner in runners) else ""

    def _users_of_volume(self, name: str) -> list[str]:
        runners = self.sync.runners.items()
        return [
            alloc_id
            for alloc_id, runner in runners
            if not runner.is_terminal and uses(runner.alloc, name)
        ]

    def _runners_using(self, volume: str) -> list[AllocRunner]:
        return [self.sync.runners[user] for user in self._users_of_volume(volume)]

    def _proof(self) -> NodeProof:
        return NodeProof(node_id=self._identity.id, secret_id=self._identity.secret)
