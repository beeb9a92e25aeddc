"""Notice that something which worked before a release has stopped working.

A comparison with the past cannot tell a bad release from an outage, so a symptom says nothing about its cause.
"""

import statistics
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from nomadpy.models.stacks.observations import Observation, Tally
from nomadpy.models.stacks.release import Baseline, TrafficBaseline
from nomadpy.server.applications.releases.judging.flaky_paths import FlakyPaths
from nomadpy.server.applications.releases.judging.statuses import (
    GATEWAY_ERRORS,
    STARTING_S,
    describe_status,
)

FAILING_S = 6
"""How long a URL must return nothing but errors."""
_STREAK_REQUESTS = 10
_STREAK_S = 8
"""A path is broken once this many requests in a row have failed, over this long."""
_STRAY_ERRORS = 2
_STRAY_S = 30
"""Up to this many errors of a path that nobody requests again are suspicious only for this long."""
_BAD_INTERVALS = 4
_INTERVAL_S = 2
_INTERVAL_REQUESTS = 10
_INTERVAL_ERRORS = 3
_RATIO_MARGIN = 0.1
"""By how much an error ratio must exceed twice the earlier one. Half of that applies above an earlier ratio of 30%."""
_BASELINE_REQUESTS = 20
_UNKNOWN_RATIO_LIMIT = 0.25
"""The lowest limit after fewer than _BASELINE_REQUESTS earlier requests."""
_FLAKY_SHARE = 0.15
_FLAKY_SCORE = 0.8
"""A URL is flaky once its shares of errors above _FLAKY_SHARE add up to this. Its score stops rising at twice as much."""
_SLOW_FACTOR = 5
_SLOW_MARGIN_MS = 150


class Symptom(NamedTuple):
    """Something suspicious, described by a clause."""

    text: str
    is_lasting: bool = False
    """It has gone on for long enough to act on."""
    path: str | None = None
    """A URL or a path whose requests have all been failing, if there is one."""
    is_older: bool = False
    """It began before the release, so only an experiment can show that the release keeps it going."""


@dataclass(slots=True)
class _Run:
    """Consecutive requests."""

    since_s: float
    last_s: float = 0.0
    requests: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    status: int = 0

    def add(self, tally: Tally, now_s: float) -> None:
        self.last_s = now_s
        self.requests += tally.requests
        self.errors.update(tally.errors)
        self.status = max(self.status, tally.status)


