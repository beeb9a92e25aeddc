"""The workloads that need only a cluster's API, by name."""

from __future__ import annotations

from nomadpy.chaos.workload.append import Append
from nomadpy.chaos.workload.base import Workload
from nomadpy.chaos.workload.blocking import Blocking
from nomadpy.chaos.workload.counter import Counter
from nomadpy.chaos.workload.jobs_set import JobsSet
from nomadpy.chaos.workload.lock import Lock
from nomadpy.chaos.workload.register import Register

API_WORKLOADS: dict[str, type[Workload]] = {
    w.name: w for w in (Register, Counter, Append, JobsSet, Lock, Blocking)
}
