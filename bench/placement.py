"""Measure placement throughput with real servers, simulated nodes and jobs submitted over the HTTP API.

    python -m bench.placement [--nodes 1000] [--shape big] [--servers 1|3] [--jobs 1000] [--count 10] [--clients 16]
                              [--big 10000] [--runs 1] [--idle SECONDS]
                              [--against http://HOST:PORT [--against-pid PID] [--against-driver NAME]]

There are three workloads: a batch job with --big allocations, a service job of the same size, and --jobs jobs with
--count allocations each from --clients concurrent clients. A placement counts once the job summary shows it. One server
uses plain HTTP; three use TLS, and requests go to the leader. --idle first measures the cost of idle nodes: with
`--mode live`, their heartbeats and blocking queries. --against repeats the workloads on another server over plain HTTP,
using only fields that Nomad supports, and prints both results. Everything is cleaned up at the end, including the other
server's jobs.
"""

import argparse
import asyncio
import contextlib
import json
import os
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp
import psutil

from bench import interrupt
from nomadpy.demo.client import until
from nomadpy.demo.cluster import HOST, Daemon, LocalCluster, free_ports

AGAINST_HELP = """\
The other server must have its nodes already, as many and as large: nothing is started for it. Whatever keeps them
registered will do; for a server of ours:

    nomadpy simulate nodes -count 1000 -shape big -mode static -address HOST:4647

They must have the driver that tasks ask for (--against-driver). Figures that only its processes could tell stand as `-`,
unless --against-pid names one of this machine.
"""

START_S = 60.0
PLACE_S = 300.0
SETTLE_S = 5.0
COLLECT_S = 120.0
"""The timeout for the other server to garbage collect a purged job."""

Results = dict[str, float | None]
"""Results by name. None means unavailable."""


class Target:
    """A server under load: its API, and the processes whose time and memory are counted."""

    def __init__(
        self,
        name: str,
        base: str,
        pids: list[int],
        tls: ssl.SSLContext | None,
        *,
        driver: str = "raw_exec",
        ours: bool = True,
        token: str = "",
    ) -> None:
        """driver: the task driver. ours: whether purged jobs are collected automatically. token: the ACL token."""
        self.name = name
        self.base = base
        self.pids = pids
        self.tls = tls
        self.driver = driver
        self.ours = ours
        self.token = token

    @property
    def headers(self) -> dict[str, str]:
        """The headers for every request."""
        return {"X-Nomad-Token": self.token} if self.token else {}

    def cpu_s(self) -> float | None:
        """Return the CPU seconds of the processes and their children, or None if there are no processes."""
        if not self.pids:
            return None
        return sum(sum(process.cpu_times()[:2]) for process in self._processes())

    def cpu_since(self, before: float | None) -> float | None:
        """CPU seconds used since `cpu_s` was `before`."""
        now = self.cpu_s()
        return None if now is None or before is None else now - before

    def rss_mb(self) -> float | None:
        """Return their resident memory in MiB, or None if there are no processes."""
        if not self.pids:
            return None
        return sum(process.memory_info().rss for process in self._processes()) / 2**20

    def _processes(self) -> list[psutil.Process]:
        parents = [psutil.Process(pid) for pid in self.pids]
        return [
            *parents,
            *(child for parent in parents for child in parent.children(recursive=True)),
        ]


class Api:
    """A minimal HTTP API client."""

    def __init__(self, session: aiohttp.ClientSession, target: Target) -> None:
        self._session = session
        self._target = target

    async def request(self, method: str, path: str, body: object = None) -> Any:
        """Send a request. Raises RuntimeError if it is rejected."""
        options: dict[str, Any] = {"ssl": self._target.tls} if self._target.tls else {}
        url = f"{self._target.base}{path}"
        options["headers"] = self._target.headers
        async with self._session.request(method, url, json=body, **options) as response:
            text = await response.text()
            if response.status != 200:
                raise RuntimeError(f"{method} {url}: {response.status} {text[:300]}")
            # Some Nomad responses have no body.
            return json.loads(text) if text else None

    async def size(self, path: str) -> int:
        """The length of a GET's body, which is not decoded."""
        options: dict[str, Any] = {"ssl": self._target.tls} if self._target.tls else {}
        async with self._session.get(f"{self._target.base}{path}", **options) as response:
            body = await response.read()
            if response.status != 200:
                raise RuntimeError(f"GET {path}: {response.status} {body[:300]!r}")
            return len(body)

    async def term(self) -> int:
        """Return the Raft term, which increases with each election."""
        return int((await self.request("GET", "/v1/agent/self"))["stats"]["raft"]["term"])

    async def placed(self, job_id: str) -> int:
        """How many allocations of the job exist."""
        summary = await self.request("GET", f"/v1/job/{job_id}/summary")
        return placed_count(summary["Summary"])


