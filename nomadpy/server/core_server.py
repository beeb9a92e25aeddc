"""Assemble the core of a server, and run it until `run` is canceled.

The core replicates the state, authenticates callers, schedules jobs and tracks nodes. It imports no feature: server.py adds
those. Raft, the network, the clock and the entropy source are injected by process.py.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

import msgspec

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
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.rpc.methods import servers
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.revocation_gate import PeerGate
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.metrics import Registry
from nomadpy.scheduler.offers.job_share import Contention
from nomadpy.server.access.access_control.identify import Access
from nomadpy.server.access.access_control.policies import Policies
from nomadpy.server.access.access_control.roles import Roles
from nomadpy.server.access.access_control.tokens import Tokens
from nomadpy.server.access.identity.authenticate import Authenticator
from nomadpy.server.access.identity.node_identities import NodeIdentities
from nomadpy.server.access.keyring.endpoints import RootKeys
from nomadpy.server.access.keyring.key_rotation import KeyRotation, MakeKey
from nomadpy.server.access.namespaces.endpoints import Namespaces
from nomadpy.server.access.namespaces.quotas import Quotas
from nomadpy.server.access.variables.endpoints import Variables
from nomadpy.server.access.variables.locks import VariableLocks
from nomadpy.server.cluster.cluster_settings.endpoints import SettingsEndpoints
from nomadpy.server.cluster.cluster_settings.grants import GrantEndpoints
from nomadpy.server.cluster.cluster_settings.store import SettingsRekey
from nomadpy.server.cluster.drains.drain_loop import Drainer
from nomadpy.server.cluster.drains.endpoints import Drains
from nomadpy.server.cluster.events.endpoints import Events
from nomadpy.server.cluster.events.stream import EventStream
from nomadpy.server.cluster.liveness.detector import FailureDetector
from nomadpy.server.cluster.liveness.missed_heartbeats import SilentNodes
from nomadpy.server.cluster.liveness.stranded import StrandedAllocations
from nomadpy.server.cluster.new_cluster import NewCluster
from nomadpy.server.cluster.nodes.endpoints import NodeReads, NodeWrites
from nomadpy.server.cluster.nodes.identity_claims import IdentityClaims
from nomadpy.server.cluster.nodes.leaving import Leaving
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
from nomadpy.server.cluster.snapshots.keys import SnapshotKeys
from nomadpy.server.cluster.snapshots.snapshot_agent import SnapshotAgent
from nomadpy.server.cluster.trust.distribution import TrustDistribution
from nomadpy.server.cluster.trust.joining import Joining
from nomadpy.server.cluster.trust.revocation import Revocations
from nomadpy.server.cluster.trust.rotation import CaRotation
from nomadpy.server.kernel.core import Core, Replication
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.extensions import AllPolicies
from nomadpy.server.kernel.forward import ConnectedNodes, NodeLink, Router
from nomadpy.server.kernel.leader.clock_watch import ClockWatch
from nomadpy.server.kernel.leader.duties import Duties
from nomadpy.server.kernel.long_work import LongWork, RunBlocking
from nomadpy.server.kernel.members import Members
from nomadpy.server.kernel.reads.query import Queries
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.kernel.web import Web, no_web
from nomadpy.server.workloads.allocations.endpoints import Allocs
from nomadpy.server.workloads.allocations.recovery_loop import InterruptionRecovery
from nomadpy.server.workloads.allocations.reports import AllocReports
from nomadpy.server.workloads.allocations.service_registrations import ServiceRegistrations
from nomadpy.server.workloads.allocations.task_schedules import TaskSchedules
from nomadpy.server.workloads.deployments.endpoints import Deployments
from nomadpy.server.workloads.deployments.template_deployments import TemplateDeployments
from nomadpy.server.workloads.deployments.watcher import DeploymentWatcher
from nomadpy.server.workloads.evaluations.endpoints import Evals
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from nomadpy.server.workloads.fencing.keeper import LeaseKeeper
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from nomadpy.server.workloads.garbage_collection.eval_delete import EvalDeletion
from nomadpy.server.workloads.health.cache import HealthCache
from nomadpy.server.workloads.health.reads import HealthReads
from nomadpy.server.workloads.health.recorder import HealthRecorder
from nomadpy.server.workloads.health.webhook import HealthWebhook
from nomadpy.server.workloads.job_logs.endpoints import JobLogs
from nomadpy.server.workloads.jobs.children import JobChildren
from nomadpy.server.workloads.jobs.graph_endpoints import JobGraphs
from nomadpy.server.workloads.jobs.outdated_launches import OutdatedLaunches
from nomadpy.server.workloads.jobs.periodic import PeriodicJobs
from nomadpy.server.workloads.jobs.plan import JobPlan
from nomadpy.server.workloads.jobs.reads import JobReads
from nomadpy.server.workloads.jobs.writes import JobWrites
from nomadpy.server.workloads.runs.archiver import RunArchiver
from nomadpy.server.workloads.runs.cancellation import BulkCancellation, StartDeadlines
from nomadpy.server.workloads.runs.deletion import BulkDeletion
from nomadpy.server.workloads.runs.reads import RunReads
from nomadpy.server.workloads.runs.retention import RunRetention
from nomadpy.server.workloads.runs.start_times import StartTimes
from nomadpy.server.workloads.runs.writes import RunWrites
from nomadpy.server.workloads.scheduling.explain import Explain
from nomadpy.server.workloads.scheduling.plan_applier import PlanApplier
from nomadpy.server.workloads.scheduling.planning import Planning
from nomadpy.server.workloads.scheduling.what_if import WhatIf
from nomadpy.server.workloads.scheduling.worker_pool import WorkerPool
from nomadpy.server.workloads.search.fuzzy import FuzzySearch
from nomadpy.server.workloads.search.prefix import Search
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.store import StateStore
from nomadpy.state.schema import CLUSTER_SETTINGS

log = logs.get(__name__)


class RaftServer(Replication, Protocol):
    """The additional Raft methods that the server's owner needs."""

    async def run(self) -> None:
        """Replicate until canceled."""
        ...


