"""Measure how server operations scale with state size, and how long they block other requests.

./run bench growth [--sizes 10000,100000] [--nodes 1000] [--only TEXT]

For each size, a new plain HTTP server with simulated nodes is filled with ten-allocation jobs. Each step runs once
while another process polls /v1/status/leader 100 times per second and records the maximum latency. The last column is
the growth from the first size to the last. For 10x the allocations, constant costs may grow 1.5x and linear costs 12x.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import multiprocessing
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection as Pipe
from pathlib import Path

import aiohttp
import msgspec

from bench import interrupt
from bench.placement import (
    Api,
    Target,
    job,
    many_small,
    one_large,
    one_server,
    simulated_nodes,
    wait_leader,
)
from bench.reads import Connection
from nomadpy.daemon import free_memory
from nomadpy.demo.cluster import HOST, Daemon

COUNT = 10
PER_PAGE = 100


class StepResult(msgspec.Struct, frozen=True):
    """A step's result. waited_ms: the maximum latency of concurrent requests, or 0 if none can be served."""

    value: float
    unit: str
    waited_ms: float = 0.0


def _poll_leader(base: str, pipe: Pipe) -> None:
    connection, longest = Connection(base), 0.0
    while True:
        if pipe.poll():
            if pipe.recv() == "end":
                return
            pipe.send(longest)
            longest = 0.0
        started_at = time.perf_counter()
        connection.get("/v1/status/leader")
        longest = max(longest, time.perf_counter() - started_at)
        time.sleep(0.01)


class OtherReader:
    """Polls from a separate process, so that this process does not affect the latencies."""

    def __init__(self, base: str) -> None:
        self._pipe, child_pipe = multiprocessing.Pipe()
        self._process = multiprocessing.Process(
            target=_poll_leader, args=(base, child_pipe), daemon=True
        )
        self._process.start()

    def longest_ms(self) -> float:
        """Return the maximum latency since the last call."""
        self._pipe.send("tell")
        return float(self._pipe.recv()) * 1000

    def end(self) -> None:
        """Stop polling."""
        self._pipe.send("end")
        self._process.join()


class Bench:
    """One filled server, and the steps that are measured on it."""

    def __init__(self, daemon: Daemon, size: int) -> None:
        self.daemon = daemon
        self.size = size
        self.base = f"http://{daemon.http}"
        self.snapshot = daemon.folder / "saved.snap"

    def target(self) -> Target:
        """The server as a target for the placement benchmark."""
        return Target("nomadpy", self.base, [self.daemon.pid], None)

    def run(self, only: str) -> Iterator[tuple[str, StepResult]]:
        """Run the steps in order."""
        steps: dict[str, Callable[[Connection], float]] = {
            "first 100 allocations": lambda c: self._page(c, "allocations"),
            "first 100 jobs": lambda c: self._page(c, "jobs"),
            "all pages of allocations": lambda c: self._pages(c, "allocations"),
            "all pages of jobs": lambda c: self._pages(c, "jobs"),
            "all allocations, unpaginated": lambda c: len(c.get("/v1/allocations")),
            "all jobs, unpaginated": lambda c: len(c.get("/v1/jobs")),
            "plan a change of one job": self._plan,
            "explain one job": lambda c: len(c.get("/v1/job/growth-00000/explain")),
            "simulate the loss of a node": self._simulate,
            "save a snapshot": self._save,
            "place 1,000 allocations": lambda _: self._place(),
            "stop 1,000 allocations": self._stop,
        }
        for name, step in steps.items():
            if only in name:
                yield name, self._measured(step)
        if only in "restart until readable":
            yield "restart until readable", self._restart()
        if only in "memory after a restore":
            if not self.snapshot.exists():
                self._save(Connection(self.base))
            yield "memory before a restore", StepResult(self.target().rss_mb() or 0.0, "MB")
            yield "restore a snapshot", self._measured(self._restore)
            # Readers keep the old state alive for a while.
            time.sleep(sum(free_memory.PAUSES_S) + 5)
            yield "memory after a restore", StepResult(self.target().rss_mb() or 0.0, "MB")

    def _measured(self, step: Callable[[Connection], float]) -> StepResult:
        connection = Connection(self.base)
        connection.get("/v1/status/leader")
        other = OtherReader(self.base)
        other.longest_ms()
        started_at = time.perf_counter()
        step(connection)
        elapsed = time.perf_counter() - started_at
        time.sleep(0.05)
        waited = other.longest_ms()
        other.end()
        return StepResult(elapsed * 1000, "ms", waited)

    def _page(self, connection: Connection, kind: str) -> float:
        for _ in range(5):
            connection.get(f"/v1/{kind}?per_page={PER_PAGE}")
        return 5

    def _pages(self, connection: Connection, kind: str) -> float:
        seen, token = 0, ""
        while True:
            body, token = connection.page(f"/v1/{kind}?per_page={PER_PAGE}&next_token={token}")
            seen += len(json.loads(body))
            if not token:
                return seen

    def _plan(self, connection: Connection) -> float:
        job_spec = job("growth-00000", 1000, "service", "raw_exec")
        return len(connection.send("PUT", "/v1/job/growth-00000/plan", {**job_spec, "Diff": True}))

    def _simulate(self, connection: Connection) -> float:
        node = json.loads(connection.get("/v1/nodes?per_page=1"))[0]["ID"]
        return len(connection.send("PUT", "/v1/simulate", {"NodesDown": [node]}))

    def _save(self, connection: Connection) -> float:
        self.snapshot.write_bytes(connection.get("/v1/operator/snapshot"))
        return 1

    def _restore(self, connection: Connection) -> float:
        return len(connection.send("PUT", "/v1/operator/snapshot", self.snapshot.read_bytes()))

    def _place(self) -> float:
        async def place() -> None:
            async with aiohttp.ClientSession() as session:
                target = self.target()
                await one_large(Api(session, target), target, "growth-more", 1000, "service")

        asyncio.run(place())
        return 1

    def _stop(self, connection: Connection) -> float:
        connection.send("DELETE", "/v1/job/growth-more", None)
        path = "/v1/job/growth-more/allocations"
        while any(a["DesiredStatus"] == "run" for a in json.loads(connection.get(path))):
            time.sleep(0.02)
        return 1

    def _restart(self) -> StepResult:
        self.daemon.stop()
        started_at = time.perf_counter()
        self.daemon.start()
        wait_leader(self.daemon)
        while not self._readable():
            time.sleep(0.1)
        return StepResult((time.perf_counter() - started_at) * 1000, "ms")

    def _readable(self) -> bool:
        try:
            with urllib.request.urlopen(f"{self.base}/v1/job/growth-00000", timeout=60) as response:
                return bool(response.read())
        except urllib.error.HTTPError:
            # The leader has not applied the previous term's entries yet.
            return False


