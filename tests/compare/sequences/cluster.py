"""A real cluster of Nomad or nomadpy agents in a sandbox, as a target for sequences."""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import aiohttp
import msgspec
import psutil

from nomadpy.simulator.sequences.experience import History
from nomadpy.simulator.sequences.player import NODE_WAIT_S, POLL_S, STUCK_POLLS, play
from nomadpy.simulator.sequences.steps import Sequence, parse
from nomadpy.simulator.sequences.target import KILL_TIMEOUT_S, KILLED, RejectedError, TaskRun
from tests.compare import sandbox
from tests.compare.agent import ENVIRONMENT

_SERVER = 0
_SHUTDOWN_S = 5
_CONFIG = """
name       = "c{node}"
datacenter = "dc{node}"
data_dir   = "{directory}/c{node}"
bind_addr  = "127.0.0.1"

disable_update_check = true

advertise {{
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}}
ports {{
  http = 46{node}6
  rpc  = 46{node}7
  serf = 46{node}8
}}
consul {{
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}}
telemetry {{
  collection_interval = "10s"
}}
server {{
  enabled          = {is_server}
  bootstrap_expect = {servers}
  heartbeat_grace  = "45s"
}}
client {{
  enabled           = {is_client}
  servers           = ["127.0.0.1:4607"]
  network_interface = "eth0"
  max_kill_timeout  = "{kill_timeout_s}s"

  # So large that other jobs do not affect a node's score.
  cpu_total_compute = 1000000
  memory_total_mb   = 1000000

  gc_max_allocs            = 10000
  gc_disk_usage_threshold  = 100
  gc_inode_usage_threshold = 100

  options = {{
    "driver.allowlist"     = "raw_exec"
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
  }}
}}
plugin "raw_exec" {{
  config {{
    enabled = true
  }}
}}
"""


def play_on(program: list[str], sequences: list[Sequence]) -> list[History]:
    """Play sequences with the same cluster steps on a new cluster."""
    request = {"program": program, "sequences": list(map(str, sequences))}
    return msgspec.convert(sandbox.run_module(__name__, request)["histories"], list[History])


