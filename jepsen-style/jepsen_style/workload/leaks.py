"""Start and stop jobs, then purge and garbage collect everything. Whatever remains on the nodes has leaked."""

import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any, ClassVar

import msgspec

from jepsen_style.checkers.leaks import Remains, check_leaks
from jepsen_style.fixtures.network import Hosts
from jepsen_style.host_objects import objects_of
from jepsen_style.workload.on_agents import QUICK_NODES, OnAgents
from nomadpy.agent.network.settings import PACKAGED
from nomadpy.demo.leftovers import processes_of
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.task_processes import open_files
from nomadpy.faults.workloads.base import Outcome, Reads, Request
from nomadpy.faults.workloads.client import NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import Entropy

REST_S = 1.5
NETWORK_EVERY = 4
"""Every Nth worker uses jobs with networks."""
NETWORK_REST_S = 5.0
"""Creating a network takes a second or two, and longer on a busy machine."""
BRIDGE = [{"Mode": "bridge", "DynamicPorts": [{"Label": "http", "To": 80}]}]
SHORT = ["/bin/sh", "-c", "sleep 1 & echo one; wait"]


class Leaks(OnAgents):
    """The first worker measures. The others alternate between registering and purging a short or long-running job."""

    name: ClassVar[str] = "leaks"
    about: ClassVar[str] = (
        "start and purge jobs: no process, directory, mount, cgroup, network or file leaks"
    )
    wants: ClassVar[frozenset[str]] = frozenset({Hosts.need})
    configuration: ClassVar[Mapping[str, str]] = {"server": QUICK_NODES}
    drain_s: ClassVar[float] = 40.0

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._made = 0
        self._job_by_worker: dict[int, str] = {}
        self._drained = False
        self._allocs: set[str] = set()
        self._baseline: Remains | None = None

    def rest_s(self, worker: int) -> float:
        # Take the first measurement before the first job starts.
        if worker == 0:
            return 0.5
        return NETWORK_REST_S if worker % NETWORK_EVERY == 0 else REST_S

    def request(self, worker: int, source: Entropy) -> Request:
        if worker == 0:
            return Request(f="measure")
        key = self._job_by_worker.get(worker)
        if key is not None:
            return Request(f="purge", key=key)
        self._made += 1
        key = self._job_by_worker[worker] = f"{worker}-{self._made}"
        value = {"short": source.uniform(0, 1) < 0.4, "network": worker % NETWORK_EVERY == 0}
        return Request(f="run", key=key, value=value)

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "measure":
            remains = self._remains(client)
            self._baseline = self._baseline or remains
            return Outcome(type="ok", value=msgspec.to_builtins(remains))
        if request.f == "drain":
            return Outcome(type="ok", value=msgspec.to_builtins(self._drain(client)))
        if request.f == "purge":
            return self.purge(client, request.key)
        network: dict[str, Any] = {}
        if request.value["network"] and self._has_networks():
            network["Networks"] = BRIDGE
        if request.value["short"]:
            job = self.job(request.key, kind="batch", command=SHORT, **network)
        else:
            job = self.job(request.key, **network)
        return self.register(client, job)

    def _has_networks(self) -> bool:
        """Whether allocations can have networks that do not touch the machine's own interfaces and rules."""
        return Hosts.need in self.cluster.fixtures and Path(PACKAGED, "bridge").exists()

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:
        if request.f == "purge" and outcome.type == "ok":
            self._job_by_worker.pop(worker, None)

    def finals(self) -> list[Request]:
        first, self._drained = not self._drained, True
        return [Request(f="drain")] if first else []

    def _drain(self, client: NodeClient) -> Remains:
        """Purge and garbage collect all jobs, then wait up to `drain_s` for cleanup."""
        clock, pause = SystemClock(), threading.Event()
        started_at, limit_s = clock.monotonic(), self.patience(self.drain_s)
        while True:
            waited = clock.monotonic() - started_at
            try:
                self.clean(client)
                client.send("PUT", "/v1/system/gc")
                remains = msgspec.structs.replace(self._remains(client), seconds=waited)
                # Idle template workers keep their pipes open for a minute.
                has_excess_files = bool(remains.excess_files(self._baseline or remains))
                if (remains.is_clean and not has_excess_files) or waited > limit_s:
                    return remains
            except OutcomeUnknownError as error:
                if waited > limit_s:
                    raise NotDoneError(f"garbage collection failed: {error}") from error
            pause.wait(0.5)

    def _remains(self, client: NodeClient) -> Remains:
        allocs = [row["ID"] for row in self.allocs(client, task_states="false")]
        self._allocs.update(allocs)
        agents = [self.cluster.hosts[name] for name in self.cluster.agent_names]
        directories = [agent.data for agent in agents]
        host_objects = objects_of(self._allocs, directories, [a.pid for a in agents if a.alive])
        return Remains(
            processes=[
                f"{pid}: {_command(pid)}" for agent in agents for pid in processes_of(agent.data)
            ],
            directories=[
                f"{agent.name}: {alloc_dir.name}"
                for agent in agents
                for alloc_dir in sorted((agent.data / "alloc").glob("*-*-*-*-*"))
            ],
            mounts=host_objects.mounts,
            groups=host_objects.groups,
            namespaces=host_objects.namespaces,
            interfaces=host_objects.interfaces,
            rules=host_objects.rules,
            allocations=allocs,
            files={agent.name: open_files(agent.pid) for agent in agents if agent.alive},
        )

    def check(self, history: History) -> list[Result]:
        return [check_leaks(history)]


def _command(pid: int) -> str:
    try:
        command_line = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return "ended"
    return command_line.replace(b"\0", b" ").decode("utf-8", "replace").strip()[:160]
