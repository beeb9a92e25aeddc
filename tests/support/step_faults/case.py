"""Take one task through its life with at most one fault, and compare what is reported with what is on the host."""

import contextlib
import json
import multiprocessing
import os
import shutil
import subprocess
import time
import uuid
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.jobs.task_blocks import VolumeMount
from tests.support.agent.agent_world import allocation, task
from tests.support.docker_daemon import UnixHTTP
from tests.support.step_faults.faulty_agent import NETWORK, run_agent

TIMEOUT_S = float(os.environ.get("NOMADPY_STEP_PATIENCE_S", "60"))


@dataclass
class Workload:
    """A task that is exactly one process. files: copied to `local/`. socket: its container engine."""

    driver: str
    config: dict
    plugins: dict = field(default_factory=dict)
    files: tuple = ()
    bridge: bool = False
    socket: str = ""
    runtime: str = shutil.which("runc")


class Case:
    def __init__(self, root, workload, point="", mode=""):
        alloc_id = str(uuid.uuid4())
        self.workload, self.point, self.mode = workload, point, mode
        self.directory = root / alloc_id[:8]
        self.data, self.volume = self.directory / "data", self.directory / "volume"
        self.volume.mkdir(parents=True)
        self.alloc_dir = self.data / "alloc" / alloc_id
        # Without restarts, a later start cannot clean up after the failed one.
        definition = task(
            driver=workload.driver,
            config=workload.config,
            kill_signal="SIGKILL",
            volume_mounts=[VolumeMount(volume="data", destination="local/data")],
        )
        group = {
            "volumes": {"data": VolumeRequest(name="data", type="host", source="data")},
            "networks": [NetworkResource(mode="bridge")] if workload.bridge else [],
        }
        self.alloc = allocation(definition, id=alloc_id, group=group)
        memory = self.alloc.allocated_resources.tasks["task"].memory
        msgspec.structs.force_setattr(memory, "memory_mb", 128)
        for file in workload.files:
            (self.alloc_dir / "task/local").mkdir(parents=True, exist_ok=True)
            shutil.copy(file, self.alloc_dir / "task/local")
        self.agent = None

    def run(self):
        """Return what went wrong, or ""."""
        if self.point:
            self.write("armed", json.dumps([self.point, self.mode]))
        try:
            self._run_phases()
        except AssertionError as error:
            log = (self.directory / "agent.log").read_text()[-1500:]
            return f"{error}\n    events: {self._report().get('events')}\n{log}"
        finally:
            self._kill_agent()
        return ""

    @property
    def points(self):
        return list(dict.fromkeys((self.directory / "trace").read_text().splitlines()))

    @property
    def fired(self):
        return not (self.directory / "armed").exists()

    def write(self, name, text):
        (self.directory / f"{name}.new").write_text(text)
        os.replace(self.directory / f"{name}.new", self.directory / name)

    def _run_phases(self):
        self._enter("start", "run", self._mismatch)
        if not self.point or self.point.startswith("restart"):
            self._enter("restart", "restart", lambda: self._mismatch(restarts=1))
        if not self.point or self.point.startswith("restore"):
            self._kill_agent()
            self._enter("restore", "keep", self._mismatch)
        if not self.point:
            assert self._report()["status"] == "running", "the task fails without a fault"
        self._enter("stop", "stop", lambda: self._mismatch(stopped=True))
        self._enter("stop", "purge", lambda: self._leftovers(purged=True))

    def _enter(self, phase, desired, problem):
        self.write("phase", phase)
        self.write("desired", desired)
        deadline, delay_s = time.monotonic() + TIMEOUT_S, 0.2
        while True:
            if self.agent is None or not self.agent.is_alive():
                assert self.agent is None or self.agent.exitcode == -9, "the agent crashed"
                self.agent = multiprocessing.get_context("fork").Process(
                    target=run_agent, args=(self,)
                )
                self.agent.start()
            time.sleep(delay_s)
            delay_s = min(delay_s * 1.5, 2)
            if not (reason := problem()):
                return
            assert time.monotonic() < deadline, f"after {desired}: {reason}"

    def _kill_agent(self):
        self.agent.kill()
        self.agent.join()

    def _report(self):
        with contextlib.suppress(FileNotFoundError):
            report = json.loads((self.directory / "reported").read_text())
            return report if report["agent"] == self.agent.pid else {}
        return {}

    def _mismatch(self, *, restarts=0, stopped=False):
        report, copies = self._report(), self._copies()
        # A scan is not atomic, so it may see a process just before its exit and then its successor.
        assert len(copies) <= 1 or len(copies & self._copies()) <= 1, "the task runs twice"
        status = report.get("status")
        if status in ("failed", "complete"):
            return self._leftovers(purged=False)
        if stopped or status != "running" or report["restarts"] < restarts:
            return f"the allocation is still {status}"
        return "" if copies else "the task is reported as running, but has no process"

    def _copies(self):
        marker, pids = f"NOMAD_ALLOC_ID={self.alloc.id}".encode(), set()
        for pid in filter(str.isdecimal, os.listdir("/proc")):
            with contextlib.suppress(OSError), open(f"/proc/{pid}/environ", "rb") as environment:
                if marker in environment.read():
                    pids.add(pid)
        return pids

    def _leftovers(self, *, purged):
        """`secrets/` stays mounted, like the rest of the directory, until the allocation is purged."""
        alloc_id = self.alloc.id
        points = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
        checks = {
            "directory": lambda: purged and self.alloc_dir.exists(),
            "processes": self._copies,
            "mounts": lambda: [
                point
                for point in points
                if alloc_id in point and (purged or not point.endswith("/secrets"))
            ],
            "cgroups": lambda: cgroups.children(cgroups.detect(), cgroups.DEFAULT_PARENT, alloc_id),
            "containers": self._containers,
            "network files": Path(NETWORK.run_dir, alloc_id).exists,
            "addresses": lambda: self._mentioned_by("grep", "-rs", alloc_id, "/var/lib/cni"),
            "firewall rules": lambda: self._mentioned_by("iptables-save"),
        }
        for kind, check in checks.items():
            if leftovers := check():
                return f"leftover {kind}: {str(leftovers)[:200]}"
        return ""

    def _mentioned_by(self, *command):
        if not self.workload.bridge:
            return False
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        return self.alloc.id in result.stdout

    def _containers(self):
        if not self.workload.socket:
            return []
        connection = UnixHTTP(self.workload.socket, timeout=TIMEOUT_S)
        connection.request("GET", "/containers/json?all=1")
        response = connection.getresponse()
        if response.status != 200:
            # Podman fails a list while it removes a container.
            return [response.read()]
        containers = json.loads(response.read())
        return [row["Names"] for row in containers if self.alloc.id in row["Labels"].values()]
