"""Submit runs to warm workers with idempotency keys, and repeat each submission until it returns a result."""

import collections
import contextlib
import sys
from pathlib import Path
from typing import Any, ClassVar

import msgspec

from jepsen_style.checkers.warm_runs import Execution, Listed, Seen, check_warm_runs
from jepsen_style.workload.on_agents import QUICK_NODES, OnAgents
from nomadpy.demo.client import until
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import Outcome, Reads, Request
from nomadpy.faults.workloads.client import Answer, NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.units import SECOND

PROGRAM = Path(__file__).with_name("warm_worker.py")
WORKERS = 4
RUNS_PER_WORKER = 4
WAIT = "2s"
START_S = 120.0
SETTLE_S = 90.0
PAGE_ROWS = 1000
REVISIT_SHARE = 0.2
"""The share of requests that read or repeat a finished run."""
RECENT_RUNS = 200
"""Half of those requests are for the newest runs, whose results a late report from a node could still replace."""
_RETRY_SOON = {"Attempts": 20, "Interval": 60 * SECOND, "Delay": SECOND // 10, "Mode": "delay"}


class WarmRuns(OnAgents):
    """Any caller may repeat another's submission, so one key reaches several servers. Runs have enough retries to succeed."""

    name: ClassVar[str] = "warm-runs"
    about: ClassVar[str] = "submit runs to warm workers: one run per key, and one result per run"
    configuration: ClassVar[dict[str, str]] = {"server": QUICK_NODES}

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._key_count = 0
        self._unanswered: collections.deque[str] = collections.deque()
        self._finished: list[Listed] = []

    def set_up(self) -> None:
        self._ledger.touch()
        with contextlib.closing(self.cluster.client(self.cluster.names[0], 30.0)) as client:
            outcome = self.register(client, self._worker_job())
            if outcome.type != "ok":
                raise RuntimeError(f"the job of the warm workers was rejected: {outcome.error}")

            def has_result() -> bool:
                with contextlib.suppress(NotDoneError, OutcomeUnknownError):
                    return bool(self._submit(client, "first").body["Finished"])
                return False

            until(has_result, seconds=START_S, what="the first warm run")

    def request(self, worker: int, source: Entropy) -> Request:  # noqa: ARG002
        if self._unanswered:
            return Request(f="submit", key=self._unanswered.popleft())
        if self._finished and source.uniform(0, 1) < REVISIT_SHARE:
            run = source.choice(source.choice((self._finished, self._finished[-RECENT_RUNS:])))
            return Request(f=source.choice(("submit", "read")), key=run.key, value=run.id)
        self._key_count += 1
        return Request(f="submit", key=f"k{self._key_count}")

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        value: object
        if request.f == "submit":
            value = _seen(self._submit(client, request.key))
        elif request.f == "read":
            value = _seen(self.ask(client, f"/v1/run/{request.value}"))
        elif request.f == "settle":
            value = self._settle(client)
        elif request.f == "rows":
            value = self._list(client)
        else:
            value = self._read_ledger()
        return Outcome(type="ok", value=msgspec.to_builtins(value))

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:  # noqa: ARG002
        is_revisit = request.value is not None
        if is_revisit:
            return
        run = msgspec.convert(outcome.value, Seen).run if outcome.type == "ok" else None
        if run is not None and run.is_finished:
            self._finished.append(run)
        else:
            self._unanswered.append(request.key)

    def finals(self) -> list[Request]:
        # The first round starts the runs that never reached a server, and the second reads their results.
        repeats = [Request(f="submit", key=key) for key in self._unanswered]
        return [*repeats, Request(f="settle"), *repeats, Request(f="rows"), Request(f="look")]

    def check(self, history: History) -> list[Result]:
        return [check_warm_runs(history)]

    @property
    def _ledger(self) -> Path:
        return self.cluster.folder / "executions"

    @property
    def _runs_path(self) -> str:
        return f"/v1/job/{self.job_id('warm')}/runs"

    def _worker_job(self) -> dict[str, Any]:
        job = self.job(
            "warm",
            kind="batch",
            env={"LEDGER": str(self._ledger)},
            memory_mb=256,
            RestartPolicy=_RETRY_SOON,
        )
        # The kit's image has no Python.
        job["TaskGroups"][0]["Tasks"][0].update(
            Driver="raw_exec", Config={"command": sys.executable, "args": [str(PROGRAM)]}
        )
        workers = {"Min": WORKERS, "Max": WORKERS, "Concurrency": RUNS_PER_WORKER}
        return job | {
            "ParameterizedJob": {"MetaRequired": ["key"]},
            "RunPolicy": {"Workers": workers},
            "Spreads": [{"Attribute": "${node.unique.id}", "Weight": 100}],
        }

    def _submit(self, client: NodeClient, key: str) -> Answer:
        client.headers["Idempotency-Key"] = key
        try:
            response = client.send(
                "POST", self._runs_path, {"Meta": {"key": key}}, query={"wait": WAIT}
            )
        finally:
            del client.headers["Idempotency-Key"]
        if response.status != 200:
            raise NotDoneError(f"{response.status} {response.body}")
        return response

    def _settle(self, client: NodeClient) -> bool:
        """Wait for every run to finish, and return whether they did. The checker finds those that did not."""

        def is_idle() -> bool:
            states = ("queued", "running")
            return not any(self.ask(client, self._runs_path, state=state).body for state in states)

        try:
            until(is_idle, seconds=self.patience(SETTLE_S), what="the runs to finish")
        except TimeoutError:
            return False
        return True

    def _list(self, client: NodeClient) -> list[Listed]:
        runs: list[Listed] = []
        query = {"per_page": str(PAGE_ROWS)}
        while True:
            page = client.send("GET", self._runs_path, query=query)
            if page.status != 200:
                raise NotDoneError(f"{page.status} {page.body}")
            runs += map(_listed, page.body)
            if not page.next_token:
                return runs
            query["next_token"] = page.next_token

    def _read_ledger(self) -> list[Execution]:
        lines = map(str.split, self._ledger.read_text(encoding="utf-8").splitlines())
        return [
            Execution(key=key, run_id=run_id, response=response) for key, run_id, response in lines
        ]


def _listed(run: dict[str, Any]) -> Listed:
    return Listed(
        key=run["Meta"]["key"],
        id=run["ID"],
        state=run["State"],
        is_finished=run["Finished"],
        finish_ns=run["FinishTime"],
    )


def _seen(response: Answer) -> Seen:
    if response.status == 404:
        return Seen(run=None)
    tasks = [task for instance in response.body["Instances"] for task in instance["Tasks"]]
    return Seen(run=_listed(response.body), response="".join(task["Stdout"] for task in tasks))
