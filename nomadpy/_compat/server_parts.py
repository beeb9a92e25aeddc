"""What DERIVED and SUPPLIED look up: parts of a server that had attributes, and the rules that features now register."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from nomadpy.server.access.keyring.key_rotation import KeyRotation
from nomadpy.server.access.variables.locks import VariableLocks
from nomadpy.server.cluster.liveness.missed_heartbeats import SilentNodes
from nomadpy.server.integrations.frameworks.allocator import Allocator
from nomadpy.server.integrations.frameworks.sessions import Sessions
from nomadpy.server.integrations.kv.session_timers import SessionTimers
from nomadpy.server.networking.ingress.admission import RouteRule, middleware_problem
from nomadpy.server.networking.ingress.named_middleware import definition_error
from nomadpy.server.scaling.autoscaling.autoscaler import Autoscaler
from nomadpy.server.storage.csi.rules import PluginRule
from nomadpy.server.storage.images.admission import ImageRule
from nomadpy.server.workloads.deployments.watcher import DeploymentWatcher
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from nomadpy.server.workloads.health.recorder import HealthRecorder
from nomadpy.server.workloads.scheduling.plan_applier import PlanApplier
from nomadpy.server.workloads.scheduling.worker_pool import WorkerPool

ATTRIBUTES: dict[str, Callable[[Any], object]] = {
    "Services.health": lambda services: services.duties.of(HealthRecorder).cache,
    "Duties.allocator": lambda duties: duties.of(Allocator),
    "Duties.applier": lambda duties: duties.of(PlanApplier),
    "Duties.autoscaler": lambda duties: duties.find(Autoscaler),
    "Duties.blocked": lambda duties: duties.of(EvalQueue).blocked,
    "Duties.broker": lambda duties: duties.of(EvalQueue).broker,
    "Duties.garbage": lambda duties: duties.of(Garbage),
    "Duties.health": lambda duties: duties.of(HealthRecorder).cache,
    "Duties.health_recorder": lambda duties: duties.of(HealthRecorder),
    "Duties.heartbeats": lambda duties: duties.of(SilentNodes).heartbeats,
    "Duties.keys": lambda duties: duties.of(KeyRotation),
    "Duties.locks": lambda duties: duties.of(VariableLocks),
    "Duties.session_timers": lambda duties: duties.of(SessionTimers),
    "Duties.sessions": lambda duties: duties.of(Sessions),
    "Duties.traffic": lambda duties: duties.of(DeploymentWatcher).traffic,
    "Duties.workers": lambda duties: duties.of(WorkerPool),
}

ARGUMENTS = {
    "admit.rules": (PluginRule(), ImageRule(), RouteRule()),
    "assess.checks": (middleware_problem,),
    "check.checks": (definition_error,),
}
