"""Run long-lived and finite tasks that print numbered lines while their agents fail."""

import threading
from collections.abc import Mapping
from typing import Any, ClassVar

import msgspec

from jepsen_style.checkers.task_survival import LAST, End, check_survive
from jepsen_style.fixtures.docker import PrivateDaemon
from jepsen_style.fixtures.network import MovableHosts
from jepsen_style.workload.on_agents import PROXY_PORTS, TERMINAL, OnAgents
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import Outcome, Reads, Request
from nomadpy.faults.workloads.client import NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import Entropy

LOOK_S = 0.5
REST_S = 3.5
TICK = "0.2"
LASTING = 4
END_S = 40.0

ENDING = f'n=0; while [ $n -lt "$TICKS" ]; do n=$((n+1)); echo $n; sleep {TICK}; done; echo "{LAST}"; exit "$CODE"'
ENDLESS = f"n=0; while :; do n=$((n+1)); echo $n; sleep {TICK}; done"
NEVER_AGAIN: dict[str, Any] = {
    "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
    "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
}


class NeverRegisteredError(NotDoneError):
    """The job's registration never took effect, so there is nothing to wait for."""


class Survive(OnAgents):
    """The first worker observes. The others start LASTING jobs that run forever, then jobs that exit after a few seconds.

    The heartbeat timeout stays longer than any fault, because a rescheduled task would prove nothing.
    """

    name: ClassVar[str] = "survive"
    about: ClassVar[str] = "tasks survive agent failures with their PIDs, exit codes and logs"
    # Finished jobs are queried at the end of the run.
    configuration: ClassVar[Mapping[str, str]] = {
        "client": "client {\n  gc_max_allocs = 10000\n}\n"
    }

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._made: list[str] = []
        self._recorded: set[str] = set()

    def rest_s(self, worker: int) -> float:
        # Long-lived jobs must be running before the first fault.
        return LOOK_S if worker == 0 or len(self._made) < LASTING else REST_S

    def request(self, worker: int, source: Entropy) -> Request:
        if worker == 0:
            return Request(f="look")
        key = f"j{len(self._made)}"
        self._made.append(key)
        lasting = len(self._made) <= LASTING
        ticks = 0 if lasting else source.choice(range(8, 40))
        code = 0 if lasting else source.choice((0, 1, 3, 7, 42))
        return Request(f="run", key=key, value={"ticks": ticks, "code": code})

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "look":
            return Outcome(type="ok", value=msgspec.to_builtins(self.look(client)))
        if request.f == "end":
            return Outcome(type="ok", value=msgspec.to_builtins(self._end(client, request.key)))
        ticks, code = request.value["ticks"], request.value["code"]
        # An address change replaces allocations that have ports, by design.
        has_port = not ticks and MovableHosts.need not in self.cluster.fixtures
        job = self.job(
            request.key,
            kind="batch" if ticks else "service",
            command=["/bin/sh", "-c", ENDING if ticks else ENDLESS],
            env={"TICKS": str(ticks), "CODE": str(code)},
            proxy_port=PROXY_PORTS + int(request.key[1:]) if has_port else 0,
            Constraints=[self._turn(request.key)],
            **NEVER_AGAIN,
        )
        return self.register(client, job)

    def _turn(self, key: str) -> dict[str, str]:
        """Assign client nodes round-robin, because bin packing would put every task on one."""
        names = self.cluster.agent_names
        agent = names[int(key[1:]) % len(names)]
        return {"LTarget": "${node.unique.name}", "RTarget": agent, "Operand": "="}

    def finals(self) -> list[Request]:
        # Query each job once, on any node, after the final observation.
        end_requests = [
            Request(f="end", key=key) for key in self._made if key not in self._recorded
        ]
        self._recorded.update(self._made)
        return [Request(f="look"), *end_requests]

    def _end(self, client: NodeClient, key: str) -> End:
        """Return a job's final state, waiting for finite tasks to exit and for their agent to return."""
        clock, pause = SystemClock(), threading.Event()
        deadline = clock.monotonic() + self.patience(END_S)
        while True:
            timed_out = clock.monotonic() > deadline
            try:
                rows = self._rows(client, key)
                is_settled = (
                    rows[-1]["ClientStatus"] in TERMINAL or rows[-1]["JobType"] == "service"
                )
                if is_settled or timed_out:
                    return self._events_of(client, rows)
            except NeverRegisteredError:
                raise
            except NotDoneError:
                if timed_out:
                    raise
            pause.wait(0.3)

    def _rows(self, client: NodeClient, key: str) -> list[dict[str, Any]]:
        """Return a job's allocations, oldest first. Raises NotDoneError if there are none."""
        path = f"/v1/job/{self.job_id(key)}"
        rows: list[dict[str, Any]] = self.ask(client, f"{path}/allocations").body or []
        if not rows:
            if self.ask(client, path).status == 404:
                raise NeverRegisteredError("the job is not registered")
            raise NotDoneError("the job has no allocations")
        return sorted(rows, key=lambda row: int(row["CreateIndex"]))

    def _events_of(self, client: NodeClient, rows: list[dict[str, Any]]) -> End:
        row = rows[-1]
        state = (row["TaskStates"] or {}).get("task") or {}
        events = state.get("Events") or []
        codes = [e["ExitCode"] for e in events if e["Type"] == "Terminated"]
        refused = PrivateDaemon.need in self.cluster.fixtures and (
            not codes and any(e["Type"] == "Driver Failure" for e in events)
        )
        return End(
            alloc=row["ID"],
            allocs=len(rows),
            client=row["ClientStatus"],
            exit_code=codes[-1] if codes else None,
            restarts=state.get("Restarts", 0),
            # A task that never started has no log.
            lines=[] if refused else self._lines(client, row["ID"]),
            refused=refused,
        )

    def _lines(self, client: NodeClient, alloc: str) -> list[str]:
        path = f"/v1/client/fs/logs/{alloc}"
        query = {"task": "task", "type": "stdout", "plain": "true", "origin": "start"}
        try:
            response = client.send("GET", path, query=query)
        except OutcomeUnknownError as error:
            raise NotDoneError(f"not read: {error}") from error
        if response.status != 200:
            raise NotDoneError(f"{response.status} {response.body}")
        # The client parses a lone number as JSON. Text after the last newline is incomplete.
        text = str(response.body)
        return text.split("\n")[:-1] if isinstance(response.body, str) else [text]

    def check(self, history: History) -> list[Result]:
        return [check_survive(history)]
