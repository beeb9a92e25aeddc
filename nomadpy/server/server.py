"""Assemble a server and run it until `run` is canceled.

Raft, the network, the clock and the entropy source are injected by daemon/setup/server_process.py or
the simulator. This module adds the router, endpoints, membership and leader duties.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from nomadpy.fsm.codec import EntryCodec
from nomadpy.jobspec.findings.cluster import BlockCheck
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.calls import ServerAddress, Write
from nomadpy.models.cluster.settings import RESTORE_HOLD
from nomadpy.pki.keyring import Keyring
from nomadpy.rpc.acl_guard import Guard
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.connection import Connection
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.method import Method, Q, R, StreamMethod
from nomadpy.rpc.methods import servers
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.revocation_gate import PeerGate
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.metrics import Registry
from nomadpy.server.access.access_control.identify import Access
from nomadpy.server.access.access_control.policies import Policies
from nomadpy.server.access.access_control.roles import Roles
from nomadpy.server.access.access_control.tokens import Tokens
from nomadpy.server.access.identity.authenticate import Authenticator
from nomadpy.server.access.identity.node_identities import NodeIdentities
from nomadpy.server.access.keyring.endpoints import RootKeys
from nomadpy.server.access.namespaces.endpoints import Namespaces
from nomadpy.server.access.namespaces.quotas import Quotas
from nomadpy.server.access.variables.endpoints import Variables
from nomadpy.server.alerts.endpoints import AlertEndpoints
from nomadpy.server.alerts.host_endpoints import HostEndpoints
from nomadpy.server.alerts.monitor import AlertMonitor
from nomadpy.server.alerts.notifier import Notifier
from nomadpy.server.applications.backups.endpoints import BackupEndpoints
from nomadpy.server.applications.backups.keeper import BackupKeeper
from nomadpy.server.applications.faults.endpoints import FaultEndpoints
from nomadpy.server.applications.faults.keeper import FaultKeeper
from nomadpy.server.applications.previews.expiry import PreviewExpiry
from nomadpy.server.applications.releases.endpoints import Releases
from nomadpy.server.applications.releases.keeper import ReleaseKeeper
from nomadpy.server.cluster.cluster_settings.endpoints import SettingsEndpoints
from nomadpy.server.cluster.cluster_settings.grants import GrantEndpoints
from nomadpy.server.cluster.cluster_settings.store import SettingsRekey
from nomadpy.server.cluster.drains.endpoints import Drains
from nomadpy.server.cluster.events.endpoints import Events
from nomadpy.server.cluster.events.stream import EventStream
from nomadpy.server.cluster.liveness.detector import FailureDetector
from nomadpy.server.cluster.nodes.endpoints import NodeReads, NodeWrites
from nomadpy.server.cluster.nodes.identity_claims import IdentityClaims
from nomadpy.server.cluster.nodes.node_agents import NodeAgents
from nomadpy.server.cluster.nodes.pools import Pools
from nomadpy.server.cluster.operator_api.cluster_status import ClusterStatuses
from nomadpy.server.cluster.operator_api.endpoints import Operators
from nomadpy.server.cluster.operator_api.monitor import Monitor
from nomadpy.server.cluster.operator_api.upgrade_checks import UpgradeChecks
from nomadpy.server.cluster.peers.autopilot import Autopilot
from nomadpy.server.cluster.peers.log_format import LogFormats
from nomadpy.server.cluster.peers.quorum import Quorum
from nomadpy.server.cluster.peers.state_check import StateCheck
from nomadpy.server.cluster.peers.upgrade_timer import UpgradeTimer
from nomadpy.server.cluster.snapshots.endpoints import Snapshots
from nomadpy.server.cluster.snapshots.snapshot_agent import SnapshotAgent
from nomadpy.server.cluster.trust.distribution import TrustDistribution
from nomadpy.server.cluster.trust.joining import Joining
from nomadpy.server.cluster.trust.revocation import Revocations
from nomadpy.server.cluster.trust.rotation import CaRotation
from nomadpy.server.integrations.catalog.dns_names import ConsulDnsNames
from nomadpy.server.integrations.catalog.probes import CatalogProbes
from nomadpy.server.integrations.catalog.reads import CatalogReads
from nomadpy.server.integrations.catalog.writes import CatalogWrites
from nomadpy.server.integrations.frameworks.endpoints import Frameworks
from nomadpy.server.integrations.frameworks.streams import FrameworkStreams
from nomadpy.server.integrations.kv.reads import KVReads
from nomadpy.server.integrations.kv.sessions import KVSessions
from nomadpy.server.integrations.kv.writes import KVWrites
from nomadpy.server.kernel.core import Core, Replication
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.forward import ConnectedNodes, NodeLink, Router
from nomadpy.server.kernel.leader.clock_watch import ClockWatch
from nomadpy.server.kernel.leader.duties import LeaderDuties
from nomadpy.server.kernel.long_work import LongWork
from nomadpy.server.kernel.members import Members
from nomadpy.server.kernel.reads.query import Queries
from nomadpy.server.kernel.settings import AutoscalerSettings, ServerSettings
from nomadpy.server.networking.ingress.endpoints import IngressRoutes
from nomadpy.server.networking.ingress.route_table import wanted_certificates
from nomadpy.server.networking.network.departures import DepartureJournal
from nomadpy.server.networking.network.exposure import Exposures
from nomadpy.server.networking.network.perimeters import Perimeters
from nomadpy.server.networking.network.policy import NetworkPolicies
from nomadpy.server.networking.network.subnets import NodeSubnets
from nomadpy.server.networking.services.proxies import Proxies
from nomadpy.server.networking.services.service_names import ServiceNames
from nomadpy.server.networking.web_certificates.endpoints import WebCertificates
from nomadpy.server.networking.web_certificates.manager import CertificateManager
from nomadpy.server.observability.requests.endpoints import RequestEndpoints
from nomadpy.server.observability.usage.endpoints import Usage
from nomadpy.server.organizations.job_policies.endpoints import JobPolicies
from nomadpy.server.organizations.job_policies.enforcement import Enforcement
from nomadpy.server.organizations.login.auth_methods import AuthMethods, BindingRules
from nomadpy.server.organizations.login.endpoints import Logins
from nomadpy.server.organizations.login.providers import Web, no_web
from nomadpy.server.organizations.regions.federation import Federation
from nomadpy.server.scaling.autoscaling.autoscaler import Autoscaler
from nomadpy.server.scaling.autoscaling.node_pool_loop import NodeScaler
from nomadpy.server.scaling.autoscaling.policies import Scaling
from nomadpy.server.scaling.autoscaling.recommendations import Recommendations
from nomadpy.server.scaling.autoscaling.recommender import Recommender
from nomadpy.server.scaling.metric_sources.proxy_traffic import ProxyTraffic
from nomadpy.server.scaling.metric_sources.registry import all_sources
from nomadpy.server.storage.csi.attacher import Attacher
from nomadpy.server.storage.csi.claims import Claims
from nomadpy.server.storage.csi.reads import CSIReads
from nomadpy.server.storage.csi.storage import CSIStorage
from nomadpy.server.storage.csi.volumes import CSIVolumes
from nomadpy.server.storage.host_volumes.endpoints import HostVolumes
from nomadpy.server.storage.images.copier import ImageCopier
from nomadpy.server.storage.images.endpoints import Images
from nomadpy.server.storage.images.keeper import ImageKeeper
from nomadpy.server.storage.images.pins import ImagePins
from nomadpy.server.storage.run_files.endpoints import RunFiles
from nomadpy.server.storage.run_files.keeper import RunFileKeeper
from nomadpy.server.storage.run_files.transfers import RunFileTransfers
from nomadpy.server.storage.volume_operations.conflicts import VolumeConflictEndpoints
from nomadpy.server.storage.volume_operations.copies import VolumeCopyEndpoints, VolumeReconciler
from nomadpy.server.storage.volume_operations.endpoints import VolumeOperationEndpoints
from nomadpy.server.storage.volume_operations.repository_locks import RepositoryLocks
from nomadpy.server.storage.volume_operations.runner import VolumeOperations
from nomadpy.server.storage.volume_replicas.endpoints import ReplicationEndpoints
from nomadpy.server.storage.volume_replicas.keeper import ReplicaKeeper
from nomadpy.server.workloads.allocations.endpoints import Allocs
from nomadpy.server.workloads.allocations.reports import AllocReports
from nomadpy.server.workloads.allocations.service_registrations import ServiceRegistrations
from nomadpy.server.workloads.allocations.task_schedules import TaskSchedules
from nomadpy.server.workloads.deployments.endpoints import Deployments
from nomadpy.server.workloads.evaluations.endpoints import Evals
from nomadpy.server.workloads.fencing.keeper import LeaseKeeper
from nomadpy.server.workloads.garbage_collection.eval_delete import EvalDeletion
from nomadpy.server.workloads.health.reads import HealthReads
from nomadpy.server.workloads.health.webhook import HealthWebhook
from nomadpy.server.workloads.job_logs.endpoints import JobLogs
from nomadpy.server.workloads.jobs.children import JobChildren
from nomadpy.server.workloads.jobs.graph_endpoints import JobGraphs
from nomadpy.server.workloads.jobs.plan import JobPlan
from nomadpy.server.workloads.jobs.reads import JobReads
from nomadpy.server.workloads.jobs.writes import JobWrites
from nomadpy.server.workloads.runs.reads import RunReads
from nomadpy.server.workloads.runs.writes import RunWrites
from nomadpy.server.workloads.scheduling.explain import Explain
from nomadpy.server.workloads.scheduling.planning import Planning
from nomadpy.server.workloads.scheduling.what_if import WhatIf
from nomadpy.server.workloads.scheduling.worker import RunBlocking
from nomadpy.server.workloads.search.fuzzy import FuzzySearch
from nomadpy.server.workloads.search.prefix import Search
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.memo import SingleMemo
from nomadpy.state.engine.store import StateStore
from nomadpy.state.schema import CLUSTER_SETTINGS

log = logs.get(__name__)


class RaftServer(Replication, Protocol):
    """The additional Raft methods that the server's owner needs."""

    async def run(self) -> None:
        """Replicate until canceled."""
        ...


