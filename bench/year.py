"""Give one host a year's work in compressed time, and check that it stops growing. Needs root, Docker and HAProxy.

    ./run bench year [--rounds 100]

A round stands for 3.65 days. It has 10 deploys of raw_exec services with checks and routes, one `up -preview` with a
container and a volume, and 1,000 dispatched batch runs. Of those, --real-runs are processes on the host, and the rest
are scripted on simulated nodes. The agent's wall clock jumps ahead four times per round, so retention periods keep
their defaults. Only the timers that enforce them are shortened (see _SETTINGS and aging_agent.py).

Exits with 1 if a column's peak in the last third of the run exceeds its peak in the middle third by MAX_GROWTH. Raft's log
has a column and a limit of its own, because it is deleted in segments of 16 MiB.
"""

import argparse
import contextlib
import io
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple, TextIO

from bench import isolated_host, process_usage
from bench.single_host import IMAGE, NOMADPY, TIMEOUT_S, SingleHost, job, single_host, web_service
from nomadpy.cli.main import main as run_command
from nomadpy.demo.client import until
from nomadpy.demo.dockerd import BUSYBOX
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.units import SECOND

DEPLOYS, STEPS = 10, 4
"""Per round."""
STEP_S = 365 * 86_400 // (100 * STEPS)
PREVIEW_TTL_S = 72 * 3600
MAX_GROWTH = {
    "memory_mb": 1.03,
    "blocks": 1.1,
    "rows": 1.1,
    "files": 1.1,
    "disk_mb": 1.1,
    "raft_mb": 1.15,
}
_SETTINGS = """
server {
  heartbeat_grace      = "10m"
  job_gc_interval      = "1s"
  root_key_gc_interval = "5s"
}
client {
  gc_interval = "10s"
}
"""
_COMPOSE = f"""name: shop
services:
  web:
    image: {IMAGE}
    command: httpd -f -h /etc
    stop_signal: SIGKILL
    volumes: ["data:/data"]
    x-nomadpy-expose: shop.example.org:80
volumes:
  data:
"""


class Sample(NamedTuple):
    """The agent after a round. `blocks` counts Python's allocations, and `disk_mb` excludes `raft_mb`."""

    memory_mb: float
    blocks: int
    rows: int
    files: int
    disk_mb: float
    raft_mb: float


def still_growing(samples: list[Sample]) -> list[str]:
    """Return the names of the columns that have not leveled off."""
    third = len(samples) // 3
    return [
        name
        for name, values in zip(Sample._fields, zip(*samples, strict=True), strict=True)
        if max(values[-third:]) > MAX_GROWTH[name] * max(values[third:-third])
    ]


