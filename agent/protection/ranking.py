"""Decide which task a shortage of memory kills. Pure."""

import itertools
import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from nomadpy.agent.protection.share import LOW_MB, Share

_STEPS_S = (5, 60, 900, 6 * 3600)
_SAMPLES = 5
_JUMP_MB = 16
_NAMED = 3
_FORECAST_S = 300
"""Long enough for the leader to poll the host twice and send an alert."""


class Trend:
    """A task's last few readings at several time scales, which show a leak whether it takes seconds or days."""

    def __init__(self) -> None:
        self._series = {step_s: deque[tuple[float, float]](maxlen=_SAMPLES) for step_s in _STEPS_S}
        self.used_mb = 0.0

    def add(self, now_s: float, used_mb: float) -> None:
        """Record a reading."""
        self.used_mb = used_mb
        for step_s, series in self._series.items():
            if not series or now_s - series[-1][0] >= step_s:
                series.append((now_s, used_mb))

    @property
    def growth_mb(self) -> float:
        """How much it has grown in a sudden jump or without a pause. A cache that has finished filling is steady."""
        growth_mb, least_mb = 0.0, max(0.5, self.used_mb / 500)
        for step_s, series in self._series.items():
            sizes = [size for _, size in series] or [self.used_mb]
            gain_mb = self.used_mb - sizes[0]
            rises = sum(b - a > least_mb for a, b in itertools.pairwise(sizes))
            has_jumped = step_s == _STEPS_S[0] and gain_mb > max(_JUMP_MB, self.used_mb / 5)
            if has_jumped or rises == _SAMPLES - 1:
                growth_mb = max(growth_mb, gain_mb)
        return growth_mb

    @property
    def mb_per_s(self) -> float:
        """The rate that it has kept up between all readings of some time scale, or 0."""
        rates = (
            min(
                (b_mb - a_mb) / (b_s - a_s)
                for (a_s, a_mb), (b_s, b_mb) in itertools.pairwise(series)
            )
            for series in self._series.values()
            if len(series) == _SAMPLES
        )
        return max([0.0, *rates])


@dataclass(kw_only=True, eq=False)
class Consumer:
    """A running task. is_compose: its owner knows Compose's terms, and not a job file's."""

    namespace: str
    job_id: str
    reserved_mb: int
    limit_mb: float = math.inf
    writes_volume: bool = False
    is_replicated: bool = False
    is_compose: bool = False
    trend: Trend = field(default_factory=Trend)

    @property
    def excess_mb(self) -> float:
        """The memory that it uses beyond its reservation."""
        return max(0, self.trend.used_mb - self.reserved_mb)

    @property
    def forecast_mb(self) -> float:
        """How much more it will use in a few minutes, if its growth takes it beyond its reservation."""
        size_mb = min(self.trend.used_mb + self.trend.mb_per_s * _FORECAST_S, self.limit_mb)
        return max(0, size_mb - self.trend.used_mb) if size_mb > self.reserved_mb else 0

    @property
    def is_nearing_limit(self) -> bool:
        """Whether it uses over half of its own limit, and its growth would reach that in a few minutes."""
        used_mb = self.trend.used_mb
        return (
            self.limit_mb / 2 < used_mb
            and used_mb + self.trend.mb_per_s * _FORECAST_S > self.limit_mb
        )

    @property
    def score(self) -> int:
        """Its oom_score_adj. Every task ranks above the platform, which so needs no setting that its children would inherit."""
        if not self.excess_mb:
            return 150 if self.writes_volume else 250
        if self.writes_volume:
            # It may only be filling its cache. The kernel adds its size, which exposes a real leak.
            return 500 if self.trend.growth_mb else 350
        return (600 if self.is_replicated else 550) + (400 if self.trend.growth_mb else 0)


def by_blame(task: Consumer) -> tuple[int, float, float]:
    """A sort key that follows the kernel's ranking, in which the last task is the first to be killed."""
    return task.score, task.trend.growth_mb, task.excess_mb


def used_by(tasks: Sequence[Consumer]) -> float:
    """Return the MiB that these tasks use."""
    return sum(task.trend.used_mb for task in tasks)


def choose_victim(tasks: Sequence[Consumer], share: Share, available_mb: int) -> Consumer | None:
    """Return the task to kill now, if any. It is never one within its reservation, or a volume's steady writer."""
    is_over = used_by(tasks) > share.tasks_mb
    if not is_over and available_mb >= LOW_MB:
        return None
    # If another program has taken the memory, steady tasks are not to blame.
    if not is_over and not any(task.excess_mb and task.trend.growth_mb for task in tasks):
        return None
    return _first_to_go(tasks)


def _first_to_go(tasks: Sequence[Consumer]) -> Consumer | None:
    stateless = [task for task in tasks if task.excess_mb and not task.writes_volume]
    growing = [task for task in tasks if task.excess_mb and task.trend.growth_mb]
    if not growing or any(task.trend.growth_mb for task in stateless):
        return max(stateless, key=by_blame, default=None)
    # Growth alone cannot tell a database's cache from a leak, but only a leak outgrows the other tasks.
    writer = max(growing, key=by_blame)
    larger = (
        task
        for task in stateless
        if task.excess_mb > writer.excess_mb * (1 if task.is_replicated else 2)
    )
    return max(larger, key=by_blame, default=writer)


def is_tight(tasks: Sequence[Consumer], share: Share, available_mb: int) -> bool:
    """Return whether a kill is near. A host that is full of tasks within their reservations is working as planned."""
    is_nearly_over = used_by(tasks) > 0.85 * share.tasks_mb and any(t.excess_mb for t in tasks)
    spare_mb = min(share.tasks_mb - used_by(tasks), available_mb - LOW_MB)
    will_run_out = sum(task.forecast_mb for task in tasks) > max(0, spare_mb)
    return is_nearly_over or will_run_out or available_mb < 2 * LOW_MB


def choose_suspect(tasks: Sequence[Consumer], previous: Consumer | None) -> Consumer:
    """Return the task that a warning names. Similar leaks do not alternate, which would restart the alert's wait."""
    leaks = [task for task in tasks if task.forecast_mb and task.trend.growth_mb]
    if not leaks:
        return _first_to_go(tasks) or max(tasks, key=by_blame)
    return max(leaks, key=lambda task: task.forecast_mb * (1.5 if task is previous else 1))


def describe_usage(task: Consumer, tasks: Sequence[Consumer]) -> str:
    """Tell a task's owner what uses the memory. Jobs in other namespaces stay anonymous."""
    growing = sorted((t for t in tasks if t.trend.growth_mb), key=lambda t: -t.trend.growth_mb)
    names = [
        f"{t.job_id if t.namespace == task.namespace else 'a job in another namespace'} (+{t.trend.growth_mb:.0f} MiB)"
        for t in growing[:_NAMED]
    ]
    return (
        f"{task.job_id} used {task.trend.used_mb:.0f} MiB with a reservation of {task.reserved_mb} MiB, "
        f"and all tasks used {used_by(tasks):.0f} MiB; "
        + (f"growing: {', '.join(names)}" if names else "none was growing")
    )
