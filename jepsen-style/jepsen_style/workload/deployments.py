"""Roll out working and broken job versions, and watch their deployments."""

import threading
from collections.abc import Mapping
from typing import Any, ClassVar

import msgspec

from jepsen_style.checkers import deployments
from jepsen_style.workload.on_agents import PROXY_PORTS, QUICK_NODES, SLEEP, OnAgents
from jepsen_style.workload.survive import NEVER_AGAIN
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import Outcome, Reads, Request
from nomadpy.faults.workloads.client import NodeClient, NotDoneError
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.units import SECOND

LOOK_S = 0.5
REST_S = 2.5
PROGRESS_S = 6
SLACK_S = 25.0

UPDATE = {
    "MaxParallel": 1,
    "HealthCheck": "task_states",
    "MinHealthyTime": SECOND // 2,
    "HealthyDeadline": 4 * SECOND,
    "ProgressDeadline": PROGRESS_S * SECOND,
}


class Deploy(OnAgents):
    """The first worker observes. Each of the others periodically registers a new version of its job.

    Some versions use a canary with automatic promotion, and some revert automatically on failure.
    """

    name: ClassVar[str] = "deployments"
    about: ClassVar[str] = (
        "rolling updates: every deployment finishes on time with the correct status"
    )
    configuration: ClassVar[Mapping[str, str]] = {"server": QUICK_NODES}

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._made = 0
        self._settled = False

    def rest_s(self, worker: int) -> float:
        return LOOK_S if worker == 0 else REST_S

    def request(self, worker: int, source: Entropy) -> Request:
        # Otherwise, each version would cancel the previous deployment.
        if worker == 0 or source.uniform(0, 1) < 0.3:
            return Request(f="look")
        self._made += 1
        value = {
            "good": source.uniform(0, 1) < 0.75,
            "mark": self._made,
            "canary": source.choice((0, 0, 1)),
            "revert": source.choice((False, True)),
            "port": PROXY_PORTS + worker,
        }
        return Request(f="run", key=f"d{worker}", value=value)

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "look":
            return Outcome(type="ok", value=msgspec.to_builtins(self._rows(client)))
        if request.f == "settle":
            return Outcome(type="ok", value=msgspec.to_builtins(self._settle(client)))
        value = request.value
        canary = {"Canary": value["canary"], "AutoPromote": value["canary"] > 0}
        job = self.job(
            request.key,
            count=2,
            command=SLEEP if value["good"] else ["/bin/false"],
            env={"MARK": str(value["mark"])},
            proxy_port=value["port"],
            Update={**UPDATE, **canary, "AutoRevert": value["revert"]},
            **NEVER_AGAIN,
        )
        return self.register(client, job)

    def _rows(self, client: NodeClient) -> deployments.Deployments:
        rows: list[dict[str, Any]] = self.ask(client, "/v1/deployments").body or []
        return deployments.Deployments(
            rows=[
                deployments.Row(
                    id=row["ID"],
                    job=row["JobID"],
                    version=row["JobSpecModifyIndex"],
                    status=row["Status"],
                    description=row["StatusDescription"],
                )
                for row in rows
                if row["JobID"].startswith(self.prefix)
            ]
        )

    def _settle(self, client: NodeClient) -> deployments.Deployments:
        """Poll until all deployments finish or the timeout expires."""
        clock, pause = SystemClock(), threading.Event()
        started_at, limit_s = clock.monotonic(), self.patience(PROGRESS_S + SLACK_S)
        while True:
            waited = clock.monotonic() - started_at
            timed_out = waited > limit_s
            try:
                observation = msgspec.structs.replace(self._rows(client), seconds=waited)
                if timed_out or all(row.status in deployments.ENDED for row in observation.rows):
                    return observation
            except NotDoneError:
                if timed_out:
                    raise
            pause.wait(LOOK_S)

    def finals(self) -> list[Request]:
        first, self._settled = not self._settled, True
        return [Request(f="settle" if first else "look")]

    def check(self, history: History) -> list[Result]:
        return [deployments.check_deployments(history)]
