"""Tenants that compete for the same host ports, and the invariant that no two of them ever hold one."""

import asyncio
import contextlib
from typing import Any

import msgspec

from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.calls import JobDeregister, JobWrite
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.models.nodes.host_ports import host_names, proxy_ports, static_ports
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.workloads.jobs import CALL_TIMEOUT_S
from nomadpy.state.engine.snapshot import Snapshot

TENANTS = 4
INGRESS_PORT = 443
PORTS = (INGRESS_PORT, 7000)
KINDS = ("static", "proxy", "host name")
ROUTED = ("claim-2", "claim-3")
"""The tenants that claim host names with an `ingress` block."""


class ClaimUsers:
    """In each round all tenants register at the same instant, through any server, and later stop their jobs."""

    def __init__(self, cluster: SimCluster, entropy: SeededEntropy) -> None:
        self._cluster = cluster
        self._entropy = entropy
        self._names = [f"claim-{number}" for number in range(TENANTS)]

    async def run(self, stop: asyncio.Event) -> None:
        """Compete until `stop` is set."""
        while not stop.is_set():
            await asyncio.gather(*map(self._register, self._names))
            await asyncio.sleep(self._entropy.uniform(0.5, 2.0))
            await self.stop_jobs()
            await asyncio.sleep(self._entropy.uniform(0.0, 2.0))

    async def stop_jobs(self) -> None:
        """Try once to stop every tenant's job."""
        requests = [JobDeregister(job_id=name, options=self._options()) for name in self._names]
        await asyncio.gather(*(self._call(jobs.DEREGISTER, request) for request in requests))

    async def _register(self, name: str) -> None:
        job = _job(name, self._entropy.choice(KINDS), self._entropy.choice(PORTS))
        await self._call(jobs.REGISTER, JobWrite(job=job, options=self._options()))

    def _options(self) -> WriteOptions:
        return WriteOptions(request_id=self._entropy.uuid())

    async def _call[Q: msgspec.Struct](self, method: Method[Q, Answer], request: Q) -> None:
        # Most are rejected. The invariant checks what was stored.
        with contextlib.suppress(TimeoutError, NomadError):
            await self._cluster.request(self._entropy, method, request, within_s=CALL_TIMEOUT_S)


def _job(name: str, kind: str, port: int) -> dict[str, Any]:
    task = {"Name": "task", "Driver": "mock_driver", "Resources": {"CPU": 10, "MemoryMB": 10}}
    group: dict[str, Any] = {"Name": "group", "Tasks": [task]}
    if kind == "static":
        group["Networks"] = [{"ReservedPorts": [{"Label": "http", "Value": port}]}]
    else:
        proxy = {"Port": port} if kind == "proxy" else {"HostNames": [f"{port}.example.org"]}
        group["Count"] = 0
        block = "Ingress" if kind == "host name" and name in ROUTED else "Proxy"
        group["Services"] = [{"Name": name, "PortLabel": "80", block: proxy}]
    return {"ID": name, "Name": name, "Datacenters": ["dc1"], "TaskGroups": [group]}


def claim_problem(snapshot: Snapshot) -> str:
    """Return the port or host name that two jobs both hold, or ""."""
    exclusive: dict[int | str, str] = {}
    proxied = snapshot.proxied_jobs()
    if any(host_names(job) for job in proxied):
        exclusive[INGRESS_PORT] = "the ingress"
    for job in proxied:
        claims: list[int | str] = [*(port for _, port in proxy_ports(job)), *host_names(job)]
        for claim in claims:
            if exclusive.setdefault(claim, job.id) != job.id:
                return f"{job.id} and {exclusive[claim]} both hold {claim}"
    if not exclusive:
        return ""
    for job in snapshot.jobs():
        for port in () if job.stop else static_ports(job):
            if exclusive.get(port, job.id) != job.id:
                return f"{job.id} and {exclusive[port]} both hold {port}"
        for alloc in snapshot.allocs_by_job(job.namespace, job.id):
            for _, port, _, _ in () if alloc.client_status in CLIENT_TERMINAL else ports_of(alloc):
                # A job may replace its own static port with a proxy port or a host name.
                is_own_ingress = port == INGRESS_PORT and bool(host_names(job))
                if exclusive.get(port, job.id) != job.id and not is_own_ingress:
                    return f"an allocation of {job.id} and {exclusive[port]} both hold {port}"
    return ""