class _Year:
    def __init__(self, host: SingleHost, control: TextIO, runs: int, real_runs: int) -> None:
        self._host = host
        self._control = control
        self._runs = {"real": real_runs // STEPS, "scripted": (runs - real_runs) // STEPS}
        self.elapsed_s = 0
        batch = {"Type": "batch", "ParameterizedJob": {}}
        host.register(job("real", "raw_exec", {"command": "/bin/echo", "args": ["done"]}) | batch)
        scripted = job("scripted", "mock_driver", {"run_for": 0})
        host.register(scripted | batch | {"Datacenters": ["simulated"]})

    def play_round(self, number: int) -> None:
        with ThreadPoolExecutor(16) as pool:
            services = [_service(f"web-{n}", release=number) for n in range(DEPLOYS)]
            deploys = pool.submit(self._host.deploy, services)
            for step in range(STEPS):
                parents = [parent for parent, count in self._runs.items() for _ in range(count)]
                dispatches = pool.map(self._host.api.dispatch, parents)
                if step == 0:
                    self._preview(f"branch-{number}")
                list(dispatches)
                # A jump would make a deployment miss its deadline.
                deploys.result()
                until(self._is_quiet, seconds=TIMEOUT_S, what="runs and previews", every_s=0.5)
                for path in ("jobs", "allocations", "metrics") if step == 0 else ():
                    self._host.api.request("GET", f"/v1/{path}")
                # A query makes the client write its usage history, as it does every minute.
                self._host.api.request("GET", "/v1/usage", query={"by": "node"})
                self.elapsed_s += STEP_S
                self.state()
        until(self._is_collected, seconds=TIMEOUT_S, what="garbage collection", every_s=0.5)

    def state(self) -> dict[str, Any]:
        """Set the agent's clock, and return its report."""
        print(self.elapsed_s, file=self._control, flush=True)
        return json.loads(self._control.readline())

    def sample(self) -> Sample:
        state, sizes = self.state(), dict(_file_sizes(self._host.data_dir))
        raft_mb = sum(size for path, size in sizes.items() if "/raft/" in path)
        return Sample(
            memory_mb=self._host.agent().memory_info().rss / 2**20,
            blocks=state["blocks"],
            rows=sum(state["rows"].values()),
            files=len(sizes),
            disk_mb=sum(sizes.values()) - raft_mb,
            raft_mb=raft_mb,
        )

    def _children(self, parent: str) -> dict[str, int]:
        return self._host.api.request("GET", f"/v1/job/{parent}/summary")["Children"]

    def _is_quiet(self) -> bool:
        if any(row["Pending"] or row["Running"] for row in map(self._children, self._runs)):
            return False
        statuses = {row["Status"] for row in self._host.api.request("GET", "/v1/deployments")}
        if "failed" in statuses:
            raise RuntimeError("a preview failed to deploy")
        return "running" not in statuses

    def _is_collected(self) -> bool:
        # The latest preview may still exist.
        return self.state()["rows"]["jobs"] <= DEPLOYS + len(self._runs) + 1

    def _preview(self, branch: str) -> None:
        file = self._host.data_dir.parent / "compose.yaml"
        file.write_text(_COMPOSE)
        # The CLI's clock has not moved.
        ttl = f"-ttl={self.elapsed_s + PREVIEW_TTL_S}s"
        output = io.StringIO()
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            status = run_command(["up", "-detach", f"-f={file}", f"-preview={branch}", ttl])
        if status:
            raise RuntimeError(f"the preview of {branch} failed:\n{output.getvalue()}")


def _service(name: str, release: int) -> dict[str, Any]:
    script = f"echo release {release}; exec {BUSYBOX} httpd -f -p $NOMAD_PORT_http"
    return job(
        name,
        "raw_exec",
        {"command": "/bin/sh", "args": ["-c", script]},
        Networks=[{"DynamicPorts": [{"Label": "http"}]}],
        Services=[web_service(name, {"Type": "tcp"})],
        Update={"MinHealthyTime": 0, "HealthyDeadline": TIMEOUT_S * SECOND, "ProgressDeadline": 0},
    )


def _file_sizes(directory: Path) -> Iterator[tuple[str, float]]:
    """Yield the path and MiB of every file and directory."""
    for parent, directories, files in os.walk(directory):
        for name in directories + files:
            with contextlib.suppress(FileNotFoundError):
                path = os.path.join(parent, name)
                yield path, os.lstat(path).st_blocks / 2048


def _is_ready(host: SingleHost) -> bool:
    with contextlib.suppress(NomadError):
        return bool(host.api.request("GET", "/v1/nodes"))
    return False


@contextlib.contextmanager
def kept_running(command: list[str], log: TextIO) -> Iterator[None]:
    """Run a command until the block ends, and restart it whenever it fails."""
    loop = ["sh", "-c", 'until "$@"; do sleep 1; done', "sh", *command]
    with subprocess.Popen(loop, stdout=log, stderr=log, start_new_session=True) as shell:
        try:
            yield
        finally:
            os.killpg(shell.pid, signal.SIGTERM)


@contextlib.contextmanager
def _aging(host: SingleHost) -> Iterator[TextIO]:
    """Replace the host's agent with aging_agent.py, add simulated nodes, and yield the control socket."""
    host.stop_agent()
    # OpenSSL keeps the real time, so it would reject a certificate that was renewed in the future.
    (host.config_dir / "zz-year.hcl").write_text("tls { auto_renew = false }")
    ours, theirs = socket.socketpair()
    directory, ca = host.data_dir.parent, os.environ["NOMAD_CACERT"]
    with (directory / "output.log").open("w") as log, ours.makefile("rw") as control:
        agent = [sys.executable, "-m", "bench.aging_agent", host.config_dir, str(theirs.fileno())]
        subprocess.Popen(agent, stdout=log, stderr=log, pass_fds=[theirs.fileno()])
        theirs.close()
        until(lambda: _is_ready(host), seconds=TIMEOUT_S, what="the agent to restart", every_s=0.5)
        key = next(host.data_dir.rglob("global-server-nomad-key.pem"))
        tls = [f"-ca={ca}", f"-cert={key.with_name('global-server-nomad.pem')}", f"-key={key}"]
        simulate = "simulate nodes -count=4 -shape=big -mode=live -dc=simulated".split()
        # The simulated nodes exit if a busy agent is slow to accept them.
        with kept_running([*NOMADPY, *simulate, *tls], log):
            yield control


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--runs", type=int, default=1000, help="batch runs per round")
    parser.add_argument("--real-runs", type=int, default=20, help="those that are processes")
    options = parser.parse_args()
    if not 3 <= options.rounds <= 100 or not 0 <= options.real_runs <= options.runs:
        parser.error("--rounds must be 3 to 100, and --real-runs at most --runs")
    isolated_host.rerun_inside("bench.year")
    with single_host(_SETTINGS) as host, _aging(host) as control:
        year, samples = _Year(host, control, options.runs, options.real_runs), []
        print(*(f"{name:>10}" for name in ("day", *Sample._fields, "cpu_s")))
        for number in range(options.rounds):
            year.play_round(number)
            samples.append(year.sample())
            row = (year.elapsed_s / 86_400, *samples[-1], process_usage.cpu_s([host.agent()]))
            print(*(f"{round(value, 1):>10}" for value in row))
        print("Rows:", {name: count for name, count in year.state()["rows"].items() if count})
    if growing := still_growing(samples):
        raise SystemExit(f"Still growing: {', '.join(growing)}")


if __name__ == "__main__":
    main()