class RealCluster:
    """See Target. Its processes end with the sandbox."""

    def __init__(self, program: list[str], directory: Path, http: aiohttp.ClientSession) -> None:
        self._program, self._directory, self._http = program, directory, http
        self._tasks = directory / "tasks"
        self._tasks.mkdir()
        (self._tasks / "journal").touch()
        script = shutil.copy(Path(__file__).with_name("task.sh"), directory)
        config = {"command": "/bin/sh", "args": [str(script), str(self._tasks)]}
        self.task = {"Driver": "raw_exec", "Config": config}
        self._agents: dict[int, subprocess.Popen] = {}
        self._signals: dict[str, list[str]] = defaultdict(list)
        self._runs: dict[str, TaskRun] = {}
        self._lines_read = 0

    async def request(self, method, path, body=None, node=_SERVER):
        url = f"http://127.0.0.1:46{node}6{path}"
        async with self._http.request(method, url, json=body) as response:
            text = await response.text()
        if not response.ok:
            raise RejectedError(f"{method} {path}: {text}")
        return json.loads(text or "null")

    def runs(self):
        # Before reading the journal, which then corrects the code of those that exited without a signal.
        gone = [run for run in self._live() if not self._send(run, "")]
        lines = (self._tasks / "journal").read_text().split("\n")[:-1]
        for line in lines[self._lines_read :]:
            self._apply(*line.split(" "))
        self._lines_read = len(lines)
        for run in gone:
            if run.exit_code is None:
                run.exit_code = KILLED
        return list(self._runs.values())

    def _apply(self, kind, run_id, *fields):
        if kind == "start":
            job_id, index, node, version, disk = fields
            self._runs[run_id] = TaskRun(
                id=run_id,
                job_id=job_id,
                alloc_id=run_id.rpartition("-")[0],
                index=int(index),
                node=node,
                version=version,
                disk=disk,
                alongside=frozenset(run.id for run in self._live()),
                signals=self._signals[run_id],
            )
        elif kind == "signal":
            self._signals[run_id].append(fields[0])
        else:
            self._runs[run_id].exit_code = int(fields[0])

    def _live(self):
        return [run for run in self._runs.values() if run.exit_code is None]

    def end(self, run, exit_code):
        self._send(run, f"{exit_code}\n")

    def _send(self, run, text):
        """Return whether the process still has its pipe open."""
        try:
            with open(os.open(self._tasks / run.id, os.O_WRONLY | os.O_NONBLOCK), "w") as pipe:
                pipe.write(text)
        except OSError:
            return False
        return True

    async def start_agent(self, node):
        if node in self._agents:
            return
        config, log = (self._directory / f"c{node}.{suffix}" for suffix in ("hcl", "log"))
        config.write_text(
            _CONFIG.format(
                node=node,
                directory=self._directory,
                is_server=json.dumps(node == _SERVER),
                servers=int(node == _SERVER),
                is_client=json.dumps(node != _SERVER),
                kill_timeout_s=KILL_TIMEOUT_S,
            )
        )
        agent = self._agents[node] = self._spawn(config, log)
        async with asyncio.timeout(NODE_WAIT_S):
            while agent.poll() is None:
                with contextlib.suppress(aiohttp.ClientError, RejectedError):
                    if await self.request("GET", "/v1/status/leader", node=node):
                        return
                await asyncio.sleep(0.25)
        raise RuntimeError(f"agent c{node} exited:\n{log.read_text()}")

    def _spawn(self, config, log):
        with log.open("ab") as output:
            command = [*self._program, "agent", f"-config={config}"]
            return subprocess.Popen(
                command,
                stdout=output,
                stderr=output,
                env=ENVIRONMENT,
                cwd=self._directory,
                start_new_session=True,
            )

    async def stop_agent(self, node, *, power_off):
        if (agent := self._agents.pop(node, None)) is None:
            return
        agent.send_signal(signal.SIGKILL if power_off else signal.SIGINT)
        # Nomad's shutdown can wait for a signaled task, which in turn waits for this step.
        with contextlib.suppress(subprocess.TimeoutExpired):
            await asyncio.to_thread(agent.wait, _SHUTDOWN_S)
        agent.kill()
        await asyncio.to_thread(agent.wait)
        for run in self._live():
            if power_off and run.node == f"c{node}":
                task = psutil.Process(int(run.id.rpartition("-")[2]))
                # Its supervisor goes first, so that nothing records the exit. PID 1 is the sandbox.
                for process in (*task.parents()[-2::-1], task):
                    with contextlib.suppress(psutil.NoSuchProcess):
                        process.kill()

    async def stop_jobs(self):
        """Let the agents remove their tasks' cgroups, which would outlive the sandbox."""
        for job in await self.request("GET", "/v1/jobs"):
            await self.request("DELETE", f"/v1/job/{job['ID']}")
        for _ in range(STUCK_POLLS):
            for run in self.runs():
                self.end(run, 0)
            await asyncio.sleep(POLL_S)
            allocs = await self.request("GET", "/v1/allocations")
            if all(alloc["ClientStatus"] != "running" for alloc in allocs):
                return


async def _main(directory: Path, request: dict) -> dict:
    try:
        async with aiohttp.ClientSession() as http:
            cluster = RealCluster(request["program"], directory, http)
            await cluster.start_agent(_SERVER)
            histories = await play(cluster, list(map(parse, request["sequences"])))
            await cluster.stop_jobs()
        return {"histories": msgspec.to_builtins(histories)}
    finally:
        _save_logs(directory, Path(request["program"][-1]).name)


def _save_logs(directory: Path, program: str) -> None:
    if destination := os.environ.get("NOMADPY_COMPARE_LOGS"):
        for log in (*directory.glob("*.log"), directory / "tasks/journal"):
            shutil.copy(log, Path(destination, f"{program}-{directory.name}-{log.name}"))


if __name__ == "__main__":
    sys.exit(sandbox.serve(lambda *arguments: asyncio.run(_main(*arguments))))
