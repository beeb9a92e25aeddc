"""Run the steps of a command on threads, and stop them all after a failure or Ctrl-C."""

import contextlib
import queue
import subprocess
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.progress import Listener, Meter, ProgressEvent, meter_of
from nomadpy.runtime.clock import SystemClock

CLEANUP_S = 10.0
"""How long canceled steps get to remove their temporary files. One that waits for the network is abandoned."""


class CanceledError(Exception):
    """Ends a canceled step. It is not a CliError, so that no step falls back to another method."""


class Cancellation:
    """Stops the work that it was passed to. Thread-safe."""

    def __init__(self) -> None:
        self._is_canceled = False
        self._processes: set[subprocess.Popen[Any]] = set()
        self._lock = threading.Lock()

    def cancel(self) -> None:
        """Terminate the tracked processes, and make `check` raise."""
        with self._lock:
            self._is_canceled = True
            for process in self._processes:
                process.terminate()

    def check(self) -> None:
        """Raise CanceledError if the work was canceled."""
        if self._is_canceled:
            raise CanceledError

    @contextlib.contextmanager
    def tracking(self, process: subprocess.Popen[Any]) -> Iterator[None]:
        """Terminate a process if the work is canceled during the block, and then raise CanceledError."""
        with self._lock:
            self._processes.add(process)
            if self._is_canceled:
                process.terminate()
        try:
            yield
        finally:
            with self._lock:
                self._processes.remove(process)
        self.check()


class Step(NamedTuple):
    """run: gets a client of its own. after: the indexes of the earlier steps that must finish first."""

    run: Callable[[Client], object]
    after: Collection[int] = ()


def run_steps(
    client: Client, steps: Sequence[Step], limit: int, cancellation: Cancellation
) -> None:
    """Run up to `limit` steps at a time, and raise the first error. Only the calling thread calls the client's listener."""
    calls = queue.SimpleQueue[Callable[[], object]]()
    waiting, finished = dict(enumerate(steps)), set[int]()
    running: dict[int, threading.Thread] = {}

    def finish(index: int, error: BaseException | None) -> None:
        running.pop(index).join()
        if error is not None:
            raise error
        finished.add(index)

    def work(index: int) -> None:
        failure = None
        try:
            listener = _Relay(client.listener, calls.put)
            with contextlib.closing(Client(client.settings, listener=listener)) as own_client:
                steps[index].run(own_client)
        except BaseException as error:  # noqa: BLE001 - `finish` raises it
            failure = error
        calls.put(partial(finish, index, failure))

    try:
        while waiting or running:
            for index, step in list(waiting.items()):
                if len(running) < limit and finished.issuperset(step.after):
                    del waiting[index]
                    running[index] = threading.Thread(target=work, args=(index,), daemon=True)
                    running[index].start()
            calls.get()()
    except BaseException:
        cancellation.cancel()
        deadline_s = SystemClock.monotonic() + CLEANUP_S
        for thread in filter(threading.Thread.is_alive, running.values()):
            thread.join(max(0, deadline_s - SystemClock.monotonic()))
        raise


class _Relay(Meter):
    """Passes a step's progress to another thread."""

    def __init__(self, listener: Listener, send: Callable[[Callable[[], object]], None]) -> None:
        self._listener, self._meter, self._send = listener, meter_of(listener), send

    def __call__(self, event: ProgressEvent) -> None:
        self._send(partial(self._listener, event))

    def advance(self, subject: str, text: str, fraction: float | None = None) -> None:
        self._send(partial(self._meter.advance, subject, text, fraction))

    def finish(self, subject: str, text: str) -> None:
        self._send(partial(self._meter.finish, subject, text))
