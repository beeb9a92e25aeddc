"""A thread that runs Raft's blocking disk work in order.

Every write waits for one handoff to this thread and back. `run_in_executor` takes about twice the CPU time for that, because
it chains a thread-safe future to an asyncio future.
"""

import asyncio
import queue
import threading
from collections.abc import Callable

_Job = tuple[Callable[[], None], asyncio.Future[None]]


class DiskThread:
    """Starts on first use, and runs until `stop`."""

    def __init__(self, name: str) -> None:
        self._jobs: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)

    def run(self, work: Callable[[], None]) -> asyncio.Future[None]:
        """Queue `work`, and return a future for its outcome. Canceling the future does not stop the work."""
        if self._thread.ident is None:
            self._thread.start()
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._jobs.put((work, done))
        return done

    def stop(self) -> None:
        """Block until the queued work has finished."""
        if self._thread.ident is not None:
            self._jobs.put(None)
            self._thread.join()

    def _serve(self) -> None:
        while job := self._jobs.get():
            _run(*job)
            # The work may refer to a whole snapshot of the state.
            del job


def _run(work: Callable[[], None], done: asyncio.Future[None]) -> None:
    try:
        work()
    except Exception as error:  # noqa: BLE001 - the future reports it
        done.get_loop().call_soon_threadsafe(_finish, done, error)
    else:
        done.get_loop().call_soon_threadsafe(_finish, done, None)


def _finish(done: asyncio.Future[None], error: Exception | None) -> None:
    if done.cancelled():
        return
    if error is None:
        done.set_result(None)
    elif isinstance(error, StopIteration):
        # A future cannot hold this exception, and would never complete.
        done.set_exception(RuntimeError("disk work raised StopIteration"))
    else:
        done.set_exception(error)