_ENDPOINTS = (
    JobReads,
    HealthReads,
    JobGraphs,
    JobChildren,
    RunReads,
    RunWrites,
    JobLogs,
    JobPlan,
    JobPolicies,
    Explain,
    WhatIf,
    NodeReads,
    Drains,
    NodeWrites,
    NodeIdentities,
    Pools,
    Allocs,
    Evals,
    Deployments,
    EvalDeletion,
    TaskSchedules,
    UpgradeChecks,
    Scaling,
    Recommendations,
    ServiceRegistrations,
    CatalogReads,
    CatalogWrites,
    CatalogProbes,
    Proxies,
    NodeSubnets,
    NetworkPolicies,
    Perimeters,
    DepartureJournal,
    Exposures,
    IngressRoutes,
    CSIReads,
    CSIVolumes,
    CSIStorage,
    Claims,
    FuzzySearch,
    Variables,
    KVReads,
    KVWrites,
    KVSessions,
    RootKeys,
    WebCertificates,
    GrantEndpoints,
    Images,
    RunFiles,
    RunFileTransfers,
    Joining,
    Revocations,
    VolumeOperationEndpoints,
    VolumeConflictEndpoints,
    VolumeCopyEndpoints,
    ReplicationEndpoints,
    Policies,
    Roles,
    Namespaces,
    AuthMethods,
    BindingRules,
    Quotas,
    Frameworks,
    Monitor,
    Usage,
    RequestEndpoints,
)
"""The endpoints that need only `Services`. Each registers its own handlers."""


