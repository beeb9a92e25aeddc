"""What timestamps, retention and searches of task logs cost, compared with an earlier commit.

One server and its clients run on loopback. The `before` client runs the code of `--baseline`, and the others run this
checkout. All are measured in the same run, so compare only the ratios.

- write: a raw_exec task writes 100-byte lines, paced at 20 MB/s and unpaced. Rounds alternate between the clients.
- quiet: each client runs `--tasks` sleeping tasks at the same time. CPU time and proportional set size (PSS) cover
  the agent and its supervisors. The `shipping` client also has a syslog receiver configured.
- search: a task writes `--search-mb` of logs, which are searched before and after garbage collection. During that, other
  processes time heartbeats to the server and requests to the client, which share an event loop with its heartbeats.
"""

import argparse
import contextlib
import json
import multiprocessing
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import psutil

from bench.heartbeats import PAUSE_S, heartbeats
from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.cluster import free_ports
from nomadpy.demo.leftovers import end_processes_of, remove_folder

ROOT = Path(__file__).parents[1]
WRITER = """
import os, random, sys, time
megabytes, rate, lines_per_write = map(int, sys.argv[1:])
lines = [b"level=info request=%032x path=/v1/orders status=200 took=%015d\\n" % (random.getrandbits(128), n) for n in range(10_000)]
writes = [b"".join(lines[n : n + lines_per_write]) for n in range(0, len(lines), lines_per_write)]
began = time.perf_counter()
for done in range(1, megabytes + 1):
    for data in writes:
        os.write(1, data)
    os.write(1, b"needle %d\\n" % done)
    if rate:
        time.sleep(max(began + done / rate - time.perf_counter(), 0))
print(megabytes / (time.perf_counter() - began), file=sys.stderr)
"""


class Cluster:
    """A server, and clients that can run other checkouts."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory
        self.agents: dict[str, subprocess.Popen[bytes]] = {}
        self.http: dict[str, str] = {}
        self.rpc = self.start("server", ROOT, "server {\nenabled = true\nbootstrap_expect = 1\n}")
        self.api = ApiClient(self.http["server"])

    def start(self, name: str, checkout: Path, role: str) -> str:
        """Start an agent, and return its RPC address."""
        http, rpc, serf = free_ports(3)
        config = self.folder / f"{name}.hcl"
        config.write_text(
            f'name = "{name}"\ndata_dir = "{self.folder / name}"\nbind_addr = "127.0.0.1"\n'
            f"ports {{\nhttp = {http}\nrpc = {rpc}\nserf = {serf}\n}}\n"
            f'advertise {{\nhttp = "127.0.0.1"\nrpc = "127.0.0.1"\n}}\n{role}\n'
        )
        with (self.folder / f"{name}.log").open("w") as log:
            self.agents[name] = subprocess.Popen(
                [sys.executable, "-m", "nomadpy", "agent", "-config", config],
                cwd=checkout,
                stdout=log,
                stderr=log,
            )
        self.http[name] = f"127.0.0.1:{http}"
        return f"127.0.0.1:{rpc}"

    def add_client(self, name: str, checkout: Path, settings: str = "") -> None:
        """Start a client, and wait until it is ready."""
        self.start(
            name,
            checkout,
            f'client {{\nenabled = true\nservers = ["{self.rpc}"]\ngc_max_allocs = 1000\n{settings}\n}}\n'
            'plugin "raw_exec" {\nconfig {\nenabled = true\n}\n}',
        )

        def is_ready() -> bool:
            with contextlib.suppress(Exception):
                nodes = self.api.get("/v1/nodes")
                return any((n["Name"], n["Status"]) == (name, "ready") for n in nodes)
            return False

        until(is_ready, seconds=120, what=f"client {name}", every_s=0.5)

    def run(
        self, job_id: str, node: str, command: list[str], *, count: int = 1, files: int = 10
    ) -> list[dict[str, Any]]:
        """Run a batch job. One allocation is awaited until it completes, and several until they run."""
        task = {
            "Name": "main",
            "Driver": "raw_exec",
            "Config": {"command": command[0], "args": command[1:]},
            "Resources": {"CPU": 10, "MemoryMB": 64 if count == 1 else 10},
            "LogConfig": {"MaxFiles": files if count == 1 else 1, "MaxFileSizeMB": 10},
        }
        disk = {"SizeMB": files * 20 if count == 1 else 20}
        job = {
            "ID": job_id,
            "Type": "batch",
            "Constraints": [{"LTarget": "${node.unique.name}", "RTarget": node, "Operand": "="}],
            "TaskGroups": [{"Name": "g", "Count": count, "Tasks": [task], "EphemeralDisk": disk}],
        }
        self.api.put("/v1/jobs", {"Job": job})
        status = "complete" if count == 1 else "running"

        def reached() -> list[dict[str, Any]]:
            allocs = self.api.get(f"/v1/job/{job_id}/allocations")
            return allocs if [a["ClientStatus"] for a in allocs] == [status] * count else []

        return list(until(reached, seconds=600, what=job_id, every_s=1.0))

    def processes(self, name: str) -> list[psutil.Process]:
        """Return a client's agent and supervisors."""
        processes = [psutil.Process(self.agents[name].pid)]
        for process in psutil.process_iter(["cwd"]):
            cwd = Path(process.info["cwd"] or "/")
            if cwd.name == ".nomadpy" and cwd.is_relative_to(self.folder / name):
                processes.append(process)
        return processes

    def close(self) -> None:
        """Stop everything, and delete all files."""
        for agent in self.agents.values():
            agent.kill()
            agent.wait()
        end_processes_of(self.folder)
        remove_folder(self.folder)


