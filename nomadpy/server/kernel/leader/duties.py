"""The leader's duties, started when this server is elected and stopped when it loses leadership.

A duty subclasses Duty (duty.py). It is listed in `LeaderDuties` below, or added by the server's
owner if it needs the owner's dependencies. Duties consume the state's ordered change feed and
never call each other.
"""

from __future__ import annotations

import asyncio

from nomadpy.models.cluster.operator import LeaderLoop
from nomadpy.pki.keyring import Keyring
from nomadpy.server.access.keyring.key_rotation import KeyRotation, MakeKey
from nomadpy.server.access.variables.locks import VariableLocks
from nomadpy.server.cluster.drains.drain_loop import Drainer
from nomadpy.server.cluster.liveness.missed_heartbeats import SilentNodes
from nomadpy.server.cluster.liveness.stranded import StrandedAllocations
from nomadpy.server.cluster.new_cluster import NewCluster
from nomadpy.server.integrations.frameworks.allocator import Allocator
from nomadpy.server.integrations.frameworks.sessions import Sessions
from nomadpy.server.integrations.kv.session_timers import SessionTimers
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.members import Outgoing
from nomadpy.server.scaling.autoscaling.autoscaler import Autoscaler
from nomadpy.server.workloads.allocations.recovery_loop import InterruptionRecovery
from nomadpy.server.workloads.deployments.template_deployments import TemplateDeployments
from nomadpy.server.workloads.deployments.traffic import Traffic
from nomadpy.server.workloads.deployments.watcher import DeploymentWatcher
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from nomadpy.server.workloads.health.cache import HealthCache
from nomadpy.server.workloads.health.recorder import HealthRecorder
from nomadpy.server.workloads.jobs.periodic import PeriodicJobs
from nomadpy.server.workloads.runs.retention import RunRetention
from nomadpy.server.workloads.scheduling.plan_applier import PlanApplier
from nomadpy.server.workloads.scheduling.worker import RunBlocking
from nomadpy.server.workloads.scheduling.worker_pool import WorkerPool
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.listeners import Listeners
from nomadpy.state.tables import restore_mode


class LeaderDuties:
    """All duties, with attributes for those that endpoints and metrics use. `run` lasts for one
    leadership term.
    """

    def __init__(
        self,
        core: Core,
        *,
        run_blocking: RunBlocking,
        make_root_key: MakeKey,
        keyring: Keyring,
        outgoing: Outgoing,
    ) -> None:
        self._core = core
        queue = EvalQueue(core)
        silent_nodes = SilentNodes(core)
        self.broker, self.blocked = queue.broker, queue.blocked
        self.heartbeats = silent_nodes.heartbeats
        self.applier = PlanApplier(core)
        self.sessions = Sessions(core)
        self.allocator = Allocator(core, self.sessions, self.applier, queue)
        self.workers = WorkerPool(
            core, queue, self.applier, run_blocking, self.allocator.contention, outgoing
        )
        self.health = HealthCache(core)
        self.health_recorder = HealthRecorder(core, self.health, run_blocking)
        self.garbage = Garbage(core, run_blocking, before_deleting=self.health_recorder.flush)
        self.keys = KeyRotation(core, keyring, make_root_key)
        self.locks = VariableLocks(core)
        self.session_timers = SessionTimers(core)
        self.traffic = Traffic()
        self.autoscaler: Autoscaler | None = None
        self._duties: list[Duty] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._listeners = Listeners()
        for duty in (
            NewCluster(core, self.keys),
            self.applier,
            silent_nodes,
            StrandedAllocations(core),
            InterruptionRecovery(core),
            DeploymentWatcher(core, self.traffic),
            TemplateDeployments(core),
            Drainer(core),
            self.health_recorder,
            self.garbage,
            self.keys,
            self.locks,
            self.session_timers,
            PeriodicJobs(core),
            RunRetention(core),
            queue,
            self.workers,
            self.sessions,
            # After the applier, whose node table it reads.
            self.allocator,
        ):
            self.add(duty)
        self.active = False
        self.is_scratch = False
        """Whether this server only verifies a snapshot, and so must not use the credentials in it."""
        core.store.subscribe(self._on_change)

    def scale_by(self, autoscaler: Autoscaler) -> None:
        """Add the autoscaler, which needs dependencies from the server's owner."""
        self.autoscaler = autoscaler
        self.traffic.on_waiting = autoscaler.connections_wait
        self.add(autoscaler)

    def add(self, duty: Duty) -> None:
        """Add a duty, before the server runs."""
        self._duties.append(duty)
        if type(duty).changed is not Duty.changed:
            self._listeners.add(duty.changed, duty.tables)

    async def run(self) -> None:
        """Restore every duty from the state, then run them until canceled."""
        self.active = True
        try:
            self._restore()
            async with asyncio.TaskGroup() as tasks:
                self._tasks = [
                    tasks.create_task(duty.run(), name=duty.name)
                    for duty in filter(self._may_run, self._duties)
                ]
        finally:
            self.active = False
            self._tasks = []
            for duty in self._duties:
                duty.stop()

    def interrupt(self) -> None:
        """Cancel every duty before it can take another step. Canceling `run` takes several turns of the event loop."""
        for task in self._tasks:
            task.cancel()

    def loops(self) -> list[LeaderLoop]:
        """Return each duty's latest activity, sorted by name."""
        summaries = [
            duty.rounds.summary(duty.name, running=self.active and self._may_run(duty))
            for duty in self._duties
        ]
        return sorted(summaries, key=lambda loop: loop.name)

    def _may_run(self, duty: Duty) -> bool:
        state = self._core.snapshot()
        if duty.is_external:
            return not (self.is_scratch or restore_mode.is_isolated(state))
        return not (duty.waits_for_restore and restore_mode.is_restoring(state))

    def _restore(self) -> None:
        # Use a separate call, because a snapshot held by `run` would stay in memory for the whole term.
        snapshot = self._core.snapshot()
        for duty in self._duties:
            duty.restore(snapshot)

    def _on_change(self, changes: ChangeSet) -> None:
        if self.active:
            self._listeners.notify(changes)