def placed_count(summary: dict[str, dict[str, int]] | None) -> int:
    """Return how many allocations a job summary shows."""
    return sum(
        number
        for group in (summary or {}).values()
        for name, number in group.items()
        if name != "Queued"
    )


def job(job_id: str, count: int, kind: str, driver: str) -> dict[str, Any]:
    """A registration of one group with one small task."""
    task = {
        "Name": "task",
        "Driver": driver,
        "Config": {"command": "/bin/sleep", "args": ["3600"]},
        "Resources": {"CPU": 10, "MemoryMB": 10},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
    }
    group = {"Name": "group", "Count": count, "EphemeralDisk": {"SizeMB": 10}, "Tasks": [task]}
    return {"Job": {"ID": job_id, "Type": kind, "Datacenters": ["*"], "TaskGroups": [group]}}


async def idle(target: Target, seconds: float) -> Results:
    """Measure the cost of idle nodes after they have registered."""
    await asyncio.sleep(SETTLE_S)
    cpu_s = target.cpu_s()
    await asyncio.sleep(seconds)
    used_s = target.cpu_since(cpu_s)
    return {
        "cores": None if used_s is None else used_s / seconds,
        "server RSS MB": target.rss_mb(),
    }


async def one_large(api: Api, target: Target, job_id: str, count: int, kind: str) -> Results:
    """Time one job from registration until all its allocations exist."""
    cpu_s, started_at = target.cpu_s(), time.perf_counter()
    await api.request("PUT", "/v1/jobs", job(job_id, count, kind, target.driver))
    submitted = time.perf_counter() - started_at
    while await api.placed(job_id) < count:
        if time.perf_counter() - started_at > PLACE_S:
            raise RuntimeError(f"{job_id}: not all of {count} placed in {PLACE_S:.0f} s")
        await asyncio.sleep(0.02)
    elapsed = time.perf_counter() - started_at
    return _summarize(target, count, elapsed, cpu_s, [submitted])


async def many_small(
    api: Api, target: Target, prefix: str, jobs: int, count: int, clients: int
) -> Results:
    """Time many jobs from concurrent clients until all their allocations exist."""
    numbers = iter(range(jobs))
    latencies: list[float] = []
    cpu_s, started_at = target.cpu_s(), time.perf_counter()

    async def client() -> None:
        for number in numbers:
            sent_at = time.perf_counter()
            job_spec = job(f"{prefix}{number:05}", count, "service", target.driver)
            await api.request("PUT", "/v1/jobs", job_spec)
            latencies.append(time.perf_counter() - sent_at)

    async with asyncio.TaskGroup() as group:
        for _ in range(clients):
            group.create_task(client())
    while True:
        polled_at = time.perf_counter()
        stubs = await api.request("GET", f"/v1/jobs?prefix={prefix}")
        if sum(placed_count(stub["JobSummary"]["Summary"]) for stub in stubs) >= jobs * count:
            break
        if time.perf_counter() - started_at > PLACE_S:
            raise RuntimeError(f"not all of {jobs} jobs placed in {PLACE_S:.0f} s")
        # Poll long lists less often, so that polling does not skew the result.
        await asyncio.sleep(max(0.05, 5 * (time.perf_counter() - polled_at)))
    elapsed = time.perf_counter() - started_at
    return _summarize(target, jobs * count, elapsed, cpu_s, latencies)


