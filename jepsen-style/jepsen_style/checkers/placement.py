"""Check that every desired task eventually runs, none runs twice, and none outlives its stop.

A `Look` is the servers' view followed immediately by a scan of the machine. A desired status only changes from run to
stop, so an allocation that is desired in a later look was also desired in an earlier one.

Two overlaps are allowed: a node that was marked down keeps its tasks until it finds out, and a stopping task has a
grace period.
"""

import collections
import itertools
from typing import Any

import msgspec

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import Call, History, by_key
from nomadpy.faults.task_processes import Live
from nomadpy.runtime.units import SECOND

S = SECOND
STOP_S = 20.0
"""The time for a connected client to stop an unwanted task. The tasks' kill timeout is 2 seconds."""
BLIND_S = 3.0
"""After a gap this long between observations, clients may have been disconnected too."""

Fault = tuple[str, list[str], list[int]]


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """An allocation as the servers report it."""

    id: str
    name: str
    job: str
    node: str
    desired: str
    client: str

    @property
    def is_wanted(self) -> bool:
        """Whether it is desired and not terminal."""
        return self.desired == "run" and self.client in ("pending", "running")


class Look(msgspec.Struct, frozen=True, kw_only=True):
    """One observation.

    nodes: status by ID. counts: the servers' count by job ID, in the final observation only. seconds: the time spent
    waiting.
    """

    nodes: dict[str, str]
    allocs: list[Row]
    live: list[Live]
    counts: dict[str, int] = {}
    seconds: float = 0.0


class Seen(msgspec.Struct, frozen=True):
    """An observation and the call that made it."""

    call: Call
    look: Look
    rows: dict[str, Row]


def looks(history: History) -> list[Seen]:
    """Return the successful observations in order."""
    observations = []
    for call in history.calls("look", "settle"):
        if call.done.type == "ok":
            observation = msgspec.convert(call.done.value, Look)
            observations.append(
                Seen(call, observation, {row.id: row for row in observation.allocs})
            )
    return observations


def check_placement(history: History) -> Result:
    """`run` (value: {"count": n}) and `purge` by job, `look` and `settle` (value: Look)."""
    seen = looks(history)
    fault = None
    for observation in seen:
        fault = fault or _check_duplicate_names(observation)
    for observation, later in itertools.pairwise(seen):
        fault = (
            fault
            or _runs_twice(observation, later)
            or _check_duplicate_processes(observation, later)
        )
    fault = fault or _resurrected_alloc(seen) or _lingering_task(seen) or _unsettled(history, seen)
    peak_tasks = max((len(observation.look.live) for observation in seen), default=0)
    facts: dict[str, Any] = {"looks": len(seen), "most_tasks": peak_tasks}
    if fault is not None:
        reason, offending, moments = fault
        return Result(
            checker="placement",
            valid=False,
            summary=reason,
            offending=offending,
            moments=moments,
            facts=facts,
        )
    settled = [observation for observation in seen if observation.call.invoke.f == "settle"]
    if not settled or not peak_tasks:
        return Result(
            checker="placement",
            valid=None,
            summary="no task ran until the end of the run",
            facts=facts,
        )
    return Result(
        checker="placement",
        valid=True,
        summary=f"{len(seen)} observations of up to {peak_tasks} tasks: none ran twice or outlived its stop; all acknowledged jobs were running "
        f"{settled[0].look.seconds:.1f} s after the run",
        facts=facts,
    )


def at(seen: Seen, *rest: str) -> str:
    """Format a detail line for an observation."""
    return (
        f"{seen.call.start_ns / 1e9:9.4f} .. {seen.call.done.time / 1e9:9.4f} s  {' '.join(rest)}"
    )


def _describe(row: Row | None) -> str:
    if row is None:
        return "unknown to servers"
    return f"allocation {row.id[:8]} on node {row.node[:8]}: {row.desired}, {row.client}"


def _ready(seen: Seen, node: str) -> bool:
    return seen.look.nodes.get(node) == "ready"


def _check_duplicate_names(seen: Seen) -> Fault | None:
    """Detect two desired allocations with the same name."""
    names = collections.defaultdict(list)
    for row in seen.look.allocs:
        if row.is_wanted and _ready(seen, row.node):
            names[row.name].append(row)
    for name, rows in names.items():
        if len(rows) > 1:
            return (
                f"{name} was placed twice",
                [at(seen, _describe(row)) for row in rows],
                [seen.call.start_ns],
            )
    return None


def _runs_twice(seen: Seen, later: Seen) -> Fault | None:
    names: dict[str, list[Live]] = collections.defaultdict(list)
    for live in seen.look.live:
        row = later.rows.get(live.alloc)
        if row is not None and row.is_wanted and _ready(seen, row.node) and _ready(later, row.node):
            names[f"{live.name}/{live.task}"].append(live)
    for name, processes in names.items():
        if len({process.alloc for process in processes}) > 1:
            details = [at(seen, f"process {process.pid} runs {name};", _describe(later.rows[process.alloc])) for process in processes]  # fmt: skip
            return f"{name} ran twice", details, [seen.call.start_ns]
    return None


