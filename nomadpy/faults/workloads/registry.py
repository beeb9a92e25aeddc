"""The workloads that need only a cluster's API, by name."""

from nomadpy.faults.workloads.append import Append
from nomadpy.faults.workloads.base import Workload
from nomadpy.faults.workloads.blocking import Blocking
from nomadpy.faults.workloads.counter import Counter
from nomadpy.faults.workloads.jobs_set import JobsSet
from nomadpy.faults.workloads.kv import KVLock, KVRegister
from nomadpy.faults.workloads.lock import Lock
from nomadpy.faults.workloads.register import Register

API_WORKLOADS: dict[str, type[Workload]] = {
    w.name: w for w in (Register, Counter, Append, JobsSet, Lock, Blocking, KVRegister, KVLock)
}