class Symptoms:
    """Follows a stack's URLs and requests."""

    def __init__(self, baseline: Baseline) -> None:
        self._traffic = baseline.traffic
        self._working = {path for entry in self._traffic.values() for path in entry.working_paths}
        self._excused = {path for entry in self._traffic.values() for path in entry.failing_paths}
        self._outages = set(baseline.outages or ())
        self._working |= self._outages
        self._urls_since_s: dict[str, float] = {}
        self._url_scores: dict[str, float] = {}
        self._streaks: dict[str, _Run] = {}
        self._flaky_paths = FlakyPaths(self._traffic, self._working)
        self._intervals: dict[str, _Run] = {}
        self._bad_intervals: dict[str, list[_Run]] = defaultdict(list)

    def add(self, observation: Observation, now_s: float) -> Symptom | None:
        """Return the most serious symptom as of this observation."""
        failing = observation.failing_urls
        self._urls_since_s = {url: self._urls_since_s.get(url, now_s) for url in failing}
        for url in self._url_scores | observation.url_errors:
            change = observation.url_errors.get(url, 0) - _FLAKY_SHARE
            self._url_scores[url] = min(
                max(self._url_scores.get(url, 0) + change, 0), 2 * _FLAKY_SCORE
            )
        if GATEWAY_ERRORS.isdisjoint(failing.values()):
            self._count(observation.tallies, now_s)
        symptoms = [*self._of_urls(observation, now_s), *self._of_requests(now_s)]
        flaky = (url for url, score in self._url_scores.items() if score >= _FLAKY_SCORE)
        symptoms += (Symptom(f"{url} worked before, but failed again and again") for url in flaky)
        symptoms += (Symptom(f'"{job}" had no healthy instance') for job in observation.unhealthy)
        if not symptoms:
            return None
        symptoms = [entry._replace(is_older=entry.path in self._outages) for entry in symptoms]
        worst = max(symptoms, key=lambda symptom: (symptom.is_lasting, not symptom.is_older))
        broken = (path for path, run in self._streaks.items() if run.requests >= _STREAK_REQUESTS)
        return worst if worst.path else worst._replace(path=next(broken, None))

    def _count(self, tallies: Sequence[Tally], now_s: float) -> None:
        self._flaky_paths.add(tallies, now_s)
        succeeded = {tally.path for tally in tallies if tally.failed < tally.requests}
        for tally in tallies:
            if tally.path in succeeded:
                self._streaks.pop(tally.path, None)
            elif tally.path in self._outages or (tally.path and tally.path not in self._excused):
                self._streaks.setdefault(tally.path, _Run(now_s)).add(tally, now_s)
            if tally.path not in self._excused:
                self._intervals.setdefault(tally.service, _Run(now_s)).add(tally, now_s)
        for service, interval in list(self._intervals.items()):
            # The first tally of an interval already covers the second or more before its observation.
            if interval.requests < _INTERVAL_REQUESTS or now_s - interval.since_s < _INTERVAL_S - 1:
                continue
            del self._intervals[service]
            bad = self._bad_intervals[service]
            if _has_too_many_errors(interval, self._traffic.get(service, TrafficBaseline())):
                bad[:] = [*bad, interval][-_BAD_INTERVALS:]
            else:
                del bad[:1]  # One good interval can be luck, so it cancels only one bad one.

    def _of_urls(self, observation: Observation, now_s: float) -> Iterator[Symptom]:
        for url, status in observation.failing_urls.items():
            elapsed_s = now_s - self._urls_since_s[url]
            text = f"{url} worked before, but {describe_status(status)} for {elapsed_s:.0f}s"
            yield Symptom(
                text, elapsed_s >= (STARTING_S if status in GATEWAY_ERRORS else FAILING_S), url
            )

    def _of_requests(self, now_s: float) -> Iterator[Symptom]:
        for path, streak in self._streaks.items():
            # One visitor can cause client errors at will, or find a path that has never worked.
            if len(streak.errors) == 1 and (streak.status < 500 or path not in self._working):
                continue
            is_lasting = (
                streak.requests >= _STREAK_REQUESTS and streak.last_s - streak.since_s >= _STREAK_S
            )
            is_stray = streak.requests <= _STRAY_ERRORS and now_s - streak.last_s >= _STRAY_S
            if is_lasting or (streak.status >= 500 and not is_stray):
                subject = f"{path} worked before, but its" if path in self._working else f"{path}'s"
                yield Symptom(f"{subject} last {streak.requests} requests failed", is_lasting, path)
        for service, intervals in self._bad_intervals.items():
            is_lasting = len(intervals) >= _BAD_INTERVALS
            if is_lasting or (intervals and now_s - intervals[-1].last_s < _STRAY_S):
                errors = sum(interval.errors.total() for interval in intervals)
                requests = sum(interval.requests for interval in intervals)
                text = f'{errors} of {requests} requests to service "{service}" failed'
                yield Symptom(text, is_lasting)
        for flaky in self._flaky_paths.find():
            text = f"{flaky.path} worked before, but {flaky.errors} of its last {flaky.requests} requests failed"
            # If it was failing when the release began, only an experiment can blame the release.
            yield Symptom(text, flaky.is_lasting and flaky.path not in self._outages)


def slowness(baseline: Baseline, observations: Sequence[Observation]) -> str | None:
    """Return a clause about a path that takes much longer in these observations than it did before."""
    by_path = defaultdict(list)
    for tally in (tally for observation in observations for tally in observation.tallies):
        by_path[tally.service, tally.path].append(tally)
    for (service, path), tallies in by_path.items():
        before_ms = baseline.traffic.get(service, TrafficBaseline()).medians_ms.get(path)
        if before_ms is None or sum(tally.requests for tally in tallies) < _STREAK_REQUESTS:
            continue
        now_ms = statistics.median_low(tally.median_ms for tally in tallies)
        if now_ms >= max(_SLOW_FACTOR * before_ms, before_ms + _SLOW_MARGIN_MS):
            return f"{path} takes {now_ms:,} ms, up from {before_ms:,} ms"
    return None


def _has_too_many_errors(interval: _Run, baseline: TrafficBaseline) -> bool:
    """The errors of the visitor who has the most do not count."""
    doubled = 2 * baseline.error_ratio + _RATIO_MARGIN
    halfway_to_all = (1 + baseline.error_ratio + _RATIO_MARGIN) / 2
    limit = min(doubled, halfway_to_all)
    if baseline.requests < _BASELINE_REQUESTS:
        limit = max(limit, _UNKNOWN_RATIO_LIMIT)
    ignored = max((count for visitor, count in interval.errors.items() if visitor), default=0)
    errors = interval.errors.total() - ignored
    return errors >= max(_INTERVAL_ERRORS, limit * (interval.requests - ignored))