def _check_duplicate_processes(seen: Seen, later: Seen) -> Fault | None:
    """Detect a task that runs in two processes for longer than a restart."""
    still_running = {(process.alloc, process.task, process.identity) for process in later.look.live}
    tasks = collections.defaultdict(list)
    for live in seen.look.live:
        if (live.alloc, live.task, live.identity) in still_running:
            tasks[live.alloc, live.task].append(live)
    for (alloc, task), processes in tasks.items():
        if len(processes) > 1:
            details = [
                at(seen, f"process {process.pid} is task {task} of {alloc[:8]}")
                for process in processes
            ]
            return f"task {task} of {alloc[:8]} ran in two processes", details, [seen.call.start_ns]
    return None


def _resurrected_alloc(seen: list[Seen]) -> Fault | None:
    """Detect stopped allocations that become desired again. Concurrent observations are unordered."""
    stopped: dict[str, Seen] = {}
    for observation in seen:
        for row in observation.look.allocs:
            before = stopped.get(row.id)
            if row.desired != "run":
                if before is None or observation.call.end_ns < before.call.end_ns:
                    stopped[row.id] = observation
            elif before is not None and before.call.end_ns < observation.call.start_ns:
                details = [
                    at(before, _describe(before.rows[row.id])),
                    at(observation, _describe(row)),
                ]
                moments = [before.call.start_ns, observation.call.start_ns]
                return (
                    f"allocation {row.id[:8]} went from stopped back to desired",
                    details,
                    moments,
                )
    return None


def _lingering_task(seen: list[Seen]) -> Fault | None:
    since: dict[tuple[str, int, int], Seen] = {}
    nodes: dict[str, str] = {}
    before: Seen | None = None
    for observation in seen:
        if before is not None and observation.call.start_ns - before.call.end_ns > BLIND_S * S:
            since.clear()
        before = observation
        unwanted = set()
        for live in observation.look.live:
            row = observation.rows.get(live.alloc)
            if row is not None:
                nodes[live.alloc] = row.node
            node = nodes.get(live.alloc)
            connected = (
                _ready(observation, node)
                if node is not None
                else all(status == "ready" for status in observation.look.nodes.values())
            )
            if connected and not (row is not None and row.is_wanted):
                unwanted.add((live.alloc, *live.identity))
        for key in unwanted:
            first = since.setdefault(key, observation)
            if observation.call.start_ns - first.call.end_ns > STOP_S * S:
                alloc, pid, _ = key
                details = [
                    at(s, f"process {pid} runs {alloc[:8]};", _describe(s.rows.get(alloc)))
                    for s in (first, observation)
                ]
                return (
                    f"a task of {alloc[:8]} kept running after it was stopped",
                    details,
                    [first.call.start_ns, observation.call.start_ns],
                )
        for key in since.keys() - unwanted:
            del since[key]
    return None


def possible_counts(calls: list[Call]) -> set[int]:
    """Return a job's possible counts after one worker's sequential `run` and `purge` calls."""
    last, strays = 0, set()
    for call in calls:
        count = call.invoke.value["count"] if call.invoke.f == "run" else 0
        if call.done.type == "ok":
            last = count
        elif call.done.type == "info":
            strays.add(count)
    return {last, *strays}


def _unsettled(history: History, seen: list[Seen]) -> Fault | None:
    settled = [observation for observation in seen if observation.call.invoke.f == "settle"]
    if not settled:
        return None
    last = settled[0]
    moments = [last.call.start_ns]
    for key, calls in by_key(history.calls("run", "purge")):
        job_counts = [count for job, count in last.look.counts.items() if job.endswith(f"-{key}")]
        count = job_counts[0] if job_counts else 0
        if count not in possible_counts(calls):
            details = [c.describe() for c in calls[-3:]]
            return f"{key} has a count of {count} at the end", [*details, at(last)], moments
    for job, count in last.look.counts.items():
        rows = [r for r in last.look.allocs if r.job == job and r.is_wanted]
        running = [process for process in last.look.live if process.job == job]
        good = {process.alloc for process in running} == {
            r.id for r in rows if r.client == "running"
        }
        if len(running) != count or not good:
            details = [at(last, _describe(r)) for r in last.look.allocs if r.job == job]
            details += [
                at(last, f"process {process.pid} runs {process.alloc[:8]}") for process in running
            ]
            message = f"{len(running)} of {count} tasks of {job} were running {last.look.seconds:.0f} s after healing"
            return message, details or [at(last, "no matching allocation")], moments
    return None
