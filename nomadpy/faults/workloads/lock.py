"""A workload that acquires variable locks and writes under them."""

import threading
from typing import ClassVar

import msgspec

from nomadpy.faults.checkers.lock import check_lock
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import CANARY, Outcome, Reads, Request, Workload
from nomadpy.faults.workloads.client import Answer, NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import Entropy

KEYS = 6
TTL_S = 10
DELAY_S = 1
PATIENCE_S = 60.0
RETRY_S = 0.25


class _HeldLock(msgspec.Struct):
    """A lock that a client believes it holds. `left` is its remaining operations."""

    key: str
    id: str
    manner: str
    left: int
    released: bool = False


class Lock(Workload):
    """Holders either release after a few writes, renew past the TTL, or keep writing without renewing until they are rejected.

    Some also write once more after releasing.
    """

    name: ClassVar[str] = "lock"
    about: ClassVar[str] = (
        "locks with a TTL: leases do not overlap, and the ModifyIndex fences former holders"
    )
    pace_s: ClassVar[float] = 0.05
    lease_s: ClassVar[int] = TTL_S
    lasting_requests: ClassVar[int] = 300
    """How many requests a long-term holder sends: at about 20 a second, more than a lease."""

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._held: dict[int, _HeldLock] = {}
        self._written = 0

    def request(self, worker: int, source: Entropy) -> Request:
        held = self._held.get(worker)
        if held is None:
            return Request(f="acquire", key=f"lock-{source.choice(range(KEYS))}")
        if held.released:
            # The lock ID is stale and must be rejected.
            del self._held[worker]
            return self._write_request(held)
        held.left -= 1
        if held.manner == "forgetful":
            return self._write_request(held)
        if held.left <= 0:
            return Request(f="release", key=held.key, value={"lock": held.id})
        if held.manner == "lasting" and source.uniform(0, 1) < 0.4:
            return Request(f="renew", key=held.key, value={"lock": held.id})
        return self._write_request(held)

    def _write_request(self, held: _HeldLock) -> Request:
        self._written += 1
        return Request(f="write", key=held.key, value={"lock": held.id, "element": self._written})

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "take":
            return self._acquire_when_free(client, request.key)
        return self._once(client, request)

    def _once(self, client: NodeClient, request: Request) -> Outcome:
        path = self._path(request.key)
        if request.f == "acquire":
            body = {
                "Items": {"value": "0", "secret": CANARY},
                "Lock": {"TTL": f"{TTL_S}s", "LockDelay": f"{DELAY_S}s"},
            }
            response = client.send("PUT", path, body, query={"lock-acquire": ""})
            if response.status == 200:
                return Outcome(
                    type="ok",
                    value={"lock": response.body["Lock"]["ID"]},
                    version=int(response.body["ModifyIndex"]),
                )
            return _rejection(response)
        lock = {"ID": request.value["lock"]}
        if request.f == "write":
            items = {"value": str(request.value["element"]), "secret": CANARY}
            response = client.send("PUT", path, {"Items": items, "Lock": lock})
        else:
            response = client.send("PUT", path, {"Lock": lock}, query={f"lock-{request.f}": ""})
        if response.status == 200:
            return Outcome(type="ok", version=int(response.body["ModifyIndex"]))
        return _rejection(response)

    def _acquire_when_free(self, client: NodeClient, key: str) -> Outcome:
        """Wait for a lock that must become free, then acquire and release it."""
        clock, pause = SystemClock(), threading.Event()
        deadline = clock.monotonic() + self.patience(PATIENCE_S)
        while True:
            try:
                acquisition = self._once(client, Request(f="acquire", key=key))
            except (NotDoneError, OutcomeUnknownError) as error:
                acquisition = Outcome(type="fail", error=str(error))
            if acquisition.type == "ok":
                self._once(client, Request(f="release", key=key, value=acquisition.value))
                return acquisition
            if clock.monotonic() > deadline:
                return acquisition
            pause.wait(RETRY_S)

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:
        if request.f == "acquire":
            if outcome.type == "ok":
                behavior, remaining = self._holder_behavior(worker + self._written)
                self._held[worker] = _HeldLock(
                    request.key, outcome.value["lock"], behavior, remaining
                )
            return
        held = self._held.get(worker)
        if held is None:
            return
        rejected = outcome.type == "fail" and outcome.error.startswith("409")
        if request.f == "release" and (outcome.type == "ok" or rejected):
            held.released = True
        elif rejected:
            del self._held[worker]

    def _holder_behavior(self, number: int) -> tuple[str, int]:
        if number % 8 == 0:
            return "forgetful", 0
        return ("lasting", self.lasting_requests) if number % 4 == 1 else ("brief", 5)

    def finals(self) -> list[Request]:
        still_held = [h for h in self._held.values() if not h.released and h.manner != "forgetful"]
        self._held.clear()
        releases = [Request(f="release", key=h.key, value={"lock": h.id}) for h in still_held]
        return [*releases, *(Request(f="take", key=f"lock-{k}") for k in range(KEYS))]

    def check(self, history: History) -> list[Result]:
        return [check_lock(history, ttl_s=self.lease_s, delay_s=DELAY_S)]

    def clean(self, client: NodeClient) -> int:
        return self._remove_variables(client)


def _rejection(response: Answer) -> Outcome:
    # A conflict's body names only the variable, and the request is already recorded.
    return Outcome(type="fail", error=f"{response.status} {response.body}"[:200])