def _writer(megabytes: int, rate: int, lines_per_write: int) -> list[str]:
    return [sys.executable, "-S", "-c", WRITER, str(megabytes), str(rate), str(lines_per_write)]


def write(cluster: Cluster, options: argparse.Namespace) -> None:
    """Print the median rates of both clients."""
    cases = {
        "paced at 20 MB/s, 4 kB per write": _writer(100, 20, 40),
        "paced at 20 MB/s, one line per write": _writer(100, 20, 1),
        "unpaced, 4 kB per write": _writer(400, 0, 40),
    }
    for number, (case, command) in enumerate(cases.items()):
        rates: dict[str, list[float]] = {"before": [], "after": []}
        for iteration in range(options.rounds):
            for node in sorted(rates, reverse=iteration % 2 == 1):
                [alloc] = cluster.run(f"write-{number}-{iteration}-{node}", node, command, files=2)
                logs = cluster.folder / node / "alloc" / alloc["ID"] / "alloc" / "logs"
                rates[node].append(float((logs / "main.stderr.0").read_text()))
        before, after = (statistics.median(rates[node]) for node in ("before", "after"))
        print(f"write, {case}: {before:.1f} -> {after:.1f} MB/s ({after / before:.0%})")


def quiet(cluster: Cluster, options: argparse.Namespace) -> None:
    """Print each client's CPU and memory usage."""
    with socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.bind(("127.0.0.1", 0))
        address = f"udp://127.0.0.1:{receiver.getsockname()[1]}"
        cluster.add_client(
            "shipping", ROOT, f'task_logs {{\nsyslog {{\naddress = "{address}"\n}}\n}}'
        )
        names = ("before", "after", "shipping")
        for name in names:
            command = ["/bin/sh", "-c", "echo started; exec sleep 3600"]
            cluster.run(f"quiet-{name}", name, command, count=options.tasks)
        time.sleep(20)
        processes = {name: cluster.processes(name) for name in names}
        started_at = {name: _cpu_s(processes[name]) for name in names}
        time.sleep(options.seconds)
        cpu = {
            name: (_cpu_s(processes[name]) - started_at[name]) / options.seconds for name in names
        }
        memory = {name: sum(p.memory_full_info().pss for p in processes[name]) for name in names}
    for name in names:
        print(
            f"quiet, {name}: {cpu[name]:.2%} of a core ({cpu[name] / cpu['before']:.0%}), "
            f"{memory[name] / 1e6:.0f} MB ({memory[name] / memory['before']:.0%})"
        )


def _cpu_s(processes: list[psutil.Process]) -> float:
    # Unlike `cpu_times`, the clock of a whole process is not rounded to ticks.
    return sum(time.clock_gettime((~process.pid << 3) | 2) for process in processes)