def measure(options: argparse.Namespace, size: int) -> dict[str, StepResult]:
    """Measure all steps at one state size."""
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-growth-") as directory,
        one_server(Path(directory)) as daemon,
        simulated_nodes(options, [f"{HOST}:{daemon.rpc_port}"], []),
    ):
        bench = Bench(daemon, size)

        async def fill() -> None:
            timeout = aiohttp.ClientTimeout(total=1800)
            async with aiohttp.ClientSession(timeout=timeout) as session:
                target = bench.target()
                jobs = size // COUNT
                await many_small(Api(session, target), target, "growth-", jobs, COUNT, 16)

        asyncio.run(fill())
        results: dict[str, StepResult] = {}
        for name, measured in bench.run(options.only):
            results[name] = measured
            waited = f", others waited {measured.waited_ms:,.0f} ms" if measured.waited_ms else ""
            print(f"{size:,}: {name}: {measured.value:,.0f} {measured.unit}{waited}", flush=True)
        return results


def table(columns: dict[int, dict[str, StepResult]]) -> str:
    """Format one row per step."""
    sizes = list(columns)
    heads = [f"{size:,} allocations | others waited, ms" for size in sizes]
    lines = ["| step | " + " | ".join(heads) + " | growth |"]
    lines.append("|---|" + "---|" * (2 * len(sizes) + 1))
    for name, first in columns[sizes[0]].items():
        cells = []
        for size in sizes:
            result = columns[size][name]
            cells.append(f"{result.value:,.0f} {result.unit} | {result.waited_ms:,.0f}")
        growth = columns[sizes[-1]][name].value / max(first.value, 0.001)
        lines.append(f"| {name} | " + " | ".join(cells) + f" | {growth:.1f} |")
    return "\n".join(lines)


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--sizes", default="10000,100000")
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--shape", default="big")
    parser.add_argument("--mode", default="static", choices=("static", "live"))
    parser.add_argument("--only", default="", help="steps that contain this text")
    options = parser.parse_args()
    columns: dict[int, dict[str, StepResult]] = {}
    with contextlib.suppress(KeyboardInterrupt):
        for size in (int(text) for text in options.sizes.split(",")):
            columns[size] = measure(options, size)
    print()
    print(table(columns))


if __name__ == "__main__":
    main()
