"""Jobs that compete for a small pool of virtual addresses, and the invariant that each address has one stable owner."""

import asyncio
import contextlib
from typing import Any

import msgspec

from nomadpy.feature_state.catalog.schema import NAME_CLAIMS
from nomadpy.feature_state.network.schema import VIRTUAL_ADDRESSES
from nomadpy.models.calls import JobDeregister, JobWrite
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.simulator.workloads.jobs import CALL_TIMEOUT_S
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot

_JOBS = [f"virtual-{number}" for number in range(3)]
_SERVICES_PER_JOB = 20
_NAMES = 200


class VirtualAddressUsers:
    """Relies on subnets.py to enable the cluster network, with a pool in which names often collide."""

    def __init__(self, cluster: SimCluster, entropy: SeededEntropy, violations: list[str]) -> None:
        self._cluster = cluster
        self._entropy = entropy
        self._violations = violations

    def attach(self, server: SimServer) -> None:
        """Check each entry that a server applies."""
        assert server.process is not None
        store = server.process.store
        store.subscribe(lambda changes: self._applied(store.snapshot(), changes))

    async def run(self, stop: asyncio.Event) -> None:
        """Register, change and purge jobs until `stop` is set."""
        while not stop.is_set():
            await asyncio.gather(*map(self._register, _JOBS))
            await asyncio.sleep(self._entropy.uniform(0.5, 2.0))
            request = JobDeregister(
                job_id=self._entropy.choice(_JOBS), purge=True, options=self._options()
            )
            await self._call(jobs.DEREGISTER, request)

    def _applied(self, snapshot: Snapshot, changes: ChangeSet) -> None:
        rows = snapshot.rows(VIRTUAL_ADDRESSES)
        for change in changes.changes:
            if change.table != VIRTUAL_ADDRESSES.name:
                continue
            old, new = change.before, change.after
            if old and snapshot.rows(NAME_CLAIMS).get((old.namespace, old.name)) is not None:
                self._violations.append(f"service {old.name} lost its address {old.address}")
            if new and rows.count("name", (new.namespace, new.name)) != 1:
                self._violations.append(f"service {new.name} has two virtual addresses")

    async def _register(self, job_id: str) -> None:
        names = {self._entropy.choice(range(_NAMES)) for _ in range(_SERVICES_PER_JOB)}
        group: dict[str, Any] = {
            "Name": "group",
            "Count": 0,
            "Networks": [{"Mode": "bridge"}],
            "Services": [{"Name": f"service-{number}"} for number in sorted(names)],
            "Tasks": [{"Name": "task", "Driver": "mock_driver"}],
        }
        job = {"ID": job_id, "Name": job_id, "Datacenters": ["dc1"], "TaskGroups": [group]}
        await self._call(jobs.REGISTER, JobWrite(job=job, options=self._options()))

    def _options(self) -> WriteOptions:
        return WriteOptions(request_id=self._entropy.uuid())

    async def _call[Q: msgspec.Struct](self, method: Method[Q, Answer], request: Q) -> None:
        with contextlib.suppress(TimeoutError, NomadError):
            await self._cluster.request(self._entropy, method, request, within_s=CALL_TIMEOUT_S)