def search(cluster: Cluster, options: argparse.Namespace) -> None:
    """Print the duration of each search, and the latencies during it."""
    size_mb = options.search_mb
    [alloc] = cluster.run("big", "after", _writer(size_mb, 0, 40), files=size_mb // 10 + 10)
    with heartbeats(cluster.rpc, []) as server, _probe(cluster.http["after"]) as client:

        def measure(case: str, work: Callable[[], str]) -> None:
            server(), client()
            started_at = time.perf_counter()
            result = work()
            took_s = time.perf_counter() - started_at
            print(
                f"search, {case}: {took_s:.1f}s{result}\n  server: {server()}\n  client: {client()}"
            )

        def collect() -> str:
            cluster.api.send("GET", f"/v1/client/allocation/{alloc['ID']}/gc", timeout_s=70)
            [archive] = (cluster.folder / "after/client/task-logs").glob(f"{alloc['ID']}*")
            return f", {archive.stat().st_size / 1e6:.0f} MB retained"

        measure("idle", lambda: time.sleep(15) or "")
        measure("rare matches", lambda: _read(cluster, "needle"))
        measure("every line", lambda: _read(cluster, ""))
        measure("garbage collection", collect)
        measure("rare matches, retained", lambda: _read(cluster, "needle"))


def _read(cluster: Cluster, pattern: str) -> str:
    query = urlencode({"job": "big", "node": "after", "grep": pattern})
    url = f"http://{cluster.http['server']}/v1/jobs/logs?{query}"
    started_at = time.perf_counter()
    with subprocess.Popen(["curl", "-sN", url], stdout=subprocess.PIPE) as curl:
        assert curl.stdout is not None
        while "Message" not in json.loads(curl.stdout.readline()):
            continue
        first_s = time.perf_counter() - started_at
        # The summary at the end makes up for the line that was already read.
        lines = sum(chunk.count(b"\n") for chunk in iter(lambda: curl.stdout.read(1 << 20), b""))
    return f", {lines:,} lines, the first after {first_s:.2f}s"


@contextlib.contextmanager
def _probe(address: str) -> Iterator[Callable[[], str]]:
    """Yield a function that returns an agent's response times since its last call."""

    def poll(pipe: Connection) -> None:
        api, latencies = ApiClient(address), []
        while True:
            started_at = time.perf_counter()
            api.get("/v1/client/metadata")
            latencies.append(1000 * (time.perf_counter() - started_at))
            if pipe.poll(PAUSE_S):
                pipe.recv()
                latencies.sort()
                pipe.send(
                    f"p50 {latencies[len(latencies) // 2]:.0f} ms, max {latencies[-1]:.0f} ms"
                )
                latencies = []

    def result() -> str:
        parent_end.send(None)
        return str(parent_end.recv())

    parent_end, child_end = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(
        target=poll, args=(child_end,), daemon=True
    )
    process.start()
    try:
        yield result
    finally:
        process.kill()


def main() -> None:
    """Run the selected parts, each with a new cluster."""
    parts = {"write": write, "quiet": quiet, "search": search}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=parts, help="run one part")
    parser.add_argument("--baseline", default="b90118b2", help="the commit to compare with")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tasks", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=180, help="of measuring quiet clients")
    parser.add_argument("--search-mb", type=int, default=1000)
    options = parser.parse_args()
    for name in [options.only] if options.only else parts:
        directory = Path(tempfile.mkdtemp(prefix="nomadpy-bench-logs-"))
        with contextlib.closing(Cluster(directory)) as cluster:
            if name != "search":
                cluster.add_client("before", _checkout(options.baseline, directory / "baseline"))
            cluster.add_client("after", ROOT, 'task_logs {\nretention {\nmax_size = "8GiB"\n}\n}')
            parts[name](cluster, options)


def _checkout(commit: str, directory: Path) -> Path:
    subprocess.run(["git", "clone", "-q", "--shared", "-n", ROOT, directory], check=True)
    subprocess.run(["git", "-C", directory, "checkout", "-q", commit], check=True)
    # A process that compiles its modules at startup holds more memory afterward.
    for tree in (directory, ROOT):
        sources = [tree / "nomadpy", tree / "agent"]
        subprocess.run([sys.executable, "-m", "compileall", "-q", *sources], check=True)
    return directory


if __name__ == "__main__":
    main()
