"""Executes a run's schedule: discovers workers, assigns attempts, and collects the output.

The coordinator runs in the CLI process, next to the input, so nodes hold only data that can be recomputed. Each session
runs in its own thread and passes its outcome to the main thread as a callback. Only the main thread changes the
schedule.
"""

import contextlib
import queue
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.mapreduce import splits
from nomadpy.mapreduce.job import TASK, Workers
from nomadpy.mapreduce.schedule import MAP, Attempt, Schedule, Task, Worker
from nomadpy.mapreduce.session import BrokenSessionError, CancelledSessionError, Session
from nomadpy.mapreduce.worker.protocol import CHUNK_BYTES, Recipe
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import DefiniteError

LOOK_S = 0.5
HINT_AFTER_S = 10.0

Outcome = Callable[[], object]


class Run(NamedTuple):
    """A run's settings. `wait_s` is how long to wait when no workers are available."""

    recipe: Recipe
    workers: Workers
    splits: list[splits.Split]
    files: list[Path]
    environment: dict[str, str]
    wait_s: float


class Coordinator:
    """Coordinates a run, writing each attempt's output to `folder` under the attempt's name, and progress to `report`."""

    def __init__(
        self,
        client: Client,
        run: Run,
        schedule: Schedule,
        folder: Path,
        report: Callable[[str], None],
    ) -> None:
        self._report = report
        self._client = client
        self._run = run
        self._schedule = schedule
        self._directory = folder
        self._clock = SystemClock()
        self._outcomes: queue.SimpleQueue[Outcome] = queue.SimpleQueue()
        self._connected: set[str] = set()
        self._finished = False
        self._had_worker_s = self._clock.monotonic()
        self._problem = (
            f"none have started. For details, run: nomadpy job explain {run.workers.job_id}"
        )
        self._known_problems: set[str] = set()
        self._progress = ""

    def complete(self) -> None:
        """Run until the schedule is complete. Raises DefiniteError, CliError, OSError."""
        next_poll_s = 0.0
        try:
            while not self._schedule.done:
                if self._clock.monotonic() >= next_poll_s:
                    self._find_workers()
                    self._check_wait()
                    self._show_progress()
                    next_poll_s = self._clock.monotonic() + LOOK_S
                for attempt in self._schedule.assign(self._clock.monotonic()):
                    self._in_thread(partial(self._attempt, attempt))
                with contextlib.suppress(queue.Empty):
                    self._outcomes.get(timeout=LOOK_S)()
            self._show_progress()
        finally:
            self._finished = True

    # -- the main thread ----------------------------------------------------------------------------------

    def _find_workers(self) -> None:
        path = f"/v1/job/{escaped(self._run.workers.job_id)}"
        try:
            allocs = self._client.get(f"{path}/allocations", doing="listing the workers")
            if not self._schedule.workers and self._client.get(path)["Stop"]:
                raise DefiniteError("its job was stopped")
        except CliError as error:
            if isinstance(error, ApiError) and error.code in (403, 404):
                raise
            self._note(str(error))
            return
        running = {alloc["ID"]: alloc for alloc in allocs if alloc["ClientStatus"] == "running"}
        self._schedule.keep_output_of(set(running))
        for alloc_id in sorted(self._schedule.workers.keys() - running.keys()):
            del self._schedule.workers[alloc_id]
        for alloc_id in sorted(running.keys() - self._connected):
            self._connected.add(alloc_id)
            self._in_thread(partial(self._hold, alloc_id, running[alloc_id]["NodeName"]))
        for alloc in allocs:
            if alloc["ClientStatus"] == "failed":
                self._note(f"A worker on {alloc['NodeName']} failed: {_last_events(alloc)}")

    def _check_wait(self) -> None:
        if self._schedule.workers:
            self._had_worker_s = self._clock.monotonic()
        waited_s = self._clock.monotonic() - self._had_worker_s
        if waited_s > self._run.wait_s:
            raise DefiniteError(
                f"no workers available for {self._run.wait_s:g}s (-wait): {self._problem}"
            )
        if waited_s > HINT_AFTER_S and not self._known_problems:
            self._known_problems.add(self._problem)
            self._report(f"Waiting for workers: {self._problem}")

    def _note(self, problem: str) -> None:
        if problem not in self._known_problems:
            self._known_problems.add(problem)
            self._problem = problem
            self._report(problem)

    def _show_progress(self) -> None:
        schedule = self._schedule
        progress = f"map {_share(schedule.maps)}  reduce {_share(schedule.reduces)}  workers {len(schedule.workers)}"
        if progress != self._progress:
            self._progress = progress
            self._report(progress)

    def _on_worker_left(self, alloc_id: str, problem: str) -> None:
        self._connected.discard(alloc_id)
        self._schedule.workers.pop(alloc_id, None)
        self._note(problem)

    def _on_report(self, attempt: Attempt, report: dict[str, Any]) -> None:
        if "error" not in report:
            self._schedule.succeeded(attempt, report["counters"], self._clock.monotonic())
            return
        task = attempt.task
        source = f" ({self._run.splits[task.index].path})" if task.kind == MAP else ""
        reason = f"{attempt.name}{source} on {attempt.worker.node}: {report['error']}"
        if "unreachable" in report:
            self._schedule.fetch_failed(attempt, report["unreachable"], reason)
        else:
            self._schedule.failed(attempt, reason)
        self._report("Attempt " + reason.partition("\n")[0])

    def _on_interrupted(self, attempt: Attempt, reason: str) -> None:
        # Make the worker rejoin. Otherwise, a dead worker would keep receiving attempts and losing them.
        self._schedule.workers.pop(attempt.worker.alloc_id, None)
        self._schedule.interrupted(attempt, reason)
        self._note(f"Attempt {attempt.name} on {attempt.worker.node} was interrupted: {reason}")

    def _in_thread(self, work: Callable[[], Outcome]) -> None:
        def run() -> None:
            try:
                self._outcomes.put(work())
            except Exception as error:  # noqa: BLE001  The main thread raises it.
                self._outcomes.put(partial(_raise, error))

        threading.Thread(target=run, daemon=True).start()

    # -- session threads ------------------------------------------------------------------------------------

    def _hold(self, alloc_id: str, node: str) -> Outcome:
        """Send the files to a worker and stay connected, which renews its lease and detects its failure."""
        workers, files = self._schedule.workers, self._run.files
        joined = threading.Event()

        def join(worker: Worker) -> None:
            workers[alloc_id] = worker
            joined.set()

        def dropped() -> bool:
            return joined.is_set() and alloc_id not in workers

        try:
            with self._session(alloc_id, "join", dropped) as session:
                session.send({"files": [file.name for file in files]}, map(_content, files))
                while True:
                    address = session.report()["address"]
                    self._outcomes.put(partial(join, Worker(alloc_id, node, address)))
        except CancelledSessionError:
            return partial(self._connected.discard, alloc_id)
        except BrokenSessionError as error:
            return partial(
                self._on_worker_left, alloc_id, f"Cannot connect to a worker on {node}: {error}"
            )

    def _attempt(self, attempt: Attempt) -> Outcome:
        task, alloc_id = attempt.task, attempt.worker.alloc_id
        split = splits.read(self._run.splits[task.index]) if task.kind == MAP else ()
        try:
            with (
                (self._directory / attempt.name).open("wb") as output,
                self._session(alloc_id, "attempt", lambda: task.result is not None) as session,
            ):
                session.send(_instructions(self._run, attempt), [split])
                return partial(self._on_report, attempt, session.report(output))
        except CancelledSessionError:
            return partial(self._schedule.ended, attempt)
        except BrokenSessionError as error:
            return partial(self._on_interrupted, attempt, str(error))

    def _session(
        self, alloc_id: str, process: str, cancelled: Callable[[], bool]
    ) -> contextlib.closing[Session]:
        command = self._run.workers.command(process)
        return contextlib.closing(
            Session(self._client.settings, alloc_id, command, lambda: self._finished or cancelled())
        )


