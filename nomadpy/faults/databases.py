"""Run the register, counter and append workloads against the user's own database. See docs/reference/faults.md."""

import contextlib
import threading
from collections.abc import Callable
from typing import Any, Literal, Self

import msgspec

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History, Op
from nomadpy.faults.workloads.base import Outcome, Request
from nomadpy.faults.workloads.registry import API_WORKLOADS
from nomadpy.faults.workloads.workers import Pace
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy

MAX_CLIENTS = 100
MAX_RATE = 10_000
_RECONNECT_S = 0.1
_WRITE_METHODS = {"register": "compare_and_set", "counter": "add", "append": "append"}


class ConsistencyError(AssertionError):
    """The history is invalid, or proves nothing, in which case `result.valid` is None."""

    def __init__(self, result: Result) -> None:
        super().__init__("\n".join([f"{result.checker}: {result.summary}", *result.offending]))
        self.result = result


class ConsistencyCheck:
    """Runs a workload during a `with` block, and then sets `history` and `result`, or raises ConsistencyError."""

    history: History
    result: Result

    def __init__(
        self,
        workload: Literal["register", "counter", "append"],
        connect: Callable[[], Any],
        *,
        clients: int = 5,
        rate: float = 100,
        recovery_s: float = 60,
    ) -> None:
        """connect: returns a connection with the workload's methods, for use by one thread.

        rate: operations per second, in total. recovery_s: how long the final reads may take.
        """
        if workload not in _WRITE_METHODS:
            raise ValueError(
                f"unknown workload {workload!r}: use one of {', '.join(_WRITE_METHODS)}"
            )
        if not (1 <= clients <= MAX_CLIENTS and 0 < rate <= MAX_RATE and recovery_s > 0):
            raise ValueError(
                f"use 1 to {MAX_CLIENTS} clients, a positive rate of at most {MAX_RATE}, and a positive recovery_s"
            )
        self._clock, self._entropy = SystemClock(), SystemEntropy()
        self._workload = API_WORKLOADS[workload](f"chaos-{self._entropy.uuid()[:8]}")
        self._connect = connect
        self._pace = Pace(seed=0, concurrency=clients, rate=rate, timeout_s=recovery_s)
        self._started_s = self._clock.monotonic()
        self._ops: list[Op] = []
        self._last_error = ""
        self._threads: list[threading.Thread] = []
        self._lock = threading.Lock()
        self._stopping, self._finished = threading.Event(), threading.Event()

    def __enter__(self) -> Self:
        """Try a write and a read first, so that a mistake in the connection's code raises here."""
        if self._threads:
            raise RuntimeError("a ConsistencyCheck runs once; create a new one")
        connection = self._connect()
        try:
            value = "trial" if self._workload.name == "register" else 1
            self._call(connection, Request(f="write", key="trial", value=value, cas=0))
            self._call(connection, Request(f="read", key="trial"))
        finally:
            _close(connection)
        self._threads = [_start(self._serve, worker) for worker in range(self._pace.concurrency)]
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self._stopping.set()
        if error_type is not None:
            return
        # An operation that still hangs afterward has an unknown outcome.
        deadline_s = self._clock.monotonic() + min(5, self._pace.timeout_s)
        for thread in self._threads:
            thread.join(max(0, deadline_s - self._clock.monotonic()))
        _start(self._read_finals, self._pace.concurrency)
        has_recovered = self._finished.wait(self._pace.timeout_s)
        self._finished.set()
        self.history = History(list(self._ops))
        result = self._workload.check(self.history)[0]
        if result.valid and not has_recovered:
            summary = f"the final reads did not succeed within {self._pace.timeout_s:g}s"
            result = msgspec.structs.replace(result, valid=None, summary=summary)
        if result.valid is None and self._last_error:
            summary = f"{result.summary}; the last error was {self._last_error}"
            result = msgspec.structs.replace(result, summary=summary)
        self.result = result
        if not result.valid:
            raise ConsistencyError(result)

    def _serve(self, worker: int) -> None:
        def session(connection: Any) -> None:
            while not self._stopping.wait(self._pace.pause_s(self._entropy)):
                with self._lock:
                    request = self._workload.request(worker, self._entropy)
                outcome = self._perform(worker, connection, request)
                with self._lock:
                    self._workload.learn(worker, request, outcome)

        self._reconnect_until(self._stopping, session)

    def _read_finals(self, worker: int) -> None:
        def session(connection: Any) -> None:
            for request in self._workload.finals():
                self._perform(worker, connection, request)
            self._finished.set()

        self._reconnect_until(self._finished, session)

    def _reconnect_until(self, done: threading.Event, session: Callable[[Any], None]) -> None:
        while not done.is_set():
            connection = None
            try:
                session(connection := self._connect())
            except Exception as error:  # noqa: BLE001 - each database driver has its own errors
                self._last_error = repr(error)[:300]
                done.wait(_RECONNECT_S)
            finally:
                _close(connection)

    def _perform(self, worker: int, connection: Any, request: Request) -> Outcome:
        def record(**fields: Any) -> None:
            time_ns = int((self._clock.monotonic() - self._started_s) * 1e9)
            self._ops.append(
                Op(
                    time=time_ns,
                    process=worker,
                    f=request.f,
                    key=request.key,
                    node="database",
                    **fields,
                )
            )

        record(type="invoke", value=request.value, cas=request.cas)
        try:
            outcome = self._call(connection, request)
        except Exception as error:
            record(type="fail" if request.f == "read" else "info", error=repr(error)[:300])
            raise
        record(type=outcome.type, value=outcome.value, version=outcome.version)
        return outcome

    def _call(self, connection: Any, request: Request) -> Outcome:
        name, key = self._workload.name, f"{self._workload.prefix}-{request.key}"
        if request.f == "read":
            return _read_outcome(name, connection.read(key))
        write = getattr(connection, _WRITE_METHODS[name])
        if request.cas is None or name != "register":
            write(key, request.value)
            return Outcome(type="ok")
        is_written = write(key, request.value, request.cas)
        if is_written not in (True, False):
            raise TypeError(f"compare_and_set must return True or False, not {is_written!r}")
        return Outcome(type="ok", version=request.cas + 1) if is_written else Outcome(type="fail")


def _read_outcome(workload: str, stored: Any) -> Outcome:
    """Many drivers return bytes, for numbers too."""
    if workload == "counter":
        return Outcome(type="ok", value=int(stored or 0))
    if workload == "append":
        return Outcome(type="ok", value=[int(element) for element in stored or ()])
    value, version = stored or (None, 0)
    text = value.decode() if isinstance(value, bytes) else value
    return Outcome(type="ok", value=text, version=int(version or 0))


def _start(target: Callable[[int], None], worker: int) -> threading.Thread:
    thread = threading.Thread(target=target, args=(worker,), name="consistency", daemon=True)
    thread.start()
    return thread


def _close(connection: Any) -> None:
    """The method is optional, and often fails on a broken connection."""
    with contextlib.suppress(Exception):
        connection.close()
