"""Register, update and purge jobs while observing which tasks actually run."""

import threading
from collections.abc import Mapping
from typing import Any, ClassVar

import msgspec

from jepsen_style.checkers.placement import Look, check_placement
from jepsen_style.workload.on_agents import PROXY_PORTS, QUICK_NODES, OnAgents
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import Outcome, Reads, Request
from nomadpy.faults.workloads.client import NodeClient, NotDoneError
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import Entropy

LOOK_S = 0.4
REST_S = 1.5
SETTLE_S = 30.0


class Placement(OnAgents):
    """The first worker observes. Each of the others registers, scales, updates and purges its own job."""

    name: ClassVar[str] = "placement"
    about: ClassVar[str] = "run and change jobs: no task is duplicated, missing or left running"
    configuration: ClassVar[Mapping[str, str]] = {"server": QUICK_NODES}

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._job_by_worker: dict[int, str] = {}
        self._made = 0
        self._settled = False

    def rest_s(self, worker: int) -> float:
        return LOOK_S if worker == 0 else REST_S

    def request(self, worker: int, source: Entropy) -> Request:
        if worker == 0:
            return Request(f="look")
        self._made += 1
        value = {"count": source.choice((1, 1, 2, 3)), "mark": self._made}
        key = self._job_by_worker.get(worker)
        if key is None:
            key = self._job_by_worker[worker] = f"{worker}-{self._made}"
            return Request(f="run", key=key, value=value)
        if source.uniform(0, 1) < 0.35:
            return Request(f="purge", key=key)
        return Request(f="run", key=key, value=value)

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "look":
            return Outcome(type="ok", value=msgspec.to_builtins(self.look(client)))
        if request.f == "settle":
            return Outcome(type="ok", value=msgspec.to_builtins(self._settle(client)))
        if request.f == "purge":
            return self.purge(client, request.key)
        count, mark = request.value["count"], request.value["mark"]
        # Half of the changes leave the tasks alone, the other half replace them.
        env = {"MARK": str(mark // 2)}
        port = PROXY_PORTS + int(request.key.partition("-")[0])
        job = self.job(request.key, count=count, env=env, proxy_port=port)
        return self.register(client, job)

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:
        if request.f == "purge" and outcome.type == "ok":
            # The next job gets a new name, so that allocation names are never reused.
            self._job_by_worker.pop(worker, None)

    def finals(self) -> list[Request]:
        first, self._settled = not self._settled, True
        return [Request(f="settle" if first else "look")]

    def _settle(self, client: NodeClient) -> Look:
        """Poll until the running tasks match the servers' state or SETTLE_S passes. Return the last observation."""
        clock, pause = SystemClock(), threading.Event()
        started_at, limit_s = clock.monotonic(), self.patience(SETTLE_S)
        while True:
            waited = clock.monotonic() - started_at
            try:
                observation = msgspec.structs.replace(self._count(client), seconds=waited)
                if is_settled(observation) or waited > limit_s:
                    return observation
            except NotDoneError:
                if waited > limit_s:
                    raise
            pause.wait(LOOK_S)

    def _count(self, client: NodeClient) -> Look:
        counts: dict[str, int] = {}
        for row in self.ask(client, "/v1/jobs", prefix=self.prefix).body:
            job: dict[str, Any] = self.ask(client, f"/v1/job/{row['ID']}").body
            counts[row["ID"]] = 0 if job["Stop"] else job["TaskGroups"][0]["Count"]
        return msgspec.structs.replace(self.look(client), counts=counts)

    def check(self, history: History) -> list[Result]:
        return [check_placement(history)]


def is_settled(look: Look) -> bool:
    """Whether exactly the desired tasks are running and reported."""
    wanted = {row.id for row in look.allocs if row.is_wanted and row.client == "running"}
    running = [process.alloc for process in look.live]
    by_job = {job: sum(process.job == job for process in look.live) for job in look.counts}
    return sorted(running) == sorted(wanted) and by_job == look.counts
