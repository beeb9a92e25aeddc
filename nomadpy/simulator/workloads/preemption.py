"""A workload with too little capacity: jobs of every type and priority preempt each other while nodes come and go.

CPU and devices run out, two namespaces share a quota, and each seed uses one scheduler algorithm. Unlike in the default
workload, a job may stay blocked, but only if none of it could be placed, even by preemption.
"""

import asyncio
from typing import Any

import msgspec

from nomadpy.models.calls import SchedulerConfigWrite
from nomadpy.models.cluster.operator import (
    SCHEDULER_ALGORITHMS,
    PreemptionConfig,
    SchedulerConfiguration,
)
from nomadpy.models.nodes.host_volume import FILE_SYSTEM, SINGLE_WRITER
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.rpc.methods import operator
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.capacity.devices import WHOLE
from nomadpy.scheduler.schedule import schedule
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.workloads.jobs import Promise, User
from nomadpy.simulator.workloads.quotas import SHARED
from nomadpy.simulator.workloads.volumes import DATA, STATE
from nomadpy.state.engine.snapshot import Snapshot

PER_ALLOC, STICKY = "per_alloc", "sticky"
"""Service jobs with host volumes."""
# Each job's type, priority, share of a small node's CPU per allocation, and device share in thousandths.
JOBS = (
    ("service", 90, 700, 0),
    ("batch", 20, 900, 400),
    ("system", 70, 300, 0),
    ("sysbatch", 40, 500, 0),
    ("service", 50, 900, 1000),
    ("service", 20, 600, 700),
    ("batch", 60, 400, 1000),
    ("sysbatch", 10, 200, 300),
    (PER_ALLOC, 80, 200, 0),
    (STICKY, 30, 150, 0),
)
_CONFIG = SchedulerConfiguration(
    preemption_config=PreemptionConfig(
        system_scheduler_enabled=True,
        sys_batch_scheduler_enabled=True,
        batch_scheduler_enabled=True,
        service_scheduler_enabled=True,
    ),
)


class PreemptionUser(User):
    """Owns one job of its type and priority."""

    may_scale = False

    def __init__(self, cluster: SimCluster, number: int, entropy: SeededEntropy) -> None:
        super().__init__(cluster, number, entropy)
        kind, self._priority, self._cpu, self._milli = JOBS[number % len(JOBS)]
        self._volume = kind if kind in (PER_ALLOC, STICKY) else ""
        self.promise.kind = "service" if self._volume else kind
        self.promise.may_wait = True
        # Not those with volumes, which are in the default namespace.
        if number % 3 == 1:
            self.promise.namespace = SHARED[number % len(SHARED)]
        # Different jobs want the same port.
        self._port = 9000 + number % 4

    def _job(self, generation: int) -> dict[str, Any]:
        job = super()._job(generation)
        kind = self.promise.kind
        job["Priority"] = self._priority
        group = job["TaskGroups"][0]
        task = group["Tasks"][0]
        task["Resources"] = {"CPU": self._cpu, "MemoryMB": 200}
        if self._milli:
            share = {"Share": self._milli} if self._milli < WHOLE else {}
            task["Resources"]["Devices"] = [{"Name": "nomadpy/gpu/sim", "Count": 1, **share}]
        if kind in ("batch", "sysbatch"):
            task["Config"] = {"run_for": 3}
        if kind in ("system", "sysbatch"):
            group["Count"] = 1
            job.pop("Update", None)
            group.pop("ReschedulePolicy", None)
        elif kind == "service":
            group["Migrate"] = {
                "MaxParallel": 1,
                "HealthCheck": "task_states",
                "MinHealthyTime": 500_000_000,
                "HealthyDeadline": 20_000_000_000,
            }
            if self._entropy.uniform(0, 1) < 0.5:
                group["Disconnect"] = {"LostAfter": 8_000_000_000, "Replace": True}
            if self._entropy.uniform(0, 1) < 0.3:
                job["AllAtOnce"] = True
            if self._volume:
                group["Volumes"] = {"data": _volume(self._volume)}
            if self._entropy.uniform(0, 1) < 0.3:
                group["EphemeralDisk"] = {"Sticky": True, "SizeMB": 300}
        return job


def _volume(kind: str) -> dict[str, Any]:
    return {
        "Name": "data",
        "Type": "host",
        "Source": DATA if kind == PER_ALLOC else STATE,
        "PerAlloc": kind == PER_ALLOC,
        "Sticky": kind == STICKY,
        "AccessMode": SINGLE_WRITER,
        "AttachmentMode": FILE_SYSTEM,
    }


async def configure(cluster: SimCluster) -> None:
    """Enable preemption for every job type, and set the seed's algorithm. Raises AssertionError if no server accepts."""
    algorithm = SCHEDULER_ALGORITHMS[cluster.seed % len(SCHEDULER_ALGORITHMS)]
    config = msgspec.structs.replace(_CONFIG, scheduler_algorithm=algorithm)
    for attempt in range(20):
        live = cluster.live()
        process = live[attempt % len(live)].process
        assert process is not None
        try:
            await process.server.call(
                operator.SET_SCHEDULER_CONFIGURATION, SchedulerConfigWrite(config=config)
            )
            return
        except NomadError:
            await asyncio.sleep(0.5)
    raise AssertionError("the scheduler's settings were not taken")


def waits_for_nothing(snapshot: Snapshot, promises: list[Promise], now_ns: int) -> str:
    """Describe a job that is unplaced even though it could be placed, or return ""."""
    entropy = SeededEntropy("check")
    for promise in promises:
        job = snapshot.job(promise.namespace, promise.job_id)
        if job is None or job.stop:
            continue
        evaluations = snapshot.evals_by_job(promise.namespace, promise.job_id)
        if not any(e.status == "blocked" for e in evaluations):
            continue
        evaluation = Evaluation(
            id=entropy.uuid(),
            namespace=job.namespace,
            job_id=job.id,
            type=job.type,
            priority=job.priority,
            triggered_by="job-register",
            status="pending",
        )
        decision = schedule(evaluation, snapshot, now_ns=now_ns, entropy=entropy)
        placed = [
            alloc
            for alloc in (decision.plan.placements if decision.plan else [])
            if snapshot.alloc(alloc.id) is None and not alloc.previous_allocation
        ]
        if placed:
            evicts = sum(len(alloc.preempted_allocations or ()) for alloc in placed)
            return (
                f"{promise.job_id} waits, and {len(placed)} of it could be placed "
                f"({evicts} evictions)"
            )
    return ""


def preempted(snapshot: Snapshot) -> int:
    """Return the total number of preempted allocations."""
    return sum(alloc.desired_status == "evict" for alloc in snapshot.allocs())