class Server:
    """One server. It acts as the Caller for its own agent, and serves others through `dispatcher`."""

    def __init__(
        self,
        settings: ServerSettings,
        *,
        store: StateStore,
        raft: RaftServer,
        bootstrap: Callable[[list[ServerAddress]], Awaitable[None]],
        configuration: Callable[[], list[ServerAddress]],
        dispatcher: Dispatcher,
        pool: Pool,
        clock: Clock,
        entropy: Entropy,
        run_blocking: RunBlocking,
        make_root_key: Callable[[], Awaitable[RootKey]],
        keyring: Keyring,
        upgrade_timer: UpgradeTimer | None = None,
        metrics: Registry | None = None,
        codec: EntryCodec | None = None,
        web: Web = no_web,
        job_checks: Sequence[BlockCheck] = (),
        gate: PeerGate | None = None,
    ) -> None:
        """bootstrap: starts Raft from a peer list. configuration: Raft's current peers, or [] before bootstrap.

        web: calls identity providers and metric sources. job_checks: the client's checks for submitted jobs. gate:
        receives the revocations and trusted CAs from the replicated state.
        """
        self.settings = settings
        self.core = Core(
            settings, store, raft, clock=clock, entropy=entropy, metrics=metrics, codec=codec
        )
        self.raft = raft
        self.nodes = ConnectedNodes()
        self.members = Members(self.core, pool, bootstrap, configuration, clock=clock)
        self.router = Router(self.core, dispatcher, pool, self.nodes, self.members.other_addresses)
        self.long_work = LongWork(run_blocking)
        self.queries = Queries(self.core, self.router, self.long_work)
        self.authenticator = Authenticator(self.core, self.queries, keyring)
        dispatcher.guard = Guard(self.authenticator, self.core.snapshot)
        self.duties = LeaderDuties(
            self.core,
            run_blocking=run_blocking,
            make_root_key=make_root_key,
            keyring=keyring,
            outgoing=pool,
        )
        self.formats = LogFormats(self.core, self.members, upgrade_timer)
        self.autopilot = Autopilot(self.core, self.members, self.formats)
        self.state_check = StateCheck(self.core, self.members, run_blocking)
        self.snapshots = (
            None
            if settings.snapshots is None
            else SnapshotAgent(self.core, settings.snapshots, run_blocking)
        )
        self.duties.add(self.autopilot)
        self.duties.add(SettingsRekey(self.core, keyring))
        if self.snapshots is not None:
            self.duties.add(self.snapshots)
            self.members.backups = self.snapshots.reports
        if settings.health_webhook is not None:
            self.duties.add(HealthWebhook(self.core, settings.health_webhook, web))
        if settings.autoscaler is not None:
            self._add_autoscaling(settings.autoscaler, web, clock)
        self.enforcement = Enforcement()
        services = Services(
            self.core,
            self.router,
            self.queries,
            self.duties,
            self.members,
            self.nodes,
            keyring,
            self.long_work,
            self.enforcement,
            job_checks,
        )
        self.federation = Federation(services, dispatcher, pool, run_blocking)
        for endpoints in _ENDPOINTS:
            endpoints(services)
        self._trust = TrustDistribution(services, gate or PeerGate())
        self._detector = FailureDetector(services, pool)
        self.duties.add(self._detector)
        self.duties.add(CaRotation(services))
        self.duties.add(VolumeOperations(self.core, self.router))
        self.duties.add(RepositoryLocks(services))
        self.duties.add(ReplicaKeeper(self.core, self.router))
        self.duties.add(VolumeReconciler(self.core, self.router))
        self.duties.add(Attacher(services))
        self.duties.add(LeaseKeeper(services))
        self.duties.add(RunFileKeeper(services))
        copier = ImageCopier(services)
        ImagePins(services, copier)
        images = ImageKeeper(self.core, self.router, copier.wanted)
        self.claims = IdentityClaims(services)
        self.alerts = AlertMonitor(services, images.backup_errors, run_blocking, self.claims.copies)
        self.notifier = Notifier(services, self.alerts.is_working)
        self.backups = BackupKeeper(services, images.backup_errors, copier.problems)
        BackupEndpoints(services, self.backups)
        SettingsEndpoints(services, self.backups.fence.wait_for_first_check)
        self.duties.add(self.backups.fence)
        faults = FaultKeeper(services)
        FaultEndpoints(services, faults)
        for duty in (images, copier, self.backups, self.alerts, self.notifier, faults):
            self.duties.add(duty)
        AlertEndpoints(services, self.notifier)
        HostEndpoints(services, self.alerts.poller)
        self.duties.add(
            CertificateManager(
                self.core,
                keyring,
                SingleMemo(
                    lambda reads: list(wanted_certificates(reads, settings.ingress_tags))
                ).get,
                self.router,
            )
        )
        self._reports = AllocReports(self.core)
        NodeAgents(services, self._reports)
        Access(services, self.authenticator)
        self.events = EventStream(store.index, max_events=settings.event_buffer_size)
        Events(services, self.events, self.authenticator)
        FrameworkStreams(services, self.authenticator)
        Operators(services, self.federation.peers)
        Quorum(services, self.autopilot, self.state_check)
        ClusterStatuses(services, self.formats)
        job_writes, host_volumes = JobWrites(services, run_blocking), HostVolumes(services)
        self.duties.add(PreviewExpiry(services, job_writes, host_volumes))
        Releases(services, job_writes)
        self.duties.add(ReleaseKeeper(services))
        Search(services, run_blocking)
        Snapshots(services, run_blocking)
        Tokens(services, run_blocking)
        ServiceNames(services, run_blocking)
        ConsulDnsNames(services, run_blocking)
        self.planning = Planning(services, run_blocking)
        self.logins = Logins(services, run_blocking, web)
        self._leading = asyncio.Event()
        self._following = asyncio.Event()
        self._following.set()
        self._replaced = asyncio.Event()
        self.duties.add(ClockWatch(self.core, self._replaced.set))
        raft.on_leadership(self._leadership)
        store.subscribe(self._restart_after_restore, tables=(CLUSTER_SETTINGS.name,))
        store.subscribe(lambda changes: self.events.note(changes, store.snapshot()))

    def _restart_after_restore(self, changes: ChangeSet) -> None:
        if changes.restored or any(change.key == RESTORE_HOLD for change in changes.changes):
            # The new state may forbid a duty that is running, as in a rehearsal.
            self.duties.interrupt()
            self._replaced.set()

    def _add_autoscaling(self, settings: AutoscalerSettings, web: Web, clock: Clock) -> None:
        traffic = ProxyTraffic(self.duties.traffic, clock)
        sources = all_sources(settings, self.router, traffic, web, clock)
        self.duties.scale_by(Autoscaler(self.core, settings, traffic, sources))
        self.duties.add(Recommender(self.core, settings, self.router))
        if settings.pools:
            self.duties.add(NodeScaler(self.core, settings.pools, self.long_work))

    async def run(self) -> None:
        """Serve until canceled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.raft.run(), name="raft")
            tasks.create_task(self.members.run(), name="members")
            tasks.create_task(self._detector.probe(), name="node-probes")
            tasks.create_task(self.formats.run(), name="upgrade-timer")
            tasks.create_task(self.federation.run(), name="federation")
            tasks.create_task(self._lead_when_elected(), name="leadership")
            tasks.create_task(self.state_check.run(), name="state-check")
            tasks.create_task(self.long_work.run(), name="long-work")
            tasks.create_task(self.enforcement.run(), name="job-policies")
            tasks.create_task(self._reports.run(), name="alloc-reports")
            tasks.create_task(self._trust.run(), name="trust")
            tasks.create_task(self.events.run(), name="events")

    def _leadership(self, leading: bool, term: int) -> None:
        self.core.metrics.count(f"nomad.raft.state.{'leader' if leading else 'follower'}")
        if leading:
            log.info("leadership acquired", term=term, name=self.settings.name)
            self._following.clear()
            self._leading.set()
        else:
            if self._leading.is_set():
                log.info("leadership lost", term=term, name=self.settings.name)
            self._leading.clear()
            self._following.set()

    async def _lead_when_elected(self) -> None:
        while True:
            await self._leading.wait()
            async with asyncio.TaskGroup() as leadership:
                duties = leadership.create_task(self.duties.run(), name="leader-duties")
                await self._wait_for_term_end()
                duties.cancel()
            await self._apply_pending_entries()

    async def _apply_pending_entries(self) -> None:
        """Duties that restart within a term must see what they proposed before, or a plan could exceed a node's capacity."""
        while self._leading.is_set():
            with contextlib.suppress(NomadError, TimeoutError):
                await self.raft.read_index()
                await self.raft.wait_applied(self.raft.last_index, timeout_s=5.0)
                return
            await asyncio.sleep(0.1)

    async def _wait_for_term_end(self) -> None:
        """Wait until this server loses leadership, its state is replaced or its clock jumps. The duties then
        restart.
        """
        self._replaced.clear()
        async with asyncio.TaskGroup() as group:
            waiters = [
                group.create_task(self._following.wait(), name="until-follower"),
                group.create_task(self._replaced.wait(), name="until-replaced"),
            ]
            await asyncio.wait(waiters, return_when=asyncio.FIRST_COMPLETED)
            for wait in waiters:
                wait.cancel()

    async def leave(self) -> None:
        """Leave the Raft configuration, so that this server can stay down and later rejoin with the
        same ID.

        Raises NomadError if the others do not confirm in time, in which case this server
        remains a member.
        """
        if len(self.raft.peers()) < 2:
            return
        self.members.leave()
        await self.members.greet_all()
        await self.call(servers.LEAVE, Write(id=self.settings.id))

    # -- Caller -----------------------------------------------------------------------------------------

    async def call(self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None) -> R:
        """Call any method, as this node."""
        return await self.router.call(method, request, timeout_s=timeout_s)

    def open(self, method: StreamMethod[Q], request: Q) -> AbstractAsyncContextManager[Stream]:
        """Open any stream, as this node."""
        return self.router.open(method, request)

    # -- connections --------------------------------------------------------------------------------------

    def attach_local(self, node_id: str, link: NodeLink) -> None:
        """Route a node's calls to the client in this process."""
        self.nodes.attach(node_id, link)

    def connection_ended(self, connection: Connection) -> None:
        """Handle the listener's report that an agent disconnected."""
        self.nodes.detach(connection)
