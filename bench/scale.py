"""Scale: ten thousand live nodes, a million allocations, storms, and steady churn.

    ./run bench scale nodes|million|storms|churn [--servers N] [--nodes N] [--jobs N] [--count N]

nodes    Live nodes register, get services, and report them running and healthy. Then nothing happens for --seconds.
million  Batch jobs of a thousand allocations, in ten equal steps. Then all are stopped and collected. The nodes only
         heartbeat, so an allocation counts when it is placed; with --mode live, when it is reported running.
storms   Half the nodes fall silent and return; --burst jobs are registered concurrently; one write wakes --watches queries,
         and their clients disconnect.
churn    For --minutes, a service is updated, a batch job replaces an earlier one and a variable is written, --rate times a second.
         Finished work is kept for two minutes instead of hours. Exits with 1 if a server's memory is still growing at the end.

Each phase prints one row: its time, the CPU time of all servers, the memory and the data directory of one server
(the mean), all traffic on loopback, heartbeat latency (heartbeats.py), the holds of the
servers' event loops (holds.py), and the elections. The right number of those is 0.
"""

import argparse
import asyncio
import contextlib
import itertools
import resource
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import psutil

from bench import interrupt, watchers
from bench.heartbeats import heartbeats
from bench.holds import holds
from bench.placement import Api, Results, Target, job, servers, simulated_nodes
from nomadpy.runtime.event_loop.tls_buffers import use_growing_buffers

TIMEOUT_S = 1800.0
CLIENTS = 8
STEPS = 10
SHORT_HEARTBEAT_CONFIG = """
server {
  min_heartbeat_ttl         = "5s"
  max_heartbeats_per_second = 200
  eviction_pace { silent_share = 1 }
}
"""
"""By default, the leader rate-limits marking nodes down, which would prevent the storm."""
SHORT_RETENTION_CONFIG = """
server {
  job_gc_interval         = "20s"
  job_gc_threshold        = "2m"
  eval_gc_threshold       = "2m"
  batch_eval_gc_threshold = "2m"
  deployment_gc_threshold = "2m"
}
"""
MAX_GROWTH = 1.05
"""How much a server's peak memory in the last third of the churn may exceed that in the middle third."""


class Bench:
    """Running servers, and the table of what each phase cost them."""

    def __init__(
        self,
        api: Api,
        target: Target,
        directory: Path,
        delays: Callable[[], Results],
        add_nodes: Callable[[int], subprocess.Popen[str]],
    ) -> None:
        """delays: returns heartbeat latencies and holds since its last call.

        add_nodes: starts that many simulated nodes in one process, and waits until they are registered.
        """
        self.api = api
        self.target = target
        self.add_nodes = add_nodes
        self._directory = directory
        self._delays = delays
        self._printed_header = False

    @contextlib.asynccontextmanager
    async def phase(self, name: str) -> AsyncIterator[None]:
        """Measure the block, and print its row."""
        self._delays()
        sent_mb = _loopback_mb()
        term, cpu_s, started_at = await self.api.term(), self.target.cpu_s(), time.perf_counter()
        async with asyncio.timeout(TIMEOUT_S):
            yield
        number = len(self.target.pids)
        results: Results = {
            "s": time.perf_counter() - started_at,
            "CPU s": self.target.cpu_since(cpu_s),
            "memory MB": (self.target.rss_mb() or 0.0) / number,
            "disk MB": _size_mb(self._directory) / number,
            "network MB": _loopback_mb() - sent_mb,
            **self._delays(),
            "elections": await self.api.term() - term,
        }
        if not self._printed_header:
            print(f"| phase | {' | '.join(results)} |\n|---|{'---|' * len(results)}")
            self._printed_header = True
        cells = (
            f"{round(value or 0, 1 if (value or 0) < 10 else 0):,g}" for value in results.values()
        )
        print(f"| {name} | {' | '.join(cells)} |", flush=True)

    def open_files(self) -> int:
        """Count the open files and sockets of all servers."""
        return sum(psutil.Process(pid).num_fds() for pid in self.target.pids)

    async def run_jobs(
        self, ids: list[str], count: int, kind: str, *, clients: int = CLIENTS
    ) -> None:
        """Register jobs of `count` allocations."""

        async def register(job_id: str) -> None:
            job_spec = job(job_id, count, kind, self.target.driver)
            # Twenty fill a `big` node, so every node gets work.
            if kind == "service" and count > 1:
                job_spec["Job"]["TaskGroups"][0]["Tasks"][0]["Resources"]["CPU"] = 3000
            await self.api.request("PUT", "/v1/jobs", job_spec)

        await _for_each(ids, register, clients)

    async def wait_jobs(self, ids: list[str], count: int, status: str) -> None:
        """Return when each job's summary has `count` allocations with this status."""
        for job_id in ids:
            await self.until(
                f"/v1/job/{job_id}/summary",
                lambda summary: summary["Summary"]["group"][status] == count,
            )

    async def wait_idle(self) -> None:
        """Wait until no evaluations are pending and no deployments are running."""
        for path in ('deployments?filter=Status=="running"', "evaluations?status=pending"):
            await self.until(f"/v1/{path}&per_page=1", lambda rows: not rows)

    async def until(self, path: str, done: Callable[[Any], bool]) -> None:
        """Poll until `done`, rarely enough not to skew the result."""
        while True:
            polled_at = time.perf_counter()
            if done(await self.api.request("GET", path)):
                return
            await asyncio.sleep(min(2.0, 0.1 + 5 * (time.perf_counter() - polled_at)))


