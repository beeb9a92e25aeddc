"""The workload base class, and helpers for variables."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any, ClassVar, Literal

import msgspec

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.client import Answer, NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.runtime.entropy import Entropy

Reads = Literal["default", "stale"]

HASTE_S = 6.0
CANARY = "canary-5e1f7a90-kept-secret"
"""Part of every secret that workloads hand to the cluster."""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """An operation for a client to perform."""

    f: str
    key: str = ""
    value: Any = None
    cas: int | None = None


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """An operation's result. `value` and `version` are as in history.Op."""

    type: Literal["ok", "fail", "info"]
    value: Any = None
    version: int | None = None
    error: str = ""


class Workload(ABC):
    """A workload. `request` and `learn` are called under a lock, and `perform` is called from many threads concurrently."""

    name: ClassVar[str]
    about: ClassVar[str]
    needs: ClassVar[frozenset[str]] = frozenset()
    """The required fixtures."""
    wants: ClassVar[frozenset[str]] = frozenset()
    """Optional fixtures, used if available."""
    configuration: ClassVar[Mapping[str, str]] = {}
    """Extra configuration lines for each role, "server" and "client"."""
    pace_s: ClassVar[float] = 0.0
    """An extra delay before each request, in addition to the rate limit."""
    spared: ClassVar[tuple[str, ...]] = ()
    """The nodes that are exempt from kills, restarts and power cuts."""
    observe_s: ClassVar[float] = 0.2
    """How often the kit polls each server for the leader."""
    fault_scale: ClassVar[float] = 1.0
    """How many times longer than usual the kit's faults last, so that they outlast a failover."""

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        """prefix: starts every name that this run writes, so that runs do not collide."""
        self.prefix = prefix
        self.reads = reads
        self._hasty = False

    def hurry(self) -> None:
        """Shorten the final waits, because a deliberately broken cluster may never recover."""
        self._hasty = True

    def patience(self, usual_s: float) -> float:
        """Return how long to wait for the expected final state."""
        return min(usual_s, HASTE_S) if self._hasty else usual_s

    def rest_s(self, worker: int) -> float:  # noqa: ARG002
        """Return the extra delay before a request."""
        return self.pace_s

    @abstractmethod
    def request(self, worker: int, source: Entropy) -> Request:
        """Return this worker's next request."""

    @abstractmethod
    def perform(self, client: NodeClient, request: Request) -> Outcome:
        """Perform the operation. Raises NotDoneError or OutcomeUnknownError for its one mutating request."""

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:  # noqa: B027
        """Record an outcome."""

    @abstractmethod
    def finals(self) -> list[Request]:
        """Return the final reads to send to every node."""

    @abstractmethod
    def check(self, history: History) -> list[Result]:
        """Return the verdicts, based only on the history."""

    @abstractmethod
    def clean(self, client: NodeClient) -> int:
        """Delete the workload's data, and return how many objects were found.

        Locked objects and in-flight writes may remain until the next call.
        """

    # -- variables ------------------------------------------------------------------------------------------

    def _query(self) -> dict[str, str]:
        return {"stale": ""} if self.reads == "stale" else {}

    def _read(self, client: NodeClient, key: str, *, stale: bool = True) -> tuple[Any, int]:
        """Return the variable's value (or None) and version (or 0). Failures have no side effects."""
        try:
            response = client.send("GET", self._path(key), query=self._query() if stale else None)
        except OutcomeUnknownError as error:
            raise NotDoneError(f"not read: {error}") from error
        if response.status == 404:
            return None, 0
        if response.status != 200:
            raise NotDoneError(f"{response.status} {response.body}")
        return _held(response)

    def _write(self, client: NodeClient, key: str, value: Any, cas: int) -> Outcome:
        """Perform a check-and-set. A conflict returns the current value and version."""
        text = msgspec.json.encode(value).decode()
        response = client.send(
            "PUT",
            self._path(key),
            {"Items": {"value": text, "secret": CANARY}},
            query={"cas": str(cas)},
        )
        if response.status == 200:
            return Outcome(type="ok", version=int(response.body["ModifyIndex"]))
        if response.status == 409:
            current, version = _held(response)
            return Outcome(type="fail", value=current, version=version, error="409")
        return Outcome(type="fail", error=f"{response.status} {response.body}")

    def _path(self, key: str) -> str:
        return f"/v1/var/{self.prefix}/{key}"

    def _remove_variables(self, client: NodeClient) -> int:
        rows = client.rows("/v1/vars", f"{self.prefix}/")
        for row in rows:
            client.send("DELETE", f"/v1/var/{row['Path']}")
        return len(rows)


def _held(response: Answer) -> tuple[Any, int]:
    body = response.body
    text = (body.get("Items") or {}).get("value")
    value = None if text is None else msgspec.json.decode(text)
    return value, int(body.get("ModifyIndex") or 0)
