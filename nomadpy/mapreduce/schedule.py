"""Assign attempts to workers, including retries, speculative attempts and maps whose output was lost. Pure.

The coordinator reports what happened and starts what `assign` returns. A worker runs one attempt at a time, and reducers start
once all maps have output.
"""

import statistics
from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from nomadpy.mapreduce.worker.protocol import BUILT_IN
from nomadpy.runtime.errors import DefiniteError

MAP, REDUCE = "map", "reduce"
MAX_LOSSES = 10
"""How many times a task may lose its worker or output. Without a limit, a firewall could make maps rerun forever."""
SLOW_AFTER_S = 5.0
SLOW_FACTOR = 2.0


class Worker(NamedTuple):
    """A worker allocation. `address` is where it serves map output."""

    alloc_id: str
    node: str
    address: str


@dataclass(eq=False)
class Task:
    """A split or a partition. `result` is the attempt whose output is used, and `counters` and `took_s` come from the latest
    such attempt.

    `avoided` lists the nodes where it failed or its output could not be fetched.
    """

    kind: str
    index: int
    attempts: int = 0
    losses: int = 0
    failures: int = 0
    avoided: list[str] = field(default_factory=list)
    result: Attempt | None = None
    counters: dict[str, int] = field(default_factory=dict)
    took_s: float = 0.0


@dataclass(frozen=True, eq=False)
class Attempt:
    """One attempt at a task. For a reducer, `sources` are the map results at the time it started."""

    task: Task
    name: str
    worker: Worker
    started_s: float
    sources: tuple[Attempt, ...]


class Schedule:
    """The state of a run. Methods raise DefiniteError once the run has failed permanently."""

    def __init__(self, maps: int, reducers: int, *, max_attempts: int, speculative: bool) -> None:
        self.maps = [Task(MAP, index) for index in range(maps)]
        self.reduces = [Task(REDUCE, index) for index in range(reducers)]
        self.workers: dict[str, Worker] = {}
        """Those that take attempts, by allocation. The coordinator adds and removes them."""
        self.running: dict[str, Attempt] = {}
        self._max_attempts = max_attempts
        self._speculative = speculative
        self._counts: Counter[str] = Counter()

    @property
    def last_tasks(self) -> list[Task]:
        """The tasks whose output is the result of the run."""
        return self.reduces or self.maps

    @property
    def done(self) -> bool:
        """Whether the result is complete."""
        return all(task.result for task in self.last_tasks)

    def counters(self) -> dict[str, int]:
        """Return the counters by "GROUP,NAME". Each task counts once, regardless of retries."""
        total = Counter({f"{BUILT_IN},{name}": count for name, count in self._counts.items()})
        for task in (*self.maps, *self.reduces):
            total.update(task.counters)
        return dict(sorted(total.items()))

    def assign(self, now_s: float) -> list[Attempt]:
        """Assign new attempts to idle workers."""
        phase = self.reduces if all(task.result for task in self.maps) else self.maps
        busy = Counter(attempt.task for attempt in self.running.values())
        waiting = [task for task in phase if not task.result and task not in busy]
        slow = [attempt for attempt in self._stragglers(phase, now_s) if busy[attempt.task] == 1]
        candidates = [(task, task.avoided) for task in waiting]
        candidates += [
            (attempt.task, [attempt.worker.node, *attempt.task.avoided]) for attempt in slow
        ]
        idle = [worker for key, worker in self.workers.items() if key not in self.running]
        nodes = {worker.node for worker in self.workers.values()}
        started = []
        for task, avoided in candidates:
            if not idle:
                break
            suitable = nodes.difference(avoided) or nodes
            if worker := next(
                (candidate for candidate in idle if candidate.node in suitable), None
            ):
                idle.remove(worker)
                started.append(self._start(task, worker, now_s))
                self._counts["Speculative attempts"] += task in busy
        return started

    def succeeded(self, attempt: Attempt, counters: dict[str, int], now_s: float) -> None:
        """Record a success. The first successful attempt becomes the task's result."""
        task = self.ended(attempt)
        if task.result is None:
            task.result, task.counters, task.took_s = attempt, counters, now_s - attempt.started_s

    def failed(self, attempt: Attempt, reason: str) -> None:
        """Record a program failure. The retry runs on another node if possible."""
        task = self.ended(attempt)
        self._counts["Failed attempts"] += 1
        task.failures += 1
        task.avoided.append(attempt.worker.node)
        if task.result is None and task.failures >= self._max_attempts:
            raise DefiniteError(f"{task.kind} {task.index} has no attempts left: {reason}")

    def interrupted(self, attempt: Attempt, reason: str) -> None:
        """Record a lost worker connection, which does not count as a program failure."""
        task = self.ended(attempt)
        self._counts["Interrupted attempts"] += 1
        if task.result is None:
            _count_loss(task, reason)

    def fetch_failed(self, attempt: Attempt, address: str, reason: str) -> None:
        """Record that a reducer could not fetch the output that the worker at `address` had when the reducer started."""
        self.ended(attempt)
        self._lose(
            [source for source in attempt.sources if source.worker.address == address], reason
        )

    def keep_output_of(self, alloc_ids: set[str]) -> None:
        """Reschedule the maps whose output is not on one of these running allocations."""
        if self.reduces and not self.done:
            results = [task.result for task in self.maps if task.result]
            lost = [result for result in results if result.worker.alloc_id not in alloc_ids]
            self._lose(lost, "its worker exited")

    def ended(self, attempt: Attempt) -> Task:
        """Free the attempt's worker. Call this directly only for a canceled attempt."""
        del self.running[attempt.worker.alloc_id]
        return attempt.task

    def _lose(self, results: list[Attempt], reason: str) -> None:
        for attempt in results:
            if attempt.task.result is attempt:
                attempt.task.result = None
                attempt.task.avoided.append(attempt.worker.node)
                self._counts["Lost map outputs"] += 1
                _count_loss(attempt.task, reason)

    def _stragglers(self, phase: list[Task], now_s: float) -> list[Attempt]:
        times = [task.took_s for task in phase if task.result]
        if not (self._speculative and times):
            return []
        limit_s = max(SLOW_AFTER_S, SLOW_FACTOR * statistics.median(times))
        return [
            attempt
            for attempt in self.running.values()
            if attempt.task.kind == phase[0].kind
            and not attempt.task.result
            and now_s - attempt.started_s > limit_s
            # A speculative attempt must not use up the last try while the first one may still succeed.
            and attempt.task.failures + 1 < self._max_attempts
        ]

    def _start(self, task: Task, worker: Worker, now_s: float) -> Attempt:
        maps = self.maps if task.kind == REDUCE else []
        name = f"{task.kind[0]}_{task.index:06}_{task.attempts}"
        attempt = Attempt(task, name, worker, now_s, tuple(m.result for m in maps if m.result))
        task.attempts += 1
        self._counts[f"{task.kind.title()} attempts"] += 1
        self.running[worker.alloc_id] = attempt
        return attempt


def _count_loss(task: Task, reason: str) -> None:
    task.losses += 1
    if task.losses >= MAX_LOSSES:
        raise DefiniteError(f"{task.kind} {task.index} was lost {task.losses} times: {reason}")