def _instructions(run: Run, attempt: Attempt) -> dict[str, Any]:
    """Build the instructions for an attempt. Environment variables use Hadoop's names."""
    task, job_id = attempt.task, run.workers.job_id
    variables = {
        "mapreduce_job_id": job_id,
        "mapreduce_job_maps": str(len(run.splits)),
        "mapreduce_job_reduces": str(run.recipe.reducers),
        "mapreduce_task_id": f"task_{job_id}_{attempt.name.rpartition('_')[0]}",
        "mapreduce_task_attempt_id": f"attempt_{job_id}_{attempt.name}",
        "mapreduce_task_ismap": str(task.kind == MAP).lower(),
        "mapreduce_task_partition": str(task.index),
    }
    order: dict[str, Any] = {"attempt": attempt.name, "recipe": run.recipe._asdict()}
    if task.kind == MAP:
        split = run.splits[task.index]
        variables["mapreduce_map_input_file"] = variables["map_input_file"] = str(split.path)
        variables["mapreduce_map_input_start"] = str(split.start)
        variables["mapreduce_map_input_length"] = str(split.length)
    else:
        order.update(partition=task.index, sources={})
        for source in attempt.sources:
            order["sources"].setdefault(source.worker.address, []).append(source.name)
    return {**order, "environment": {**variables, **run.environment}}


def _content(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        yield from iter(lambda: file.read(CHUNK_BYTES), b"")


def _share(tasks: list[Task]) -> str:
    return f"{sum(task.result is not None for task in tasks)}/{len(tasks)}"


def _last_events(alloc: dict[str, Any]) -> str:
    events = ((alloc["TaskStates"] or {}).get(TASK) or {}).get("Events") or []
    return "; ".join(event["DisplayMessage"] for event in events[-3:]) or alloc["ClientDescription"]


def _raise(error: Exception) -> None:
    raise error
