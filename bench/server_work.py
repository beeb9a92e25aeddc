"""The work that `side_by_side` gives to servers: variable writes, registrations, job placement and reads."""

import asyncio
import contextlib
import json
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import psutil

from bench import placement, process_usage, products
from bench.comparison import Direction, Measurement
from bench.products import Agent, Product

_PARTS_WITHOUT_NODES = ("writes", "registrations")
_PARTS_WITH_NODES = ("small-jobs", "reads", "large-job")
PARTS = (*_PARTS_WITHOUT_NODES, *_PARTS_WITH_NODES)
WRK_PARTS = (*_PARTS_WITHOUT_NODES, "reads")
ALLOCATIONS_PER_JOB = 10
JOB_CLIENTS = 16
READ_CLIENTS = 4
PLACEMENT_TIMEOUT_S = 300.0
SETTLE_S = 3.0


@dataclass(frozen=True)
class Sizes:
    servers: int = 1
    seconds: float = 4.0
    nodes: int = 1000
    jobs: int = 1000
    large_job: int = 10_000
    secure: bool = True

    @property
    def peer_large_job(self) -> int:
        """Peers place a smaller job, and only once, because they need half a minute or more for 10,000 allocations."""
        return max(1, round(self.large_job * 0.3))


class Meter:
    """Measures elapsed time and the CPU time of the servers and of the load generator, from its creation."""

    def __init__(self, processes: Sequence[psutil.Process], *generators: psutil.Process) -> None:
        """generators: child processes that send requests, besides this process."""
        self._generators = [psutil.Process(), *generators]
        self._processes = processes
        self._server_cpu_s = process_usage.cpu_s(self._processes)
        self._own_cpu_s = process_usage.cpu_s(self._generators)
        self._started_at = time.perf_counter()

    def elapsed_s(self) -> float:
        return time.perf_counter() - self._started_at

    def server_cpu_s(self) -> float:
        return process_usage.cpu_s(self._processes) - self._server_cpu_s

    def rates(self, work: str, noun: str, count: int) -> list[Measurement]:
        """Return the rate and the cost of `count` operations."""
        elapsed_s = self.elapsed_s()
        own_percent = (process_usage.cpu_s(self._generators) - self._own_cpu_s) / elapsed_s * 100
        return [
            Measurement(work, f"{noun}s/s", count / elapsed_s, Direction.HIGHER),
            Measurement(work, f"server CPU µs per {noun}", self.server_cpu_s() / count * 1e6),
            Measurement(work, "load generator, % of a core", own_percent, Direction.NEITHER),
        ]


def _processes(servers: list[Agent]) -> list[psutil.Process]:
    return [process for server in servers for process in server.processes()]


def measure(product: Product, parts: Collection[str], sizes: Sizes) -> list[Measurement]:
    """Placement gets its own cluster, so that it does not depend on how much the timed parts wrote."""
    results: list[Measurement] = []
    if any(part in parts for part in _PARTS_WITHOUT_NODES):
        with _cluster(product, sizes) as servers:
            if "writes" in parts:
                for clients in (1, 64):
                    results += _variable_writes(servers, clients, sizes.seconds)
            if "registrations" in parts:
                results += _paused_registrations(servers, sizes.seconds)
    if any(part in parts for part in _PARTS_WITH_NODES):
        results += _measure_with_nodes(product, parts, sizes)
    return results


@contextlib.contextmanager
def _cluster(product: Product, sizes: Sizes) -> Iterator[list[Agent]]:
    with products.servers(product, sizes.servers, secure=sizes.secure) as servers:
        # A new leader first generates its keys.
        probe = {"Items": {"v": "x"}}
        servers[0].wait_for("the keyring", lambda: servers[0].api.put("/v1/var/ready", probe))
        time.sleep(SETTLE_S)
        yield servers


