"""Assemble the core of a client, and start and stop its components in order.

The core registers the node, runs its allocations and reports their status. It imports no feature: agent.py adds those.
"""

import asyncio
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
from nomadpy.agent.dependencies.data_disk import DataDisk
from nomadpy.agent.dependencies.monitor import DependencyMonitor
from nomadpy.agent.devices.manager import Devices
from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.endpoints import RESTORE_WAIT_S, Endpoints, RetainedLogs, TaskLogs
from nomadpy.agent.extension_points import ExtensionPoints, Step
from nomadpy.agent.fencing.base import Watchdogs
from nomadpy.agent.fencing.host import HostWatchdogs
from nomadpy.agent.garbage_collector import GarbageCollector
from nomadpy.agent.hooks.base import HookedTask, SetupError
from nomadpy.agent.hooks.disk_limit import FULL_PERCENT, DiskLimitHook
from nomadpy.agent.hooks.order import HookOrder, core_hooks
from nomadpy.agent.hooks.services import NodeServices
from nomadpy.agent.node.capacity import with_compute_for, without_host_cores
from nomadpy.agent.node.container_files import SHARED, ContainerFiles
from nomadpy.agent.node.events import NodeEvents
from nomadpy.agent.node.grants import GrantsHook
from nomadpy.agent.node.metadata import Metadata
from nomadpy.agent.node.outside_load import OutsideLoad, Use
from nomadpy.agent.node.pressure import Pressure
from nomadpy.agent.node.registration import Fingerprint, Registration, load_identity
from nomadpy.agent.orphans.sweep import OrphanSweep
from nomadpy.agent.orphans.volume_guard import wait_for_stale_writers
from nomadpy.agent.protection.guard import MemoryGuard
from nomadpy.agent.rpc_registry import AfterRestore, Registry, UntilStop
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.denied_users import DeniedUsers
from nomadpy.agent.runner.observers import TaskObserver
from nomadpy.agent.servers.home_cluster import HomeCluster
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.agent.services.addresses import allowed_networks
from nomadpy.agent.services.certificates import Credentials, NodeProof, ServerCredentials
from nomadpy.agent.services.checks import Checks
from nomadpy.agent.services.cluster_reads import ClusterReads
from nomadpy.agent.services.node_identity import NodeIdentityToken
from nomadpy.agent.services.registrations import ServiceReports
from nomadpy.agent.services.request_drain import RequestDrain
from nomadpy.agent.settings import AgentConfig
from nomadpy.agent.state.local_state import LocalState, NodeIdentity, SQLiteState
from nomadpy.agent.template.task_templates import TemplateParts
from nomadpy.agent.template.watches import Read, Watches
from nomadpy.agent.template.worker_client import ProcessRenderer, Renderer
from nomadpy.config import client_options
from nomadpy.hcl.durations import format_duration
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import NodeReply
from nomadpy.models.cluster.machines import MACHINE_ATTRIBUTE
from nomadpy.models.jobs.job import find_group
from nomadpy.models.nodes.node import (
    DISPOSABLE_ATTRIBUTE,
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
from nomadpy.rpc.methods import machines
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy

log = logs.get(__name__)

MAX_SHUTDOWN_DELAY_S = 30
CHECKS_ALLOWED = "service_checks.allow"
ADDRESS_ATTRIBUTE = "unique.network.ip-address"


class CoreOverrides(msgspec.Struct, frozen=True, kw_only=True):
    """Replacements for the parts that touch the host, as in the simulator. None selects the real one."""

    state: LocalState | None = None
    directories: TaskDirectories | None = None
    credentials: Credentials | None = None
    renderer: Renderer | None = None
    watchdogs: Watchdogs | None = None
    disk_migration: type[DiskMigration] | None = None


class CoreExtensions(msgspec.Struct, frozen=True, kw_only=True):
    """What the daemon connects to a client.

    servers: updated with addresses from heartbeats. more_hooks: run after the standard hooks. inside: see agent/services/probes.py.
    next_use: see OutsideLoad. Without it, the node reports no outside load.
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
    memory: MemoryGuard | None = None
    next_use: Callable[[], Awaitable[Use]] | None = None


class CoreAgent:
    """A client without features. `run` serves until canceled; workloads keep running afterward unless configured otherwise."""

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
        extensions: CoreExtensions | None = None,
        overrides: CoreOverrides | None = None,
    ) -> None:
        """caller: connects to the servers. Raises OSError if a directory is unusable."""
        extensions = extensions or CoreExtensions()
        overrides = overrides or CoreOverrides()
        self.config = config
        self._caller = caller
        self.clock = clock
        self.entropy = entropy
        self.drivers = drivers
        self._host_stats = host_stats
        self.extension_points = points = ExtensionPoints(on_reply=[extensions.on_reply])
        self.memory = extensions.memory
        self._is_stopping = False
        self.loaded = asyncio.Event()
        self._attributes_by_source: dict[str, dict[str, str]] = {}
        if config.machine:
            self._attributes_by_source["machine"] = {MACHINE_ATTRIBUTE: config.machine}
        if config.is_disposable:
            self._attributes_by_source["leaving"] = {DISPOSABLE_ATTRIBUTE: "true"}
        # A development agent's state is thrown away with it.
        self.state = overrides.state or SQLiteState(
            Path(config.data_dir) / "client.db", fsync=not config.destroy_on_exit
        )
        self._directories = overrides.directories or HostDirectories(Path(config.alloc_dir))
        self.has_disk = isinstance(self._directories, HostDirectories)
        self._identity = NodeIdentity(id="", secret="")
        self._outside_load = self._outside_load_monitor(extensions.next_use)
        self._init_node(fingerprint, extensions.servers, extensions.local_addresses)
        self.devices = extensions.devices or Devices()
        self.task_credentials = signed = overrides.credentials or ServerCredentials(
            caller,
            self._proof,
            self._directories,
            clock,
            entropy,
            certificates=config.task_certificates,
            wait_s=config.credentials_wait_s,
        )
        self._init_services(extensions.inside)
        self._init_templates(overrides.renderer)
        self._add_features()
        hooks = self._hooks(overrides.disk_migration or DiskMigration)
        hooks = hooks if extensions.more_hooks is None else hooks.then(extensions.more_hooks)
        self._events = NodeEvents(caller, self.credentials)
        orphans = self._orphan_sweep(hooks)
        context = RunnerContext(
            drivers=drivers,
            directories=self._directories,
            reads=ClusterReads(caller, signed),
            state=self.state,
            clock=clock,
            entropy=entropy,
            node=lambda: self.registration.node,
            region=config.region,
            max_kill_timeout_s=config.max_kill_timeout_s,
            limits_imported_jobs=config.limits_imported_jobs,
            hooks=hooks,
            denied_users=DeniedUsers.from_options(config.options),
            guard_volumes=partial(wait_for_stale_writers, orphans) if orphans else None,
            unhealthy_check=self.services.unhealthy,
            exhausted_check=self.services.exhausted,
            observers=extensions.observers,
            before_discard=points.before_discard,
            before_removal=partial(self._before_removal, extensions),
            image_archive=points.image_archive,
            registry_login=points.registry_login,
            results=points.results,
            request_drain=RequestDrain(caller, self.credentials),
            watchdogs=overrides.watchdogs or self._host_watchdogs(),
        )
        self._departing = context.departing
        self._init_allocations(context, orphans, task_logs, extensions.retained_logs)

    async def _before_removal(
        self, extensions: CoreExtensions, alloc: Allocation, since_ns: int
    ) -> None:
        if isinstance(self._directories, HostDirectories):
            for step in self.extension_points.before_removal:
                await step(alloc, Path(self._directories.root(alloc.id)))
        if extensions.before_removal is not None:
            await extensions.before_removal(alloc, since_ns)

    def _init_node(
        self,
        fingerprint: Fingerprint,
        servers: ServerList | None,
        local_addresses: Callable[[], list[str]],
    ) -> None:
        config = self.config
        self.tokens = TokenCheck(
            self._caller,
            self.state,
            self.clock,
            enabled=config.acl_enabled,
            ttl_s=config.acl_token_ttl_s,
        )
        self.home = HomeCluster(self.state)
        self.registration = Registration(
            self._caller,
            fingerprint,
            self._describe,
            self.clock,
            self.entropy,
            region=config.region,
            servers=servers,
            fingerprint_interval_s=config.fingerprint_interval_s,
            on_reply=self._on_server_reply,
            introduction=config.intro_token,
            home=self._home,
            local_addresses=local_addresses,
        )
        self.identity = NodeIdentityToken(
            self._caller, self.clock, self.credentials, self.registration.registered
        )
        self._full_percent = (config.pressure.disk if config.pressure else 0.0) or FULL_PERCENT
        self.container_files = ContainerFiles(
            self.drivers, self.clock, config.alloc_dir, self._full_percent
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
        self.dependencies = DependencyMonitor(self.clock, self._dependencies_changed)
        self.dependencies.add_from(self.drivers.values())
        if self.has_disk:
            disk = DataDisk([config.data_dir, config.alloc_dir, config.host_volumes_dir])
            self.dependencies.add(*disk.dependencies())
        self.metadata = Metadata(config.meta, self.state, self._changed)

    def _outside_load_monitor(
        self, next_use: Callable[[], Awaitable[Use]] | None
    ) -> OutsideLoad | None:
        if next_use is None:
            return None
        return OutsideLoad(
            next_use=next_use,
            host_stats=self._host_stats,
            node=lambda: self.registration.node,
            allocs=self._live_allocs,
            tasks_disk_bytes=lambda: sum(self.disk_limits.users(SHARED).values()),
            changed=self._changed,
        )

    def _add_features(self) -> None:
        """The core has none. Agent overrides this."""

    def _init_services(self, inside: Callable[[str], str]) -> None:
        config = self.config
        self._reports = ServiceReports(
            self._caller,
            self._proof,
            self.entropy,
            registered=self.registration.registered,
            settled=self.settled,
        )
        allowed = allowed_networks(",".join(client_options.CHECKS_ALLOWED.read(config.options)))
        self.services = NodeServices(
            self._reports,
            Checks(self.clock, self.entropy, allowed, inside, confine=config.artifacts.confine),
            self.clock,
            self.host_ip,
        )

    def _init_templates(self, renderer: Renderer | None) -> None:
        config = self.config
        self._templates = TemplateParts(
            vault=_no_vault,
            settings=config.templates,
            watches=Watches(config.templates, self.entropy),
            renderer=renderer or ProcessRenderer(),
            directories=self._directories,
            clock=self.clock,
            entropy=self.entropy,
        )

    def _hooks(self, migration: type[DiskMigration]) -> HookOrder:
        config = self.config
        disk_rule = client_options.ENFORCE_DISKS.read(config.options).lower()
        enforces_volumes = client_options.ENFORCE_VOLUMES.read(config.options)
        self.disk_limits = DiskLimitHook(
            self._directories,
            self.clock,
            enforced=disk_rule not in ("0", "false", "pressure"),
            evict_percent=self._full_percent if disk_rule == "pressure" else 0.0,
            host_stats=self._host_stats,
            volumes=self.extension_points.volume_meter,
            volume_stop_percent=self._full_percent if enforces_volumes else 0.0,
            containers=self.container_files,
        )
        return core_hooks(
            self.extension_points.hooks,
            credentials=self.task_credentials,
            devices=self.devices,
            directories=self._directories,
            migration=migration(self._caller, self._directories, lambda: self._identity),
            disk_limit=self.disk_limits,
            clock=self.clock,
            grants=GrantsHook(self._caller, self.credentials, lambda: self.registration.node),
            services=self.services,
            artifacts=Fetcher(
                config.artifacts,
                self.clock,
                Path(config.data_dir) / "artifacts" if config.data_dir else None,
            ),
            templates=self._templates,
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
            self.registration.registered,
            self.registration.request_reregistration,
            self.registration.request_heartbeat,
            orphans.removed if orphans else lambda *_: None,
        )
        self._garbage = GarbageCollector(
            self.sync, self._directories, self.clock, config.garbage, orphans
        )
        self._endpoints = Endpoints(
            self.sync,
            self._garbage,
            self.metadata,
            self.clock,
            host_stats=self._outside_load.stats if self._outside_load else self._host_stats,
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
            self.drivers,
            {hook.name: hook for hook in hooks.allocs},
            lambda: self.sync.runners,
            partial(self._events.emit, "Driver"),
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

    @property
    def directories(self) -> TaskDirectories:
        """The allocations' directories."""
        return self._directories

    @property
    def templates(self) -> TemplateParts:
        """What all templates share. Features add their sources to it."""
        return self._templates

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
        for serve in self.extension_points.endpoints:
            serve(registry)

    def after_restore(self, registry: Registry) -> Registry:
        """Return a registry whose calls wait until the allocations are restored. Until then, every volume looks unused."""
        return AfterRestore(registry, self.sync.restored, RESTORE_WAIT_S)

    def while_running(self, registry: Registry) -> Registry:
        """Like `after_restore`, for calls that start work, and so are rejected once the agent is stopping."""
        return UntilStop(self.after_restore(registry), lambda: self._is_stopping)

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
        points = self.extension_points
        try:
            await self._load()
            self.loaded.set()
            async with asyncio.TaskGroup() as group:
                _start(group, points.tasks_at_start)
                group.create_task(self.devices.run(self._changed), name="devices")
                group.create_task(self._templates.watches.run(), name="template inputs")
                group.create_task(self.sync.run(), name="alloc-sync")
                # Do not register until the node's allocations and resources are known.
                await self.sync.restored.wait()
                await _each(points.restore_gates)
                _start(group, points.tasks_after_restore)
                await self.devices.ready()
                if self._pressure is not None:
                    await self._pressure.look()
                if self.memory is not None:
                    await self.memory.check(self._allocated_mb)
                    group.create_task(
                        self.memory.run(self._allocated_mb, self._changed), name="memory-guard"
                    )
                self.registration.refresh()
                if self._outside_load is not None:
                    await self._outside_load.look()
                    group.create_task(self._outside_load.run(), name="outside-load")
                if self._pressure is not None:
                    group.create_task(self._pressure.run(), name="pressure")
                group.create_task(self.registration.run(), name="registration")
                group.create_task(self.dependencies.run(), name="dependencies")
                group.create_task(self.identity.run(), name="node-identity")
                group.create_task(self._garbage.run(), name="garbage")
                group.create_task(self._events.run(self.registration.registered), name="events")
                group.create_task(self.services.run(), name="services")
                _start(group, points.tasks_after_registration)
                try:
                    await asyncio.Event().wait()
                finally:
                    self._is_stopping = True  # This precedes the cancellation of the group's tasks.
        finally:
            await self._close()

    async def _load(self) -> None:
        self._identity = await load_identity(self.state, self.entropy)
        await self.tokens.load()
        await self.home.load()
        await self.metadata.load()
        self.registration.identify(self._identity)
        await _each(self.extension_points.before_fingerprint)
        await self.registration.fingerprint_host()
        await _each(self.extension_points.after_fingerprint)
        log.info("agent starting", node_id=self.node_id, name=self.config.name)

    async def _close(self) -> None:
        if self.config.destroy_on_exit:
            async with asyncio.TaskGroup() as group:
                for alloc_id, runner in self.sync.runners.items():
                    group.create_task(runner.kill_now(), name=f"destroy {alloc_id}")
        await _each(self.extension_points.on_close)
        await self._templates.renderer.close()
        await self.devices.close()
        for driver in self.drivers.values():
            await driver.close()
        await self.state.close()
        log.info("agent stopped", node_id=self.node_id)

    # -- node description --------------------------------------------------------------------------

    def _describe(self, fingerprint: Node) -> Node:
        config = self.config
        # The fingerprint has checked which of the configured volumes exist.
        static = (
            config.host_volumes if fingerprint.host_volumes is None else fingerprint.host_volumes
        )
        described = msgspec.structs.replace(fingerprint, host_volumes=dict(static))
        for describe in self.extension_points.node_descriptions:
            described = describe(described)
        described = msgspec.structs.replace(
            described,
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
                **(described.attributes or {}),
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
                **(self._outside_load.attributes if self._outside_load else {}),
            },
            node_max_allocs=config.node_max_allocs,
            scheduling_eligibility="ineligible"
            if config.default_ineligible
            else described.scheduling_eligibility,
            links=fingerprint.links or {},
            node_resources=self.devices.on_node(fingerprint.node_resources),
        )
        described = self.dependencies.describe(described)
        running = self._live_allocs()
        return without_host_cores(with_compute_for(described, running), running)

    def _live_allocs(self) -> list[Allocation]:
        return [runner.alloc for runner in self.sync.runners.values() if not runner.is_terminal]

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
        for hear in self.extension_points.on_reply:
            hear(reply)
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

    def _proof(self) -> NodeProof:
        return NodeProof(node_id=self._identity.id, secret_id=self._identity.secret)


def _start(group: asyncio.TaskGroup, tasks: Mapping[str, Step]) -> None:
    for name, run in tasks.items():
        group.create_task(run(), name=name)


async def _each(steps: Sequence[Step]) -> None:
    for step in steps:
        await step()


def _no_vault(_task: HookedTask, _read: Read) -> Read:
    raise SetupError("this client has no Vault integration")
