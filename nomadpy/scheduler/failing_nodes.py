"""Find the nodes on which a batch job fails fast, and tell a broken node from bad inputs. Pure.

A node's streak is its fast failures since the job last worked there. A streak alone proves nothing, because a node that
rejects bad inputs quickly also has room for the next one. The node is blamed only if the streak is unlikely at the
failure rate of the nodes where the job succeeds, and if either

- runs that failed there worked on another node, or
- its failures keep alternating with successes elsewhere, which a block of bad inputs does not.

Everything is derived from the job's live allocations and a bounded number of ended ones, so nothing is stored.
"""

import functools
import itertools
from collections.abc import Iterable
from typing import NamedTuple

from nomadpy.models.allocations.allocation import Allocation, TaskState
from nomadpy.models.allocations.history import HistoryKey, Phase
from nomadpy.models.allocations.outcome import has_rejected_outputs, has_succeeded
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.reconcile.reschedule import fail_time
from nomadpy.scheduler.snapshot import Snapshot

FAST_NS = 60 * SECOND
"""A task fails fast if its last attempt ran for less than this."""
MIN_STREAK = 3
"""How many different instances must have failed."""
SUSPECT_NS = 300 * SECOND
BLAME_NS = 1800 * SECOND
"""How long after its last failure a streak still counts, without and with proof."""
MIN_PAUSE_NS = 60 * SECOND
MAX_PAUSE_NS = 600 * SECOND

_RECENT_FAILURES = 100
_SAMPLE = 20
_MIN_ALTERNATIONS = 4
_MAX_ALTERNATIONS = 12
# The highest probability that a streak is chance. Bad inputs can alternate with successes, but never work elsewhere.
_CHANCE_WITH_RETRIES = 1e-3
_CHANCE_WITHOUT_RETRIES = 1e-4


class Streak(NamedTuple):
    """A node on which a job has recently done nothing but fail fast.

    is_blamed: the node is the cause. is_paused: it is too early to try a blamed node again. is_busy: one of the job's
    allocations is on the node now.
    """

    last_failure: Allocation
    is_blamed: bool
    is_paused: bool
    is_busy: bool


def streaks(snapshot: Snapshot, key: HistoryKey, now_ns: int) -> dict[str, Streak]:
    """Return a group's current streaks by node ID."""
    recent: list[Allocation] = []
    for alloc in itertools.islice(snapshot.alloc_history(key, Phase.FAILED), _RECENT_FAILURES):
        if now_ns - alloc.modify_time > BLAME_NS and len(recent) >= _SAMPLE:
            break
        recent.append(alloc)
    if len(recent) < MIN_STREAK:
        return {}
    history = _History(snapshot, key, recent, now_ns)
    node_ids = {alloc.node_id for alloc in recent if now_ns - alloc.modify_time <= BLAME_NS}
    return {node_id: streak for node_id in sorted(node_ids) if (streak := history.streak(node_id))}


