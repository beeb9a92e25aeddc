"""Measure a dev agent's startup, its idle usage and one CLI query.

python -m bench.start [--runs 5] [--idle 20]

Every run starts a new `nomadpy agent -dev` on free ports. Wall times depend on machine load, so CPU time is also shown.
A warm-up run compiles bytecode into a separate directory.
"""

import argparse
import contextlib
import http.client
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import msgspec
import psutil

from bench import interrupt
from bench.raft import free_ports

TIMEOUT_S = 60.0
POLL_S = 0.01
SETTLE_S = 3.0
MB = 1 << 20


class Start(msgspec.Struct):
    """Wall-clock and CPU seconds since the spawn, for the whole process tree."""

    leader_s: float
    ready_s: float
    cpu_s: float


class Idle(msgspec.Struct):
    """An idle agent's usage: the process tree's memory in bytes, and CPU as a percentage of one core."""

    rss: int
    pss: int
    cpu_percent: float
    threads: int


class DevAgent:
    """A `nomadpy agent -dev` process on free ports."""

    def __init__(self, directory: Path, environment: dict[str, str]) -> None:
        http_port, rpc_port = free_ports(2)
        self.address = f"127.0.0.1:{http_port}"
        config = directory / "ports.hcl"
        config.write_text(f"ports {{\n  http = {http_port}\n  rpc  = {rpc_port}\n}}\n")
        self._log = (directory / "agent.log").open("w")
        self.spawned = time.monotonic()
        self.process = subprocess.Popen(
            [nomadpy(), "agent", "-dev", "-config", str(config)],
            stdout=self._log,
            stderr=subprocess.STDOUT,
            env=environment,
        )
        self.tree = psutil.Process(self.process.pid)

    def get(self, path: str) -> Any:
        """Return the JSON response, or None if the agent is not responding yet."""
        connection = http.client.HTTPConnection(self.address, timeout=5)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return json.loads(response.read()) if response.status == 200 else None
        except OSError, ValueError, http.client.HTTPException:
            return None
        finally:
            connection.close()

    def seconds_until(self, path: str, is_ready: Any) -> float:
        """Return the seconds from the spawn until a response satisfies `is_ready`."""
        while time.monotonic() < self.spawned + TIMEOUT_S:
            if is_ready(self.get(path)):
                return time.monotonic() - self.spawned
            if self.process.poll() is not None:
                break
            time.sleep(POLL_S)
        raise SystemExit(f"the agent did not come up; its log: {self._log.name}")

    def processes(self) -> list[psutil.Process]:
        """Return the agent and its descendants."""
        return [self.tree, *self.tree.children(recursive=True)]

    def cpu_s(self) -> float:
        """Return the process tree's CPU seconds, including exited children."""
        total = 0.0
        for process in self.processes():
            with contextlib.suppress(psutil.NoSuchProcess):
                total += sum(process.cpu_times()[:4])
        return total

    def stop(self) -> None:
        """Stop the agent and wait for it to exit."""
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(20)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self._log.close()


def nomadpy() -> str:
    """Return the `nomadpy` executable of the current environment."""
    return str(Path(sys.executable).with_name("nomadpy"))


def start(agent: DevAgent) -> Start:
    """Wait for a leader and a ready node."""
    leader_s = agent.seconds_until("/v1/status/leader", bool)
    ready_s = agent.seconds_until(
        "/v1/nodes", lambda nodes: any(node["Status"] == "ready" for node in nodes or ())
    )
    return Start(leader_s, ready_s, agent.cpu_s())


def idle(agent: DevAgent, seconds: float) -> Idle:
    """Measure the agent while it is idle."""
    time.sleep(SETTLE_S)
    cpu_before, started_at = agent.cpu_s(), time.monotonic()
    time.sleep(seconds)
    cpu_s, elapsed_s = agent.cpu_s() - cpu_before, time.monotonic() - started_at
    memory = [process.memory_full_info() for process in agent.processes()]
    return Idle(
        rss=sum(m.rss for m in memory),
        pss=sum(m.pss for m in memory),
        cpu_percent=100 * cpu_s / elapsed_s,
        threads=sum(process.num_threads() for process in agent.processes()),
    )


def measure_job_status(agent: DevAgent, environment: dict[str, str]) -> float:
    """Return the CPU seconds of one `nomadpy job status`."""
    child = subprocess.Popen(
        [nomadpy(), "job", "status"],
        stdout=subprocess.DEVNULL,
        env={**environment, "NOMAD_ADDR": f"http://{agent.address}"},
    )
    _, status, usage = os.wait4(child.pid, 0)
    child.returncode = os.waitstatus_to_exitcode(status)
    if child.returncode != 0:
        raise SystemExit("nomadpy job status failed")
    return usage.ru_utime + usage.ru_stime


def row(name: str, values: list[float], target: float | None, unit: str) -> str:
    """Format the median, the range, and whether the median meets the target."""
    middle = statistics.median(values)
    verdict = "" if target is None else f"{target:g}  {'ok' if middle <= target else 'OVER'}"
    return f"{name:44} {middle:8.2f} {min(values):8.2f} {max(values):8.2f}  {unit:3} {verdict}"


def measure(directory: Path, runs: int, idle_s: float) -> None:
    """Run everything and print the table."""
    environment = {k: v for k, v in os.environ.items() if k != "PYTHONDONTWRITEBYTECODE"}
    environment["PYTHONPYCACHEPREFIX"] = str(directory / "bytecode")
    starts: list[Start] = []
    idles: list[Idle] = []
    query_times: list[float] = []
    for number in range(runs + 1):
        agent = DevAgent(directory, environment)
        try:
            measured = start(agent)
            query_cpu_s = measure_job_status(agent, environment)
            if number == 0:
                continue
            starts.append(measured)
            query_times.append(query_cpu_s)
            if number == runs:
                idles.append(idle(agent, idle_s))
                query_times += [measure_job_status(agent, environment) for _ in range(runs)]
        finally:
            agent.stop()
    quiet = idles[-1]
    print(
        f"load average {os.getloadavg()[0]:.1f}, {os.cpu_count()} cores, {runs} starts, idle for {idle_s:g} s"
    )
    print(f"{'':44} {'median':>8} {'least':>8} {'most':>8}       target")
    print(row("spawn to a leader", [s.leader_s for s in starts], 1.5, "s"))
    print(row("spawn to a ready node", [s.ready_s for s in starts], None, "s"))
    print(row("CPU time up to the ready node", [s.cpu_s for s in starts], None, "s"))
    print(row("memory, idle (RSS, process tree)", [quiet.rss / MB], 120, "MB"))
    print(row("memory, idle (PSS, process tree)", [quiet.pss / MB], None, "MB"))
    print(row("CPU, idle, of one core", [quiet.cpu_percent], 2, "%"))
    print(row("CPU time of `nomadpy job status`", query_times, 0.25, "s"))


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--idle", type=float, default=20)
    arguments = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-bench-"))
    try:
        measure(directory, arguments.runs, arguments.idle)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
