"""Send a workload's requests to a cluster, record them, and clean up afterward."""

import contextlib
import threading
from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from nomadpy.faults.history import Op
from nomadpy.faults.schedule import chance
from nomadpy.faults.workloads.base import Outcome, Request, Workload
from nomadpy.faults.workloads.client import NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import Entropy

CLEAN_S = 40.0
"""Longer than a lock's lifetime, because a locked variable cannot be deleted."""
FINAL_TIMEOUT_S = 30.0


class Nodes(Protocol):
    """The nodes to send requests to."""

    @property
    def names(self) -> Sequence[str]:
        """The node names."""
        ...

    def client(self, name: str, timeout_s: float) -> NodeClient:
        """Return a new API client for a node."""
        ...


class Pace(msgspec.Struct, frozen=True, kw_only=True):
    """The combined request rate of all workers, per second. 0 is unlimited."""

    seed: int
    concurrency: int
    rate: float
    timeout_s: float

    def pause_s(self, source: Entropy) -> float:
        """How long a worker waits before its next request."""
        return source.uniform(0.0, 2.0 * self.concurrency / self.rate) if self.rate > 0 else 0.0


class Workers:
    """A run's clients. Each calls `serve` in its own thread."""

    def __init__(
        self,
        workload: Workload,
        nodes: Nodes,
        pace: Pace,
        now_ns: Callable[[], int],
        record: Callable[[Op], None],
    ) -> None:
        """now_ns: the time since the run began. record: called from all threads."""
        self._workload = workload
        self._nodes = nodes
        self._pace = pace
        self._now_ns = now_ns
        self._record = record
        self._lock = threading.Lock()

    def serve(self, worker: int, phase: str, over: threading.Event) -> None:
        """Send requests to one node until `over` is set. After an unknown outcome, the worker gets a new process number."""
        pace, names = self._pace, self._nodes.names
        source = chance(pace.seed, f"{phase}/client-{worker}")
        process = worker if phase == "safety" else worker + 500_000
        name = names[worker % len(names)]
        with contextlib.closing(self._nodes.client(name, pace.timeout_s)) as client:
            while not over.wait(self._workload.rest_s(worker) + pace.pause_s(source)):
                with self._lock:
                    request = self._workload.request(worker, source)
                outcome = self._perform(process, phase, client, request)
                with self._lock:
                    self._workload.learn(worker, request, outcome)
                if outcome.type == "info":
                    process += pace.concurrency
                elif outcome.type == "fail" and outcome.version is None:
                    # The node is not responding, so an immediate retry would only spin.
                    over.wait(0.05)

    def read_finals(self) -> None:
        """Perform the final reads on every node, after the faults."""
        for number, name in enumerate(self._nodes.names):
            with contextlib.closing(self._nodes.client(name, FINAL_TIMEOUT_S)) as client:
                for request in self._workload.finals():
                    self._perform(1_000_000 + number, "final", client, request)

    def _perform(self, process: int, phase: str, client: NodeClient, request: Request) -> Outcome:
        invoked = Op(
            time=self._now_ns(),
            type="invoke",
            process=process,
            f=request.f,
            key=request.key,
            value=request.value,
            cas=request.cas,
            node=client.name,
            phase=phase,
        )
        self._record(invoked)
        try:
            outcome = self._workload.perform(client, request)
        except NotDoneError as error:
            outcome = Outcome(type="fail", error=str(error))
        except OutcomeUnknownError as error:
            outcome = Outcome(type="info", error=str(error))
        value = outcome.value
        if outcome.type == "ok" and value is None and request.f != "read":
            value = request.value
        self._record(
            msgspec.structs.replace(
                invoked,
                time=self._now_ns(),
                type=outcome.type,
                value=value,
                version=outcome.version,
                cas=None,
                error=outcome.error[:300],
            )
        )
        return outcome


def ready_path(workload: Workload) -> str:
    """Return the path of the variable that a run uses to test write access."""
    return f"/v1/var/{workload.prefix}/ready"


def remove_written(nodes: Nodes, workload: Workload) -> None:
    """Remove a run's data, including locked and in-flight writes. Raises TimeoutError if any remains."""
    clock, pause = SystemClock(), threading.Event()
    deadline = clock.monotonic() + CLEAN_S
    was_clean = False
    while clock.monotonic() < deadline:
        is_clean = _clean_once(nodes, workload)
        # An interrupted request may take effect after the first pass.
        if is_clean and was_clean:
            return
        was_clean = is_clean
        pause.wait(0.5)
    raise TimeoutError(f"could not remove everything under {workload.prefix} within {CLEAN_S:g} s")


def _clean_once(nodes: Nodes, workload: Workload) -> bool:
    """Clean up through the first responding node. Return True if nothing was left to remove."""
    for name in nodes.names:
        with (
            contextlib.closing(nodes.client(name, 10.0)) as client,
            contextlib.suppress(NotDoneError, OutcomeUnknownError),
        ):
            client.send("DELETE", ready_path(workload))
            return not workload.clean(client)
    return False
