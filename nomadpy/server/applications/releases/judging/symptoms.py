"""Notice that something which worked before a release has stopped working.

A comparison with the past cannot tell a bad release from an outage, so a symptom says nothing about its cause.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec import UNSET

from nomadpy.models.stacks.observations import Observation, Tally
from nomadpy.models.stacks.release import Baseline, TrafficBaseline
from nomadpy.server.applications.releases.judging.comparison import clearly_above
from nomadpy.server.applications.releases.judging.error_runs import LASTING_ERRORS, ErrorRun
from nomadpy.server.applications.releases.judging.statuses import (
    GATEWAY_ERRORS,
    STARTING_S,
    describe_status,
)

FAILING_S = 6
"""How long a URL must return nothing but errors."""
_RATIO_MARGIN = 0.1
_BASELINE_REQUESTS = 20
_UNKNOWN_RATIO_LIMIT = 0.25
"""A service's lowest limit after fewer than _BASELINE_REQUESTS earlier requests."""
_FLAKY_SHARE = 0.15
_FLAKY_SCORE = 0.8
"""A URL is flaky once its shares of errors above _FLAKY_SHARE add up to this. Its score stops rising at twice as much."""

type _Subject = tuple[str, str | None]
"""A service and one of its paths, or None for all of them."""


class Symptom(NamedTuple):
    """Something suspicious, described by a clause."""

    text: str
    is_lasting: bool = False
    """It has gone on for long enough to act on."""
    path: str | None = None
    """A URL or a path whose requests have all been failing, if there is one."""
    is_older: bool = False
    """It began before the release, so only an experiment can show that the release keeps it going."""
    subject: str | None = None
    """The path that it is about, even if some of its requests succeed."""
    is_server_error: bool = False
    """It consists mostly of server errors, so a path's usual client errors say nothing about it."""


class Symptoms:
    """Follows a stack's URLs and requests."""

    def __init__(self, baseline: Baseline) -> None:
        self._traffic = baseline.traffic
        self._outages = set(baseline.outages or ())
        self._working = self._outages.union(*(t.working_paths for t in self._traffic.values()))
        self._excused = {path for entry in self._traffic.values() for path in entry.failing_paths}
        self._urls_since_s: dict[str, float] = {}
        self._url_scores: dict[str, float] = {}
        self._runs: dict[_Subject, ErrorRun] = {}
        self._visitors: dict[_Subject, Counter[str]] = defaultdict(Counter)

    def add(self, observation: Observation, now_s: float) -> Symptom | None:
        """Return the most serious symptom as of this observation."""
        if GATEWAY_ERRORS.isdisjoint(observation.failing_urls.values()):
            self._count(observation.tallies, now_s)
        symptoms = [*self._of_urls(observation, now_s), *self._of_requests(now_s)]
        symptoms += (Symptom(f'"{job}" had no healthy instance') for job in observation.unhealthy)
        worst = max(symptoms, key=lambda s: (s.is_lasting, not s.is_older), default=None)
        if worst is None or worst.path:
            return worst
        broken = (path for (_, path), run in self._runs.items() if path and _is_broken(run))
        return worst._replace(path=next(broken, None))

    def forget_partial_failures(self) -> None:
        """Start over on whatever has failed only part of the time, because a control may have served its successes."""
        self._runs = {subject: run for subject, run in self._runs.items() if run.is_total}

    def _count(self, tallies: Sequence[Tally], now_s: float) -> None:
        groups: dict[_Subject, list[Tally]] = defaultdict(list)
        # A control's successes do not show that the new instances have recovered.
        for tally in (tally for tally in tallies if not tally.is_old):
            if tally.path in self._outages or (tally.path and tally.path not in self._excused):
                groups[tally.service, tally.path].append(tally)
            if tally.path not in self._excused:
                groups[tally.service, None].append(tally)
        for subject, group in groups.items():
            if subject not in self._runs:
                if not any(tally.errors for tally in group):
                    continue
                self._runs[subject] = self._new_run(*subject)
            visitors = self._visitors[subject]
            for tally in group:
                visitors.update(tally.errors)
            repeated = (name for name, count in visitors.most_common(2) if name and count > 1)
            self._runs[subject].add(group, now_s, next(repeated, None), self._working)
        self._runs = {subject: run for subject, run in self._runs.items() if not run.is_over(now_s)}

    def _new_run(self, service: str, path: str | None) -> ErrorRun:
        """Where a path's usual share of errors is unknown, as it is for client errors, all of its requests must fail."""
        before = self._traffic.get(service, TrafficBaseline())
        if path is None:
            limit = clearly_above(before.error_ratio, _RATIO_MARGIN)
            if before.requests < _BASELINE_REQUESTS:
                limit = max(limit, _UNKNOWN_RATIO_LIMIT)
            return ErrorRun(limit, client_limit=limit)
        if path not in self._working or before.path_error_ratios is UNSET:
            return ErrorRun(limit=1, client_limit=1)
        limit = clearly_above(before.path_error_ratios.get(path, 0), _RATIO_MARGIN)
        return ErrorRun(limit, client_limit=1)

    def _of_urls(self, observation: Observation, now_s: float) -> Iterator[Symptom]:
        failing = observation.failing_urls
        self._urls_since_s = {url: self._urls_since_s.get(url, now_s) for url in failing}
        for url, status in failing.items():
            elapsed_s = now_s - self._urls_since_s[url]
            text = f"{url} worked before, but {describe_status(status)} for {elapsed_s:.0f}s"
            is_lasting = elapsed_s >= (STARTING_S if status in GATEWAY_ERRORS else FAILING_S)
            yield Symptom(text, is_lasting, url, is_older=url in self._outages)
        for url in self._url_scores | observation.url_errors:
            score = self._url_scores.get(url, 0) + observation.url_errors.get(url, 0) - _FLAKY_SHARE
            self._url_scores[url] = min(max(score, 0), 2 * _FLAKY_SCORE)
            if score >= _FLAKY_SCORE:
                yield Symptom(f"{url} worked before, but failed again and again")

    def _of_requests(self, now_s: float) -> Iterator[Symptom]:
        """Paths come first, because they are more specific, and the one with the most errors leads."""
        ranked = sorted(self._runs.items(), key=lambda item: (not item[0][1], -item[1].errors))
        for (service, path), run in ranked:
            is_lasting = run.is_lasting(now_s)
            if is_lasting or run.is_suspicious():
                target = f"for {path}" if path else f'to service "{service}"'
                text = f"{run.errors} of the last {run.requests} requests {target} failed"
                broken = path if run.is_total else None
                yield Symptom(
                    text,
                    is_lasting,
                    broken,
                    is_older=path in self._outages,
                    subject=path,
                    is_server_error=run.status >= 500,
                )


def _is_broken(run: ErrorRun) -> bool:
    return run.is_total and run.errors >= LASTING_ERRORS
