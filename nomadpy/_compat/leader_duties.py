"""The released LeaderDuties, which created its duties, and had an attribute for those that endpoints use."""

from __future__ import annotations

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
from nomadpy.server.kernel.leader.duties import Duties
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.members import Outgoing
from nomadpy.server.scaling.autoscaling.autoscaler import Autoscaler
from nomadpy.server.workloads.allocations.recovery_loop import InterruptionRecovery
from nomadpy.server.workloads.deployments.template_deployments import TemplateDeployments
from nomadpy.server.workloads.deployments.watcher import DeploymentWatcher
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from nomadpy.server.workloads.health.cache import HealthCache
from nomadpy.server.workloads.health.recorder import HealthRecorder
from nomadpy.server.workloads.jobs.periodic import PeriodicJobs
from nomadpy.server.workloads.runs.retention import RunRetention
from nomadpy.server.workloads.scheduling.plan_applier import PlanApplier
from nomadpy.server.workloads.scheduling.worker_pool import WorkerPool


class LeaderDuties(Duties):
    """Duties that start with the loops that this class created. Their former attributes are in server_parts.py."""

    def __init__(
        self,
        core: Core,
        *,
        run_blocking: RunBlocking,
        make_root_key: MakeKey,
        keyring: Keyring,
        outgoing: Outgoing,
    ) -> None:
        health = HealthCache(core)
        super().__init__(core)
        keys = self.add(KeyRotation(core, keyring, make_root_key))
        applier = self.add(PlanApplier(core))
        queue = self.add(EvalQueue(core))
        sessions = self.add(Sessions(core))
        allocator = self.add(Allocator(core, sessions, applier, queue))
        recorder = self.add(HealthRecorder(core, health, run_blocking))
        self.add(NewCluster(core, keys))
        self.add(Garbage(core, run_blocking, before_deleting=recorder.flush))
        self.add(WorkerPool(core, queue, applier, run_blocking, allocator.contention, outgoing))
        for kind in (
            SilentNodes,
            StrandedAllocations,
            InterruptionRecovery,
            DeploymentWatcher,
            TemplateDeployments,
            Drainer,
            VariableLocks,
            SessionTimers,
            PeriodicJobs,
            RunRetention,
        ):
            self.add(kind(core))

    def scale_by(self, autoscaler: Autoscaler) -> None:
        """Add the autoscaler."""
        self.of(DeploymentWatcher).traffic.on_waiting = autoscaler.connections_wait
        self.add(autoscaler)
