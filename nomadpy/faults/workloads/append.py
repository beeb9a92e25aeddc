"""A workload that appends to lists stored in variables."""

from typing import ClassVar

from nomadpy.faults.checkers.append import check_append
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import Outcome, Reads, Request, Workload
from nomadpy.faults.workloads.client import NodeClient
from nomadpy.runtime.entropy import Entropy

TRIES = 8
PER_KEY = 200


class Append(Workload):
    """Starts a new list every PER_KEY elements, because a variable holds 64 KiB and each write sends the whole list."""

    name: ClassVar[str] = "append"
    about: ClassVar[str] = (
        "append to lists with check-and-set: nothing is lost, duplicated or reordered"
    )

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._sequence = 0

    def request(self, worker: int, source: Entropy) -> Request:  # noqa: ARG002
        if source.uniform(0, 1) < 0.4:
            return Request(f="read", key=self._key())
        self._sequence += 1
        return Request(f="append", key=self._key(), value=self._sequence)

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        value, version = self._read(client, request.key)
        if request.f == "read":
            return Outcome(type="ok", value=value or [], version=version)
        for _ in range(TRIES):
            appended = [*(value or []), request.value]
            outcome = self._write(client, request.key, appended, version)
            if outcome.type == "ok":
                return outcome
            if outcome.version is None:
                break
            value, version = outcome.value, outcome.version
        return Outcome(type="fail", error=outcome.error)

    def _key(self, request: int | None = None) -> str:
        return f"list-{(self._sequence if request is None else request) // PER_KEY}"

    def finals(self) -> list[Request]:
        lists = range(self._sequence // PER_KEY + 1)
        return [Request(f="read", key=self._key(n * PER_KEY)) for n in lists]

    def check(self, history: History) -> list[Result]:
        return [check_append(history)]

    def clean(self, client: NodeClient) -> int:
        return self._remove_variables(client)