async def _for_each(
    ids: Iterable[str], action: Callable[[str], Awaitable[object]], clients: int
) -> None:
    remaining = iter(ids)

    async def client() -> None:
        for item_id in remaining:
            await action(item_id)

    async with asyncio.TaskGroup() as group:
        for _ in range(clients):
            group.create_task(client())


def _loopback_mb() -> float:
    return psutil.net_io_counters(pernic=True)["lo"].bytes_sent / 2**20


def _size_mb(directory: Path) -> float:
    size = 0
    for path in directory.glob("*/data/**/*"):
        with contextlib.suppress(FileNotFoundError):
            size += path.stat().st_size
    return size / 2**20


def _ids(prefix: str, number: int) -> list[str]:
    return [f"{prefix}-{index:05}" for index in range(number)]


async def _run_services(bench: Bench, options: argparse.Namespace) -> list[str]:
    ids = _ids("service", options.jobs)
    async with bench.phase(f"{options.jobs * options.count:,} allocations become healthy"):
        await bench.run_jobs(ids, options.count, "service")
        await bench.wait_jobs(ids, options.count, "Running")
        await bench.wait_idle()
    return ids


async def nodes(bench: Bench, options: argparse.Namespace) -> None:
    """Measure many live nodes, both busy and idle."""
    async with bench.phase(f"{options.nodes:,} nodes register"):
        bench.add_nodes(options.nodes)
    await _run_services(bench, options)
    async with bench.phase("nothing changes"):
        await asyncio.sleep(options.seconds)


