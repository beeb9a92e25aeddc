"""The work that `side_by_side` gives to servers: variable writes, job placement and reads."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Collection
from dataclasses import dataclass
from typing import Any

import aiohttp

from bench import placement, process_usage, products
from bench.comparison import Direction, Measurement
from bench.products import Agent, Product

PARTS = ("writes", "small-jobs", "reads", "large-job")
ALLOCATIONS_PER_JOB = 10
JOB_CLIENTS = 16
READ_CLIENTS = 4
PLACEMENT_TIMEOUT_S = 300.0
SETTLE_S = 3.0
_NOMAD_LARGE_JOB_SHARE = 0.3
"""Nomad places a smaller job, and only once, because it needs half a minute for 10,000 allocations."""


@dataclass(frozen=True)
class Sizes:
    servers: int = 1
    seconds: float = 4.0
    nodes: int = 1000
    jobs: int = 1000
    large_job: int = 10_000


class Meter:
    """Measures elapsed time and the CPU time of the servers and of this process, from its creation."""

    def __init__(self, servers: list[Agent]) -> None:
        self._processes = [process for server in servers for process in server.processes()]
        self._server_cpu_s = process_usage.cpu_s(self._processes)
        self._own_cpu_s = time.process_time()
        self._started_at = time.perf_counter()

    def elapsed_s(self) -> float:
        return time.perf_counter() - self._started_at

    def server_cpu_s(self) -> float:
        return process_usage.cpu_s(self._processes) - self._server_cpu_s

    def rates(self, work: str, noun: str, count: int) -> list[Measurement]:
        """Return the rate and the cost of `count` operations."""
        elapsed_s = self.elapsed_s()
        own_percent = (time.process_time() - self._own_cpu_s) / elapsed_s * 100
        return [
            Measurement(work, f"{noun}s/s", count / elapsed_s, Direction.HIGHER),
            Measurement(work, f"server CPU µs per {noun}", self.server_cpu_s() / count * 1e6),
            Measurement(work, "load generator, % of a core", own_percent, Direction.NEITHER),
        ]


def measure(product: Product, parts: Collection[str], sizes: Sizes) -> list[Measurement]:
    """Run the parts on one cluster. Reads and the large job always follow the small jobs, which fill it."""
    results: list[Measurement] = []
    with products.servers(product, sizes.servers) as servers:
        time.sleep(SETTLE_S)
        if "writes" in parts:
            for clients in (1, 64):
                results += asyncio.run(_variable_writes(servers, clients, sizes.seconds))
        if set(parts) == {"writes"}:
            return results
        with products.simulated_nodes(product, servers[0], sizes.nodes):
            results += asyncio.run(_small_jobs(servers, sizes.jobs))
            memory_mb = process_usage.pss_mb(p for server in servers for p in server.processes())
            results.append(Measurement("After the small jobs", "server PSS, MiB", memory_mb))
            if "reads" in parts:
                results += asyncio.run(_reads(servers, sizes.seconds * 0.75))
            if "large-job" in parts:
                share, runs = (_NOMAD_LARGE_JOB_SHARE, 1) if product.is_nomad else (1, 3)
                count = max(1, round(sizes.large_job * share))
                attempts = [asyncio.run(_large_job(servers, run, count)) for run in range(runs)]
                results += sorted(attempts, key=lambda rows: rows[0].value)[runs // 2]
    return results


async def _variable_writes(servers: list[Agent], clients: int, seconds: float) -> list[Measurement]:
    paths = [f"/v1/var/k{client}" for client in range(clients)]
    meter = Meter(servers)
    count = await _repeat(servers[0], "PUT", paths, seconds, {"Items": {"v": "x" * 100}})
    work = f"Variable writes, {clients} client{'s' * (clients > 1)}"
    return meter.rates(work, "write", count)


async def _reads(servers: list[Agent], seconds: float) -> list[Measurement]:
    async with _api(servers[0]) as api:
        (job,) = await api.request("GET", "/v1/jobs?per_page=1")
        (allocation,) = await api.request("GET", "/v1/allocations?per_page=1")
    paths = {
        "a job": f"/v1/job/{job['ID']}",
        "an allocation": f"/v1/allocation/{allocation['ID']}",
        "all jobs": "/v1/jobs",
        "100 allocations": "/v1/allocations?per_page=100",
    }
    results = []
    for name, path in paths.items():
        meter = Meter(servers)
        count = await _repeat(servers[0], "GET", [path] * READ_CLIENTS, seconds)
        rate = count / meter.server_cpu_s()
        results.append(Measurement(f"Read {name}", "reads per CPU second", rate, Direction.HIGHER))
    return results


async def _repeat(
    server: Agent, method: str, paths: list[str], seconds: float, body: object = None
) -> int:
    """Send requests for a while with one client per path, and return how many were sent."""
    count, end = 0, time.monotonic() + seconds

    async def client(session: aiohttp.ClientSession, path: str) -> None:
        nonlocal count
        while True:
            async with session.request(method, path, json=body) as response:
                await response.read()
                response.raise_for_status()
            count += 1
            if time.monotonic() >= end:
                return

    base, headers = f"http://{server.api.address}", {"Accept-Encoding": "identity"}
    async with aiohttp.ClientSession(base, headers=headers) as session:
        await asyncio.gather(*(client(session, path) for path in paths))
    return count


async def _small_jobs(servers: list[Agent], jobs: int) -> list[Measurement]:
    numbers = iter(range(jobs))
    work = f"{jobs:,} jobs of {ALLOCATIONS_PER_JOB}, {JOB_CLIENTS} clients"

    async def client(api: placement.Api) -> None:
        for number in numbers:
            await api.request("PUT", "/v1/jobs", _job(f"many-{number:05}", ALLOCATIONS_PER_JOB))

    async with _api(servers[0]) as api:
        meter = Meter(servers)
        await asyncio.gather(*(client(api) for _ in range(JOB_CLIENTS)))
        # This CPU time includes the placements that were made in the meantime.
        registrations = meter.rates(f"{work}, until registered", "registration", jobs)
        while True:
            started_at = time.perf_counter()
            stubs = await api.request("GET", "/v1/jobs?prefix=many-")
            placed = sum(placement.placed_count(stub["JobSummary"]["Summary"]) for stub in stubs)
            if placed >= jobs * ALLOCATIONS_PER_JOB:
                return registrations + meter.rates(f"{work}, until placed", "placement", placed)
            _check_timeout(meter, placed)
            # Polling takes less than a tenth of the time.
            await asyncio.sleep(min(1, max(0.05, 10 * (time.perf_counter() - started_at))))


async def _large_job(servers: list[Agent], run: int, count: int) -> list[Measurement]:
    job_id = f"one-{run}"
    async with _api(servers[0]) as api:
        meter = Meter(servers)
        await api.request("PUT", "/v1/jobs", _job(job_id, count))
        while (placed := await api.placed(job_id)) < count:
            _check_timeout(meter, placed)
            await asyncio.sleep(0.02 if meter.elapsed_s() < 2 else 0.1)
        results = meter.rates("One large job", "placement", placed)
        await api.request("DELETE", f"/v1/job/{job_id}?purge=true")
    pending = "/v1/evaluations?status=pending&per_page=1"
    servers[0].wait_for("pending evaluations", lambda: not servers[0].api.get(pending))
    await asyncio.sleep(1)
    return results


def _check_timeout(meter: Meter, placed: int) -> None:
    if meter.elapsed_s() > PLACEMENT_TIMEOUT_S:
        raise TimeoutError(f"only {placed} allocations were placed in {PLACEMENT_TIMEOUT_S:g}s")


def _job(job_id: str, count: int) -> dict[str, Any]:
    request = placement.job(job_id, count, "batch", "raw_exec")
    job = request["Job"]
    job.update(Name=job_id, Priority=50, Datacenters=["dc1"], Region="global", Namespace="default")
    (group,) = job["TaskGroups"]
    restart = {"Attempts": 0, "Mode": "fail", "Interval": 60 * 10**9, "Delay": 10**9}
    group.update(Name="g", RestartPolicy=restart)
    group["Tasks"][0].update(Name="t", KillTimeout=10**9)
    return request


@contextlib.asynccontextmanager
async def _api(server: Agent) -> AsyncIterator[placement.Api]:
    base = f"http://{server.api.address}"
    async with aiohttp.ClientSession() as session:
        yield placement.Api(session, placement.Target(base, base, [], None))
