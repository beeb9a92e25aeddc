"""Run a workload against a cluster alongside the probes, and check its history."""

import contextlib
import threading
from concurrent.futures import Future, ThreadPoolExecutor

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History, Op
from nomadpy.faults.workloads.base import Workload
from nomadpy.faults.workloads.client import NotDoneError, OutcomeUnknownError
from nomadpy.faults.workloads.workers import Nodes, Pace, Workers, ready_path
from nomadpy.runtime.clock import Clock

RATE = 50.0
"""Requests per second, low enough not to delay the probe in the same process."""
WORKERS = 9
TIMEOUT_S = 5.0
RECOVERY_S = 30.0


class Consistency:
    """One workload. Its methods block."""

    def __init__(self, workload: Workload, nodes: Nodes, seed: int, clock: Clock) -> None:
        self.workload = workload
        self._nodes = nodes
        self._clock = clock
        self._started_at = clock.monotonic()
        self._ops: list[Op] = []
        pace = Pace(seed=seed, concurrency=WORKERS, rate=RATE, timeout_s=TIMEOUT_S)
        self._workers = Workers(workload, nodes, pace, self._now_ns, self._ops.append)
        self._finished = threading.Event()
        self._serving: list[Future[None]] = []

    def obstacle(self) -> str:
        """Why the workload cannot write and clean up, or ""."""
        path = ready_path(self.workload)
        steps = (("DELETE", None), ("PUT", {"Items": {"value": "true"}}), ("DELETE", None))
        with contextlib.closing(self._nodes.client(self._nodes.names[0], TIMEOUT_S)) as client:
            try:
                for method, body in steps:
                    if (response := client.send(method, path, body)).status >= 300:
                        return f"{method} {path}: {response.body}"
                self.workload.clean(client)
            except (NotDoneError, OutcomeUnknownError) as error:
                return str(error)
        return ""

    def start(self, began: float) -> None:
        """Start the workers. began: the run's monotonic start time."""
        self._started_at = began
        threads = ThreadPoolExecutor(WORKERS, thread_name_prefix="workload")
        self._serving = [
            threads.submit(self._workers.serve, n, "safety", self._finished) for n in range(WORKERS)
        ]
        threads.shutdown(wait=False)

    def stop(self) -> None:
        """Wait for in-flight requests, and re-raise any worker's exception."""
        self._finished.set()
        for serving in self._serving:
            serving.result()

    def check(self) -> list[Result]:
        """Perform the final reads on every server, and check the history."""
        deadline = self._clock.monotonic() + RECOVERY_S
        silent = [name for name in self._nodes.names if not self._responds(name, deadline)]
        if not silent:
            self._workers.read_finals()
        results = self.workload.check(History(self._ops))
        if silent:
            reason = f"{', '.join(silent)} did not respond within {RECOVERY_S:g} s after the run"
            results.append(Result(checker="final reads", valid=None, summary=reason))
        return results

    def _responds(self, name: str, deadline: float) -> bool:
        with contextlib.closing(self._nodes.client(name, TIMEOUT_S)) as client:
            while True:
                with contextlib.suppress(NotDoneError, OutcomeUnknownError):
                    client.send("GET", ready_path(self.workload))
                    return True
                if self._clock.monotonic() >= deadline:
                    return False
                threading.Event().wait(0.2)

    def _now_ns(self) -> int:
        return int((self._clock.monotonic() - self._started_at) * 1e9)
