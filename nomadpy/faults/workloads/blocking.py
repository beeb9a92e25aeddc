"""A workload of blocking queries on variables and jobs that other clients change."""

from typing import ClassVar

import msgspec

from nomadpy.faults.checkers.blocking import Wait, check_blocking
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import CANARY, Outcome, Reads, Request, Workload
from nomadpy.faults.workloads.client import Answer, NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.faults.workloads.jobs_set import empty_job, remove_jobs
from nomadpy.runtime.entropy import Entropy

KEYS = ("var-0", "var-1", "var-2", "job-0", "job-1")
WAIT_S = 4.0
ANSWER_S = 8.0


class Blocking(Workload):
    """Three of every nine clients write. The other six block on the index of their last response for that key."""

    name: ClassVar[str] = "blocking"
    about: ClassVar[str] = (
        "blocking queries: no change is missed, and no index or body goes backward"
    )
    pace_s: ClassVar[float] = 0.1

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._jobs = prefix.replace("/", "-")
        self._seen: dict[tuple[int, str], int] = {}
        self._written = 0

    def request(self, worker: int, source: Entropy) -> Request:
        key = source.choice(KEYS)
        if (worker // 3) % 3 == 0 or source.uniform(0, 1) < 0.1:
            self._written += 1
            return Request(f="write", key=key, value={"element": self._written})
        query = Wait(index=self._seen.get((worker, key), 0), wait_s=WAIT_S)
        return Request(f="wait", key=key, value=msgspec.to_builtins(query))

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "write":
            return self._change(client, request.key, request.value["element"])
        return self._wait(client, request.key, msgspec.convert(request.value, Wait))

    def _change(self, client: NodeClient, key: str, element: int) -> Outcome:
        if key.startswith("var"):
            body: dict[str, object] = {"Items": {"value": str(element), "secret": CANARY}}
            response = client.send("PUT", self._path(key), body)
            field = "ModifyIndex"
        else:
            job = {**empty_job(f"{self._jobs}-{key}"), "Meta": {"value": str(element)}}
            response = client.send("PUT", "/v1/jobs", {"Job": job})
            field = "JobModifyIndex"
        if response.status == 200:
            return Outcome(type="ok", version=int(response.body[field]))
        return Outcome(type="fail", error=f"{response.status} {response.body}")

    def _wait(self, client: NodeClient, key: str, requested: Wait) -> Outcome:
        is_variable = key.startswith("var")
        path = self._path(key) if is_variable else f"/v1/job/{self._jobs}-{key}"
        query = self._query()
        if requested.index:
            query |= {"index": str(requested.index), "wait": f"{requested.wait_s:g}s"}
        try:
            response = client.send("GET", path, query=query, timeout_s=requested.wait_s + ANSWER_S)
        except OutcomeUnknownError as error:
            raise NotDoneError(f"not read: {error}") from error
        if response.status not in (200, 404):
            raise NotDoneError(f"{response.status} {response.body}")
        result = _parse_wait(response, requested, is_variable=is_variable)
        return Outcome(type="ok", value=msgspec.to_builtins(result))

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:
        if request.f == "wait" and outcome.type == "ok":
            self._seen[worker, request.key] = outcome.value["found"]

    def finals(self) -> list[Request]:
        nonblocking = msgspec.to_builtins(Wait(index=0, wait_s=WAIT_S))
        return [Request(f="wait", key=key, value=nonblocking) for key in KEYS]

    def check(self, history: History) -> list[Result]:
        return [check_blocking(history)]

    def clean(self, client: NodeClient) -> int:
        return self._remove_variables(client) + remove_jobs(client, f"{self._jobs}-")


def _parse_wait(response: Answer, query: Wait, *, is_variable: bool) -> Wait:
    if response.status == 404:
        return msgspec.structs.replace(query, found=response.index)
    body = response.body
    held = body["Items"] if is_variable else body["Meta"]
    return msgspec.structs.replace(
        query,
        found=response.index,
        version=int(body["ModifyIndex" if is_variable else "JobModifyIndex"]),
        element=int(held["value"]),
    )