class _History:
    """One group's allocations across all runs. They are compared by the index at which they were placed."""

    def __init__(
        self, snapshot: Snapshot, key: HistoryKey, recent_failures: list[Allocation], now_ns: int
    ) -> None:
        self._snapshot = snapshot
        self._key = key
        self._recent_failures = recent_failures
        self._now_ns = now_ns

    def streak(self, node_id: str) -> Streak | None:
        """Return the node's streak, or None if it is too short or too old."""
        ended = self._snapshot.alloc_history(self._key, Phase.ENDED, node_id)
        success = next(filter(has_succeeded, itertools.islice(ended, _SAMPLE)), None)
        worked_at = success.create_index if success else 0
        failures = self._fast_failures(node_id, worked_at)
        if not _is_streak(failures):
            return None
        live = [alloc for alloc in self._live if alloc.node_id == node_id]
        if working := [alloc.create_index for alloc in live if self._works(alloc)]:
            worked_at = max(worked_at, *working)
            failures = self._fast_failures(node_id, worked_at)
            if not _is_streak(failures):
                return None
        times_ns = [max(alloc.create_time, fail_time(alloc)) for alloc in failures]
        # A clock that was set back must not extend a pause.
        age_ns = abs(self._now_ns - max(times_ns))
        if age_ns > BLAME_NS:
            return None
        is_blamed = self._worked_elsewhere(failures) or self._alternates(failures[-1], worked_at)
        if not is_blamed and age_ns > SUSPECT_NS:
            return None
        # Each pause is as long as the streak so far, so it doubles with every further failure.
        pause_ns = min(max(max(times_ns) - min(times_ns), MIN_PAUSE_NS), MAX_PAUSE_NS)
        return Streak(failures[-1], is_blamed, is_blamed and age_ns < pause_ns, bool(live))

    @functools.cached_property
    def _live(self) -> list[Allocation]:
        namespace, owner, group = self._key
        allocs = self._snapshot.live_allocs_of(namespace, owner)
        return [alloc for alloc in allocs if alloc.task_group == group]

    def _fast_failures(self, node_id: str, after: int) -> list[Allocation]:
        """Return both ends of a streak, oldest first. Its oldest failures are the first to be retried."""
        sample = {}
        for oldest_first in (True, False):
            allocs = self._snapshot.alloc_history(
                self._key, Phase.FAILED, node_id, after=after, oldest_first=oldest_first
            )
            sample.update({alloc.id: alloc for alloc in itertools.islice(allocs, _SAMPLE // 2)})
        failures = filter(_failed_fast, sample.values())
        return sorted(failures, key=lambda alloc: (alloc.create_index, alloc.id))

    def _worked_elsewhere(self, failures: list[Allocation]) -> bool:
        """Whether enough of the instances that failed on the node worked when they were retried on another."""
        node_id = failures[0].node_id
        retries = (self._snapshot.alloc(alloc.next_allocation) for alloc in failures)
        worked = sum(
            1 for retry in retries if retry and retry.node_id != node_id and self._works(retry)
        )
        if worked < MIN_STREAK:
            return False
        unexplained = sum(not self._failed_elsewhere(alloc) for alloc in failures)
        rate = self._failure_rate_elsewhere(node_id, self._snapshot.index + 1)
        return rate**unexplained <= _CHANCE_WITH_RETRIES

    def _alternates(self, last_failure: Allocation, after: int) -> bool:
        """Whether the node kept failing while the runs that were placed in between succeeded elsewhere."""
        node_id = last_failure.node_id
        rate = self._failure_rate_elsewhere(node_id, last_failure.create_index)
        failure: Allocation | None = last_failure
        for alternations in range(1, _MAX_ALTERNATIONS + 1):
            if failure is None or self._failed_elsewhere(failure):
                return False
            if alternations >= _MIN_ALTERNATIONS and rate**alternations <= _CHANCE_WITHOUT_RETRIES:
                return True
            success = next(iter(self._successes(node_id, failure.create_index)), None)
            if success is None:
                return False
            earlier = self._snapshot.alloc_history(
                self._key, Phase.FAILED, node_id, after=after, before=success.create_index
            )
            failure = next(filter(_failed_fast, itertools.islice(earlier, _SAMPLE)), None)
        return False

    def _failure_rate_elsewhere(self, node_id: str, before: int) -> float:
        """Estimate the failure rate on the other nodes where the job succeeds, by Laplace's rule of succession."""
        successes = list(self._successes(node_id, before))
        if not successes:
            return 1.0
        node_ids = {alloc.node_id for alloc in successes}
        since = successes[-1].create_index if len(successes) == _SAMPLE else 0
        failures = sum(
            alloc.node_id in node_ids and since <= alloc.create_index < before
            for alloc in self._recent_failures
        )
        return (failures + 1) / (failures + len(successes) + 2)

    def _successes(self, node_id: str, before: int) -> Iterable[Allocation]:
        """Return the latest successes on other nodes than this one, newest first."""
        ended = self._snapshot.alloc_history(self._key, Phase.ENDED, before=before)
        successes = (
            alloc
            for alloc in itertools.islice(ended, 2 * _SAMPLE)
            if alloc.node_id != node_id and has_succeeded(alloc)
        )
        return itertools.islice(successes, _SAMPLE)

    def _failed_elsewhere(self, failure: Allocation) -> bool:
        """Whether the attempt before or after it failed on another node, which points to its input."""
        attempts = map(self._snapshot.alloc, (failure.previous_allocation, failure.next_allocation))
        return any(
            other.client_status == "failed" and not has_rejected_outputs(other)
            for other in attempts
            if other and other.node_id != failure.node_id
        )

    def _works(self, alloc: Allocation) -> bool:
        """Whether the allocation succeeded, or has been running for too long to fail fast."""
        if alloc.client_status != "running":
            return has_succeeded(alloc)
        tasks = (alloc.task_states or {}).values()
        has_failed = any(task.restarts or task.failed for task in tasks)
        return not has_failed and self._now_ns - alloc.modify_time > FAST_NS


def _is_streak(failures: list[Allocation]) -> bool:
    return len({alloc.name for alloc in failures}) >= MIN_STREAK


def _failed_fast(alloc: Allocation) -> bool:
    tasks = (alloc.task_states or {}).values()
    return all(_last_attempt_ns(task) < FAST_NS for task in tasks if task.failed)


def _last_attempt_ns(task: TaskState) -> int:
    """Return how long the task ran before it last exited, or 0 if it never started."""
    exited_ns = 0
    for event in reversed(task.events or ()):
        if event.type == "Terminated":
            exited_ns = event.time
        elif event.type == "Started":
            return max(exited_ns - event.time, 0)
    return 0