async def million(bench: Bench, options: argparse.Namespace) -> None:
    """Measure the same workload as the state grows, and then its deletion."""
    async with bench.phase(f"{options.nodes:,} nodes register"):
        bench.add_nodes(options.nodes)
    ids = _ids("batch", options.jobs)
    status = "Running" if options.mode == "live" else "Starting"
    step = max(1, options.jobs // STEPS)
    for at in range(0, options.jobs, step):
        batch = ids[at : at + step]
        async with bench.phase(f"up to {(at + len(batch)) * options.count:,} allocations"):
            await bench.run_jobs(batch, options.count, "batch")
            await bench.wait_jobs(batch, options.count, status)
    async with bench.phase("all jobs stop"):
        await _for_each(
            ids, lambda job_id: bench.api.request("DELETE", f"/v1/job/{job_id}"), CLIENTS
        )
        await bench.wait_idle()
        await bench.wait_jobs(ids, 0, "Running")
    async with bench.phase("garbage collection"):
        await bench.api.request("PUT", "/v1/system/gc", {})
        await bench.until("/v1/allocations?per_page=1", lambda rows: not rows)


async def storms(bench: Bench, options: argparse.Namespace) -> None:
    """Measure three kinds of load spike."""
    half = options.nodes // 2
    # These get all the work, and those that come later take it over.
    doomed = bench.add_nodes(half)
    ids = await _run_services(bench, options)
    bench.add_nodes(options.nodes - half)
    down = '/v1/nodes?filter=Status=="down"'
    doomed.send_signal(signal.SIGSTOP)
    try:
        await bench.until(f"{down}&per_page=1", bool)
        async with bench.phase(f"{half:,} nodes are lost, their work runs elsewhere"):
            await bench.until(down, lambda rows: len(rows) >= half)
            await bench.wait_idle()
            await bench.wait_jobs(ids, options.count, "Running")
    finally:
        doomed.send_signal(signal.SIGCONT)
    async with bench.phase(f"{half:,} nodes return"):
        await bench.until(f"{down}&per_page=1", lambda rows: not rows)
        await bench.wait_idle()
    burst = _ids("burst", options.burst)
    async with bench.phase(f"{options.burst:,} jobs are registered concurrently, and run"):
        await bench.run_jobs(burst, 1, "batch", clients=options.clients)
        await bench.wait_jobs(burst, 1, "Running")
    await _wake_watches(bench, options.watches)


async def _wake_watches(bench: Bench, number: int) -> None:
    await bench.api.request("PUT", "/v1/jobs", watchers.job("watched", 0))
    await bench.wait_idle()
    url, waiting = urlsplit(bench.target.base), []
    with contextlib.ExitStack() as connections:

        async def connect(_name: str) -> None:
            transport, watcher = await asyncio.get_running_loop().create_connection(
                lambda: watchers.Watcher("watched"), url.hostname, url.port, ssl=bench.target.tls
            )
            connections.callback(transport.abort)
            await watcher.has(0)
            waiting.append(watcher)

        await _for_each(_ids("watcher", number), connect, CLIENTS)
        async with bench.phase(f"one write wakes {number:,} blocking queries"):
            await bench.api.request("PUT", "/v1/jobs", watchers.job("watched", 1))
            for watcher in waiting:
                await watcher.has(1)
        async with bench.phase(f"their {number:,} clients disconnect"):
            remaining = bench.open_files() - number
            connections.close()
            while bench.open_files() > remaining + CLIENTS:  # noqa: ASYNC110 - another process
                await asyncio.sleep(0.1)


async def churn(bench: Bench, options: argparse.Namespace) -> None:
    """Measure a cluster whose work keeps changing, while its amount stays the same."""
    bench.add_nodes(options.nodes)
    services = await _run_services(bench, options)
    processes = [psutil.Process(pid) for pid in bench.target.pids]
    steps = itertools.count()
    samples_mb: list[list[float]] = []
    for minute in range(1, options.minutes + 1):
        async with bench.phase(f"minute {minute}"):
            for step in itertools.islice(steps, 60 * options.rate):
                pause = asyncio.sleep(1 / options.rate)
                await asyncio.gather(pause, _churn_once(bench, options, services, step))
        samples_mb.append([process.memory_info().rss / 2**20 for process in processes])
    third = max(1, options.minutes // 3)
    is_growing = False
    for number, server_mb in enumerate(zip(*samples_mb, strict=True), 1):
        print(f"Server {number}, MB after each minute:", *map(round, server_mb))
        is_growing |= max(server_mb[-third:]) > MAX_GROWTH * max(server_mb[:-third], default=0)
    if is_growing:
        sys.exit("A server's memory is still growing.")


async def _churn_once(
    bench: Bench, options: argparse.Namespace, services: list[str], step: int
) -> None:
    service = job(services[step % len(services)], options.count, "service", bench.target.driver)
    service["Job"]["TaskGroups"][0]["Tasks"][0]["Env"] = {"VERSION": str(step)}
    service["Job"]["Update"] = {"MaxParallel": options.count, "MinHealthyTime": 0}
    batch = job(f"batch-{step}", 1, "batch", bench.target.driver)
    variable = {"Items": {"step": str(step)}}
    try:
        await bench.api.request("PUT", "/v1/jobs", service)
        await bench.api.request("PUT", "/v1/jobs", batch)
        await bench.api.request("PUT", f"/v1/var/churn/{step % len(services)}", variable)
        if step >= len(services):
            await bench.api.request("DELETE", f"/v1/job/batch-{step - len(services)}")
    except RuntimeError as error:
        # An election shows in the phase's row, and must not end a long run.
        print(error, file=sys.stderr)


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    scenarios = parser.add_subparsers(required=True)
    bursts = {"burst": 5000, "clients": 500, "watches": 10_000}
    for scenario, mode, sizes in (
        (nodes, "live", {"servers": 1, "nodes": 10_000, "jobs": 1000, "count": 200, "seconds": 60}),
        (million, "static", {"servers": 3, "nodes": 5000, "jobs": 1000, "count": 1000}),
        (
            storms,
            "live",
            {"servers": 3, "nodes": 2000, "jobs": 200, "count": 100, **bursts},
        ),
        (
            churn,
            "live",
            {"servers": 3, "nodes": 200, "jobs": 200, "count": 5, "minutes": 30, "rate": 2},
        ),
    ):
        subparser = scenarios.add_parser(scenario.__name__)
        subparser.set_defaults(scenario=scenario, mode=mode)
        for name, default in sizes.items():
            subparser.add_argument(
                f"--{name}", type=int, default=default, help=f"default: {default}"
            )
        if scenario is million:
            subparser.add_argument("--mode", choices=("static", "live"))
    return parser.parse_args()


def main() -> None:
    interrupt.install_handlers()
    use_growing_buffers()
    options = _options()
    max_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    configs = {storms: SHORT_HEARTBEAT_CONFIG, churn: SHORT_RETENTION_CONFIG}
    extra_config = configs.get(options.scenario, "")
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-scale-") as directory,
        holds(Path(directory)) as held,
        servers(Path(directory), options.servers, more=extra_config) as (target, addresses, flags),
        heartbeats(addresses[0], flags) as beats,
        contextlib.ExitStack() as node_processes,
    ):

        def add_nodes(number: int) -> subprocess.Popen[str]:
            node_options = argparse.Namespace(nodes=number, shape="big", mode=options.mode)
            return node_processes.enter_context(simulated_nodes(node_options, addresses, flags))

        async def run() -> None:
            async with aiohttp.ClientSession(
                timeout=aiohttp.ClientTimeout(total=TIMEOUT_S),
                connector=aiohttp.TCPConnector(limit=0),
            ) as session:
                api = Api(session, target)
                bench = Bench(api, target, Path(directory), lambda: beats() | held(), add_nodes)
                await options.scenario(bench, options)

        asyncio.run(run())


if __name__ == "__main__":
    main()