class CoreServer:
    """One server without features. It acts as the Caller for its own agent, and serves others through `dispatcher`."""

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
        self.raft = raft
        self.dispatcher = dispatcher
        self.pool = pool
        self.run_blocking = run_blocking
        self.web = web
        self.core = Core(
            settings, store, raft, clock=clock, entropy=entropy, metrics=metrics, codec=codec
        )
        self.extensions = self.core.extensions
        self.nodes = ConnectedNodes()
        self.members = Members(self.core, pool, bootstrap, configuration, clock=clock)
        self.router = Router(self.core, dispatcher, pool, self.nodes, self.members.other_addresses)
        self.long_work = LongWork(run_blocking)
        self.queries = Queries(self.core, self.router, self.long_work)
        self.authenticator = Authenticator(self.core, self.queries, keyring)
        dispatcher.guard = Guard(self.authenticator, self.core.snapshot)
        # The cache subscribes to the store first, so that no duty sees health from before a change.
        health = HealthCache(self.core)
        self.duties = Duties(self.core)
        self.services = Services(
            self.core,
            self.router,
            self.queries,
            self.duties,
            self.members,
            self.nodes,
            keyring,
            self.long_work,
            AllPolicies(self.extensions),
            job_checks,
        )
        self._background: dict[str, Callable[[], Coroutine[Any, Any, None]]] = {}
        self._leading = asyncio.Event()
        self._following = asyncio.Event()
        self._following.set()
        self._replaced = asyncio.Event()
        self.add_task("members", self.members.run)
        self.add_task("long-work", self.long_work.run)
        self._add_access(make_root_key)
        self._add_workloads(health)
        self._add_nodes()
        self._add_peers(upgrade_timer, gate or PeerGate())
        self._add_operations()
        self._add_features()
        raft.on_leadership(self._leadership)
        store.subscribe(self._restart_after_restore, tables=(CLUSTER_SETTINGS.name,))
        store.subscribe(lambda changes: self.events.note(changes, store.snapshot()))

    # -- assembly -------------------------------------------------------------------------------------------

    def add_endpoints(self, *kinds: Callable[[Services], object]) -> None:
        """Create endpoints that need only `services`. Each registers its handlers with the router."""
        for kind in kinds:
            kind(self.services)

    def add_task(self, name: str, run: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a task for as long as this server runs, whether or not it is the leader."""
        self._background[name] = run

    def _add_access(self, make_root_key: MakeKey) -> None:
        core = self.core
        keys = self.duties.add(KeyRotation(core, self.services.keyring, make_root_key))
        self.duties.add(NewCluster(core, keys))
        self.duties.add(VariableLocks(core))
        self.add_endpoints(RootKeys, NodeIdentities, Policies, Roles, Variables, Namespaces, Quotas)
        Access(self.services, self.authenticator)
        Tokens(self.services, self.run_blocking)

    def _add_workloads(self, health: HealthCache) -> None:
        core = self.core
        duties = self.duties
        run_blocking = self.run_blocking
        self.applier = duties.add(PlanApplier(core))
        duties.add(InterruptionRecovery(core))
        duties.add(DeploymentWatcher(core, self.services.keyring))
        duties.add(TemplateDeployments(core))
        recorder = duties.add(HealthRecorder(core, health, run_blocking))
        duties.add(Garbage(core, run_blocking, before_deleting=recorder.flush))
        duties.add(PeriodicJobs(core))
        duties.add(OutdatedLaunches(core))
        duties.add(RunRetention(core))
        duties.add(RunArchiver(core, run_blocking))
        duties.add(StartDeadlines(core))
        duties.add(StartTimes(core))
        self.queue = duties.add(EvalQueue(core))
        self.workers = duties.add(
            WorkerPool(core, self.queue, self.applier, run_blocking, self._contention, self.pool)
        )
        duties.add(LeaseKeeper(self.services))
        if self.settings.health_webhook is not None:
            duties.add(HealthWebhook(core, self.settings.health_webhook, self.web))
        self.job_writes = JobWrites(self.services, run_blocking)
        self.planning = Planning(self.services, run_blocking)
        self.add_endpoints(JobReads, JobPlan, JobChildren, JobGraphs, JobLogs, HealthReads)
        self.add_endpoints(RunReads, RunWrites, BulkCancellation, BulkDeletion)
        self.add_endpoints(Evals, EvalDeletion, Explain, WhatIf)
        self.add_endpoints(Allocs, TaskSchedules, ServiceRegistrations, Deployments, FuzzySearch)
        Search(self.services, run_blocking)

    def _add_nodes(self) -> None:
        self.heartbeats = self.duties.add(SilentNodes(self.core)).heartbeats
        self.duties.add(StrandedAllocations(self.core))
        self.duties.add(Drainer(self.core))
        detector = self.duties.add(FailureDetector(self.services, self.pool))
        self.add_task("node-probes", detector.probe)
        reports = AllocReports(self.core)
        self.add_task("alloc-reports", reports.run)
        NodeAgents(self.services, reports)
        self.claims = IdentityClaims(self.services)
        self.add_endpoints(NodeReads, NodeWrites, Drains, Leaving, Pools)

    def _add_peers(self, upgrade_timer: UpgradeTimer | None, gate: PeerGate) -> None:
        self.formats = LogFormats(self.core, self.members, upgrade_timer)
        self.autopilot = self.duties.add(Autopilot(self.core, self.members, self.formats))
        self.state_check = StateCheck(self.core, self.members, self.run_blocking)
        self.duties.add(CaRotation(self.services))
        self.add_task("upgrade-timer", self.formats.run)
        self.add_task("state-check", self.state_check.run)
        self.add_task("trust", TrustDistribution(self.services, gate).run)
        Quorum(self.services, self.autopilot, self.state_check)
        self.add_endpoints(Joining, Revocations)

    def _add_operations(self) -> None:
        self.duties.add(SettingsRekey(self.core, self.services.keyring))
        self.duties.add(ClockWatch(self.core, self._replaced.set))
        snapshot_keys = SnapshotKeys(self.services)
        self.snapshots: SnapshotAgent | None = None
        if self.settings.snapshots is not None:
            self.snapshots = SnapshotAgent(
                self.core, self.settings.snapshots, self.run_blocking, snapshot_keys.recipients
            )
            self.duties.add(self.snapshots)
            self.members.backups = self.snapshots.reports
        self.events = EventStream(self.core.store.index, max_events=self.settings.event_buffer_size)
        self.add_task("events", self.events.run)
        self.operators = Operators(self.services)
        Events(self.services, self.events, self.authenticator)
        ClusterStatuses(self.services, self.formats)
        Snapshots(self.services, self.run_blocking, snapshot_keys)
        self.add_endpoints(SettingsEndpoints, GrantEndpoints, UpgradeChecks, Monitor)

    def _add_features(self) -> None:
        """The core has none. Server overrides this."""

    def _contention(self) -> Contention | None:
        for demand in self.extensions.contention:
            if (contention := demand()) is not None:
                return contention
        return None

    # -- leadership -----------------------------------------------------------------------------------------

    def _restart_after_restore(self, changes: ChangeSet) -> None:
        if changes.restored or any(change.key == RESTORE_HOLD for change in changes.changes):
            # The new state may forbid a duty that is running, as in a rehearsal.
            self.duties.interrupt()
            self._replaced.set()

    async def run(self) -> None:
        """Serve until canceled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.raft.run(), name="raft")
            tasks.create_task(self._lead_when_elected(), name="leadership")
            for name, run in self._background.items():
                tasks.create_task(run(), name=name)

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
                duties = leadership.create_task(self._lead(), name="leader-duties")
                await self._wait_for_term_end()
                duties.cancel()
            await self._apply_pending_entries()

    async def _lead(self) -> None:
        await self.formats.migrate()
        await self.duties.run()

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

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """Call any method, as this node."""
        return await self.router.call(method, request, timeout_s=timeout_s)

    def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AbstractAsyncContextManager[Stream]:
        """Open any stream, as this node."""
        return self.router.open(method, request)

    # -- connections --------------------------------------------------------------------------------------

    def attach_local(self, node_id: str, link: NodeLink) -> None:
        """Route a node's calls to the client in this process."""
        self.nodes.attach(node_id, link)

    def connection_ended(self, connection: Connection) -> None:
        """Handle the listener's report that an agent disconnected."""
        self.nodes.detach(connection)