def _summarize(
    target: Target, placed: int, elapsed: float, cpu_s: float | None, latencies: list[float]
) -> Results:
    ordered = sorted(latencies)
    return {
        "placements/s": placed / elapsed,
        "register p50 ms": ordered[len(ordered) // 2] * 1000,
        "register p99 ms": ordered[min(len(ordered) - 1, len(ordered) * 99 // 100)] * 1000,
        "server CPU s": target.cpu_since(cpu_s),
        "server RSS MB": target.rss_mb(),
    }


async def measure(target: Target, options: argparse.Namespace) -> dict[str, list[Results]]:
    """Run all workloads on one server, and return the results of each run."""
    results: dict[str, list[Results]] = {}
    connector = aiohttp.TCPConnector(limit=options.clients + 2)
    timeout = aiohttp.ClientTimeout(total=PLACE_S)
    async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
        api = Api(session, target)
        await _wait_nodes(api, options.nodes)
        if options.idle:
            results[f"{options.nodes:,} nodes, no work"] = [await idle(target, options.idle)]
        for run in range(options.runs):
            prefix = f"placement-{os.getpid()}-{run}"
            for kind in ("batch", "service"):
                name = f"1 {kind} job x {options.big:,}"
                result = await one_large(api, target, f"{prefix}-{kind}", options.big, kind)
                results.setdefault(name, []).append(result)
                await _purge(api, target, [f"{prefix}-{kind}"])
            name = f"{options.jobs:,} jobs x {options.count}, {options.clients} clients"
            result = await many_small(
                api, target, f"{prefix}-small-", options.jobs, options.count, options.clients
            )
            results.setdefault(name, []).append(result)
            small = [f"{prefix}-small-{number:05}" for number in range(options.jobs)]
            await _purge(api, target, small)
    return results


async def _wait_nodes(api: Api, expected: int) -> None:
    end = time.monotonic() + START_S
    while time.monotonic() < end:
        with contextlib.suppress(RuntimeError, aiohttp.ClientError):
            nodes = await api.request("GET", "/v1/nodes")
            if sum(node["Status"] == "ready" for node in nodes) >= expected:
                return
        await asyncio.sleep(0.3)
    raise RuntimeError(f"not {expected} ready nodes within {START_S:.0f} s")


async def _purge(api: Api, target: Target, job_ids: list[str]) -> None:
    """Purge jobs and wait for garbage collection, so that it does not affect the next measurement."""
    for job_id in job_ids:
        await api.request("DELETE", f"/v1/job/{job_id}?purge=true")
    end = time.monotonic() + COLLECT_S
    remaining = True
    while remaining:
        await asyncio.sleep(0.5)
        if not target.ours:
            await api.request("PUT", "/v1/system/gc", {})
            if time.monotonic() > end:
                print(f"{target.name} still has allocations of {job_ids[0]}", flush=True)
                return
        remaining = bool(
            await api.request("GET", "/v1/evaluations?status=pending&per_page=1")
        ) or any(
            [await api.request("GET", f"/v1/job/{job_id}/allocations") for job_id in job_ids[:1]]
        )


def _responds(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=2) as response:
            return len(response.read()) > len('""')
    except OSError:
        return False


@contextlib.contextmanager
def one_server(directory: Path, *, more: str = "") -> Iterator[Daemon]:
    """Run a plain HTTP server and wait for it to become leader. more: extra configuration lines."""
    http, rpc = free_ports(2)
    daemon = Daemon("server-1", "server", directory / "server-1", http, rpc)
    daemon.folder.mkdir()
    daemon.config_file.write_text(
        f'data_dir = "{daemon.folder / "data"}"\nbind_addr = "{HOST}"\nlog_level = "WARN"\n'
        f"ports {{\n  http = {http}\n  rpc  = {rpc}\n}}\n"
        "server {\n  enabled          = true\n  bootstrap_expect = 1\n}\n"
        f"limits {{\n  http_max_conns_per_client = 0\n}}\n{more}",
        encoding="utf-8",
    )
    daemon.start()
    try:
        wait_leader(daemon)
        yield daemon
    finally:
        daemon.stop()


def wait_leader(daemon: Daemon) -> None:
    """Wait for a newly started server to become leader."""
    until(
        lambda: _responds(f"http://{daemon.http}/v1/status/leader"),
        seconds=START_S,
        what="a leader",
    )


@contextlib.contextmanager
def servers(
    directory: Path, number: int, *, more: str = ""
) -> Iterator[tuple[Target, list[str], list[str]]]:
    """Start servers. Yield the target, their RPC addresses and the flags needed to connect."""
    if number == 1:
        with one_server(directory, more=more) as daemon:
            target = Target("nomadpy", f"http://{daemon.http}", [daemon.pid], None)
            yield target, [f"{HOST}:{daemon.rpc_port}"], []
        return
    limits = "limits {\n  http_max_conns_per_client = 0\n}\n"
    with LocalCluster(directory, servers=number, clients=0, server_extra=limits + more) as cluster:
        cluster.prepare()
        cluster.start()
        leader = cluster.wait_leader()
        files = cluster.certificates
        tls = ssl.create_default_context(cafile=str(files / "nomad-agent-ca.pem"))
        tls.check_hostname = False
        tls.load_cert_chain(files / "global-cli-nomad.pem", files / "global-cli-nomad-key.pem")
        target = Target(
            f"nomadpy x{number}", f"https://{leader.http}", [d.pid for d in cluster.servers], tls
        )
        flags = [f"-ca={files / 'nomad-agent-ca.pem'}"]
        flags += [f"-cert={files / 'global-client-nomad.pem'}"]
        flags += [f"-key={files / 'global-client-nomad-key.pem'}"]
        yield target, [f"{HOST}:{leader.rpc_port}"], flags


@contextlib.contextmanager
def simulated_nodes(
    options: argparse.Namespace, addresses: list[str], flags: list[str]
) -> Iterator[subprocess.Popen[str]]:
    """Run simulated nodes in a separate process, and yield once they are registered."""
    line = [sys.executable, "-m", "nomadpy", "simulate", "nodes", f"-count={options.nodes}"]
    line += [f"-shape={options.shape}", f"-mode={options.mode}", *flags]
    line += [f"-address={address}" for address in addresses]
    process = subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    assert process.stdout is not None
    try:
        print(process.stdout.readline().strip() or "the nodes were not registered", file=sys.stderr)
        yield process
    finally:
        process.terminate()
        process.wait()


def table(columns: dict[str, dict[str, list[Results]]]) -> str:
    """Format the median of each workload and metric, with `-` for unavailable values."""
    names = list(columns)
    lines = ["| workload | figure | " + " | ".join(names) + " |", "|---|---|" + "---|" * len(names)]
    first = columns[names[0]]
    for workload, runs in first.items():
        for metric in runs[0]:
            cells = []
            for results in columns.values():
                values = sorted(
                    value for run in results[workload] if (value := run[metric]) is not None
                )
                if not values:
                    cells.append("-")
                    continue
                middle = values[len(values) // 2]
                cells.append(f"{middle:,.0f}" if middle >= 100 else f"{middle:.2f}")
            lines.append(f"| {workload} | {metric} | " + " | ".join(cells) + " |")
    return "\n".join(lines)


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(
        description=(__doc__ or "").splitlines()[0],
        epilog=AGAINST_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--shape", default="big")
    parser.add_argument("--mode", default="static", choices=("static", "live"))
    parser.add_argument("--servers", type=int, default=1, choices=(1, 3, 5))
    parser.add_argument("--jobs", type=int, default=1000)
    parser.add_argument("--count", type=int, default=10)
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--big", type=int, default=10_000)
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--idle", type=float, default=0.0, help="seconds to measure without work")
    parser.add_argument("--against", default="", help="another server's http://HOST:PORT")
    parser.add_argument("--against-pid", type=int, default=0, help="its process, on this machine")
    parser.add_argument("--against-driver", default="raw_exec", help="the driver its nodes have")
    options = parser.parse_args()
    if options.against and not options.against.startswith("http://"):
        parser.error("--against takes http://HOST:PORT")

    columns: dict[str, dict[str, list[Results]]] = {}
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-placement-") as directory,
        servers(Path(directory), options.servers) as (target, addresses, flags),
        simulated_nodes(options, addresses, flags),
    ):
        columns[target.name] = asyncio.run(measure(target, options))
    if options.against:
        pids = [options.against_pid] if options.against_pid else []
        base = options.against.rstrip("/")
        other = Target(base, base, pids, None, driver=options.against_driver, ours=False)
        columns[other.name] = asyncio.run(measure(other, options))
    load = os.getloadavg()[0]
    print(f"{options.nodes:,} nodes of shape {options.shape}, load average at the end {load:.1f}\n")
    print(table(columns))


if __name__ == "__main__":
    main()