def _measure_with_nodes(
    product: Product, parts: Collection[str], sizes: Sizes
) -> Iterator[Measurement]:
    """Reads and the large job always follow the small jobs, which fill the cluster."""
    with (
        _cluster(product, sizes) as servers,
        products.simulated_nodes(product, servers[0], sizes.nodes),
    ):
        yield from asyncio.run(_small_jobs(servers, sizes.jobs))
        memory_mb = process_usage.pss_mb(_processes(servers))
        yield Measurement("After the small jobs", "server PSS, MiB", memory_mb)
        if "reads" in parts:
            yield from _reads(servers, sizes.seconds * 0.75)
        if "large-job" in parts:
            count, runs = (sizes.peer_large_job, 1) if product.is_nomad else (sizes.large_job, 3)
            attempts = [asyncio.run(_large_job(servers, run, count)) for run in range(runs)]
            yield from sorted(attempts, key=lambda rows: rows[0].value)[runs // 2]


def _variable_writes(servers: list[Agent], clients: int, seconds: float) -> list[Measurement]:
    # Each value differs from the stored one, so that no product can skip the write.
    body = {"Items": {"v": "<n>" + "x" * 100}}
    meter, count = _repeat(servers, "PUT", "/v1/var/k<client>", clients, seconds, body)
    work = f"Variable writes, {clients} client{'s' if clients > 1 else ''}"
    return meter.rates(work, "write", count)


def _paused_registrations(servers: list[Agent], seconds: float) -> list[Measurement]:
    paused = {"SchedulerAlgorithm": "binpack", "PauseEvalBroker": True}
    servers[0].api.put("/v1/operator/scheduler/configuration", paused)
    results = []
    # nomadpy reuses admission work between jobs that differ only in their names.
    for kind, group in (("distinct", "g<n>"), ("similar", "g")):
        body = _job(f"{kind}-<n>", ALLOCATIONS_PER_JOB)
        body["Job"]["TaskGroups"][0]["Name"] = group
        meter, count = _repeat(servers, "PUT", "/v1/jobs", JOB_CLIENTS, seconds, body)
        work = f"Scheduling paused, {kind} jobs, {JOB_CLIENTS} clients"
        results += meter.rates(work, "registration", count)
    if servers[0].api.get("/v1/evaluations?status=complete&per_page=1"):
        raise RuntimeError("the server scheduled jobs although its evaluation broker was paused")
    return results


def _reads(servers: list[Agent], seconds: float) -> list[Measurement]:
    (job,) = servers[0].api.get("/v1/jobs?per_page=1")
    (allocation,) = servers[0].api.get("/v1/allocations?per_page=1")
    paths = {
        "a job": f"/v1/job/{job['ID']}",
        "an allocation": f"/v1/allocation/{allocation['ID']}",
        "all jobs": "/v1/jobs",
        "100 allocations": "/v1/allocations?per_page=100",
    }
    results = []
    for name, path in paths.items():
        meter, count = _repeat(servers, "GET", path, READ_CLIENTS, seconds)
        rate = count / meter.server_cpu_s()
        results.append(Measurement(f"Read {name}", "reads per CPU second", rate, Direction.HIGHER))
    return results


def _repeat(
    servers: list[Agent], method: str, path: str, clients: int, seconds: float, body: object = None
) -> tuple[Meter, int]:
    """Send requests with wrk (see requests.lua). Raises RuntimeError if any fails.

    The returned meter and request count start after a warm-up, which covers the TLS handshakes.
    """
    leader, processes, limit_s = servers[0], _processes(servers), round(seconds) + 120
    command = ["wrk", "-t1", f"-c{clients}", f"-d{limit_s}", "--timeout=30"]
    command += ["-s", str(Path(__file__).with_name("requests.lua"))]
    if leader.api.token:
        command += ["-H", f"X-Nomad-Token: {leader.api.token}"]
    command += [leader.url, method, path, json.dumps(body) if body else "", str(clients)]
    with psutil.Popen(command, stdout=subprocess.PIPE, text=True) as wrk:
        try:
            (warmup,) = _reported(wrk.stdout, "warm")
            meter = Meter(processes, wrk)
            time.sleep(seconds)
        finally:
            wrk.send_signal(signal.SIGINT)
        total, rejected, failed = _reported(wrk.stdout, "done")
    if rejected or failed or total <= warmup:
        raise RuntimeError(
            f"{method} {path} had {total - warmup} responses, {rejected} HTTP errors and {failed} socket errors"
        )
    return meter, total - warmup


def _reported(output: Iterable[str], word: str) -> list[int]:
    for line in output:
        if line.startswith(word):
            return [int(number) for number in line.split()[1:]]
    raise RuntimeError(f"wrk exited before it was {word}")


def small_jobs_title(jobs: int) -> str:
    return f"{jobs:,} jobs of {ALLOCATIONS_PER_JOB}, {JOB_CLIENTS} clients"


async def _small_jobs(servers: list[Agent], jobs: int) -> list[Measurement]:
    numbers = iter(range(jobs))
    work = small_jobs_title(jobs)

    async def client(api: placement.Api) -> None:
        for number in numbers:
            await api.request("PUT", "/v1/jobs", _job(f"many-{number:05}", ALLOCATIONS_PER_JOB))

    async with _api(servers[0]) as api:
        meter = Meter(_processes(servers))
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
        meter = Meter(_processes(servers))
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
    target = placement.Target(server.url, server.url, [], server.tls, token=server.api.token)
    async with aiohttp.ClientSession() as session:
        yield placement.Api(session, target)
