"""A workload that increments a counter with check-and-set."""

from typing import ClassVar

from nomadpy.faults.checkers.counter import check_counter
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import Outcome, Request, Workload
from nomadpy.faults.workloads.client import NodeClient
from nomadpy.runtime.entropy import Entropy

TRIES = 8
KEY = "counter"


class Counter(Workload):
    """Retries a failed check-and-set with the current value."""

    name: ClassVar[str] = "counter"
    about: ClassVar[str] = (
        "check-and-set increments: reads lie between the acknowledged and attempted totals"
    )

    def request(self, worker: int, source: Entropy) -> Request:  # noqa: ARG002
        if source.uniform(0, 1) < 0.4:
            return Request(f="read", key=KEY)
        return Request(f="add", key=KEY, value=source.choice((1, 2, 3)))

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        value, version = self._read(client, KEY)
        if request.f == "read":
            return Outcome(type="ok", value=value or 0, version=version)
        for _ in range(TRIES):
            outcome = self._write(client, KEY, (value or 0) + request.value, version)
            if outcome.type == "ok":
                return outcome
            if outcome.version is None:
                break
            value, version = outcome.value, outcome.version
        return Outcome(type="fail", error=outcome.error)

    def finals(self) -> list[Request]:
        return [Request(f="read", key=KEY)]

    def check(self, history: History) -> list[Result]:
        return [check_counter(history)]

    def clean(self, client: NodeClient) -> int:
        return self._remove_variables(client)
