"""Decide from a release's requests whether it has failed. Pure: times are inputs.

A wrong rollback is a bug too, so errors count only if they are new, last, and affect more than one visitor.
"""

import statistics
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from http import HTTPStatus
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.models.network.request_paths import path_group
from nomadpy.models.network.requests import (
    CLIENT_CLOSED,
    LoggedRequest,
    PathRequests,
    ServiceRequests,
)
from nomadpy.models.stacks.calls import NO_RESPONSE, PORT_CLOSED, REDIRECT_LOOP
from nomadpy.models.stacks.release import ReleaseFailure, TrafficBaseline
from nomadpy.models.stacks.trial import Trial

FAILING_S = 6
"""How long a URL must return nothing but errors."""
STARTING_S = 60
"""The same for gateway errors, which a proxy also returns while the service behind it starts."""
RESPONSE_S = 15
"""How long a URL that worked before may take to respond. A slow response is not a failure."""
BAD_INTERVALS = 4
"""How many intervals of real traffic in a row must have too many errors."""
_INTERVAL_S = 2
_INTERVAL_REQUESTS = 10
_INTERVAL_ERRORS = 3
BASELINE_REQUESTS = 20
"""With fewer requests than this, the earlier error ratio is unknown."""
_PATH_REQUESTS = 10
"""How many requests show how a path behaves."""
_LATEST_REQUESTS = 5
"""How many requests in a row show that a path has just begun to fail, or has just recovered."""
_TELLING_REQUESTS = 100
"""With fewer requests than this, a baseline may have missed the usual errors."""
_PATH_FAILING_S = BAD_INTERVALS * _INTERVAL_S
_RATIO_MARGIN = 0.1
"""By how much an error ratio must exceed twice the earlier one. Half of that applies above an earlier ratio of 30%."""
_UNKNOWN_RATIO_LIMIT = 0.5
_SLOW_FACTOR = 5
_SLOW_MARGIN_MS = 150
_WARM_UP_S = 30
"""How long caches get to fill before latencies count."""
GATEWAY_ERRORS = frozenset({502, 503, 504, NO_RESPONSE, PORT_CLOSED})
_DELIBERATE = frozenset({HTTPStatus.GONE, HTTPStatus.TOO_MANY_REQUESTS, CLIENT_CLOSED})
"""The 4xx statuses that a mistake in a release is unlikely to cause."""


class Evidence(NamedTuple):
    """What the nodes have shown.

    - is_conclusive: nothing is in doubt.
    - disturbance: another cause for errors, or "".
    - trials: those that have advanced, by job.
    - is_outage: the old instances have begun to fail in the same way as the new ones.
    - notes: sentences for the person who deploys. slowness: see StoredRelease.
    """

    is_conclusive: bool = False
    failure: ReleaseFailure | None = None
    disturbance: str = ""
    trials: Mapping[str, Trial] = frozendict()
    is_outage: bool = False
    notes: tuple[str, ...] = ()
    slowness: str = ""


class _Count(NamedTuple):
    requests: int = 0
    errors: int = 0

    def minus(self, other: _Count) -> _Count:
        return _Count(max(0, self.requests - other.requests), max(0, self.errors - other.errors))


def works(statuses: Sequence[int]) -> bool:
    """Whether most requests to a URL got something other than a server error."""
    return 2 * sum(status < 500 for status in statuses) > len(statuses)


def serves(statuses: Sequence[int]) -> bool:
    """Whether most requests to a URL got no error at all."""
    return 2 * sum(status < 400 for status in statuses) > len(statuses)


def is_error(status: int, *, counts_client_errors: bool = True) -> bool:
    """Whether a status counts against a page that used to work."""
    if status >= 500:
        return True
    return counts_client_errors and status >= 400 and status not in _DELIBERATE


def describe_status(status: int) -> str:
    """Return the rest of a sentence about a page, in the past tense."""
    texts = {
        NO_RESPONSE: "did not respond",
        PORT_CLOSED: "could not connect",
        REDIRECT_LOOP: "redirected in a loop",
    }
    return texts.get(status, f"returned status {status}")


def is_much_slower(now_ms: float, before_ms: float) -> bool:
    """Whether a latency has grown by more than a busy host would explain."""
    return now_ms >= max(_SLOW_FACTOR * before_ms, before_ms + _SLOW_MARGIN_MS)


def has_too_many_errors(baseline: TrafficBaseline, requests: int, errors: int) -> bool:
    """Whether some requests have clearly more errors than usual."""
    before = baseline.error_ratio
    doubled = 2 * before + _RATIO_MARGIN
    halfway_to_all = (1 + before + _RATIO_MARGIN) / 2
    limit = min(doubled, halfway_to_all)
    if baseline.requests < BASELINE_REQUESTS:
        limit = max(limit, _UNKNOWN_RATIO_LIMIT)
    return errors >= max(_INTERVAL_ERRORS, limit * max(requests, errors))


def traffic_baseline(minutes: ServiceRequests, seconds: ServiceRequests) -> TrafficBaseline:
    """Summarize a release's last minutes. Its last seconds show the errors that have only just begun or ended."""
    windows = (minutes, seconds)
    failing = {_name(path) for path in minutes.failing_paths if _mostly_fails(path)}
    failing -= set(_working_paths(seconds))
    failing |= {_name(path) for path in seconds.failing_paths if _mostly_fails(path)}
    working = _working_paths(seconds) | _working_paths(minutes)
    medians_ms = {name: path.p50_ms for name, path in working.items() if name not in failing}
    return TrafficBaseline(
        requests=minutes.requests,
        error_ratio=max(_errors(window) / max(window.requests, 1) for window in windows),
        working_paths=tuple(medians_ms),
        failing_paths=tuple(sorted(failing)),
        medians_ms=medians_ms,
    )


def with_earlier_errors(
    baseline: TrafficBaseline,
    earlier: TrafficBaseline,
    figures: ServiceRequests | None,
    *,
    is_same_code: bool,
) -> TrafficBaseline:
    """Add the errors from before the previous release, if the `figures` since then are too few to show them.

    is_same_code: that release has failed, so it has not repaired anything.
    """
    if baseline.requests >= _TELLING_REQUESTS:
        return baseline
    paths = figures.busiest_paths if figures else ()
    repaired = {_name(path) for path in paths if not _mostly_fails(path)}
    failing = set(baseline.failing_paths) | (set(earlier.failing_paths) - repaired)
    baseline = replace(baseline, failing_paths=tuple(sorted(failing)))
    if not is_same_code:
        return baseline
    requests = baseline.requests + earlier.requests
    errors = baseline.error_ratio * baseline.requests + earlier.error_ratio * earlier.requests
    ratio = max(baseline.error_ratio, errors / max(requests, 1))
    return replace(baseline, requests=max(baseline.requests, earlier.requests), error_ratio=ratio)


def with_latest_requests(
    baseline: TrafficBaseline, minutes: ServiceRequests, requests: Iterable[LoggedRequest]
) -> TrafficBaseline:
    """Correct for an outage that began or ended too recently to show in the totals. `requests` are oldest first."""
    by_path = defaultdict(list)
    for request in requests:
        if request.service == minutes.service:
            by_path[path_name_of(request)].append(request)
    failing = set()
    recovered_ms = {}
    for name in map(_name, minutes.failing_paths):
        latest = by_path[name][-_LATEST_REQUESTS:]
        if len(latest) < _LATEST_REQUESTS:
            continue
        if all(request.failed for request in latest):
            failing.add(name)
        elif all(request.status < HTTPStatus.BAD_REQUEST for request in latest):
            recovered_ms[name] = statistics.median_low(request.latency_ms for request in latest)
    return _with_changed_paths(baseline, failing, recovered_ms)


def without_repaired_paths(earlier: TrafficBaseline, current: TrafficBaseline) -> TrafficBaseline:
    """Stop excusing the errors of the paths that have begun to work since the `earlier` baseline."""
    recovered_ms = {
        name: ms for name, ms in current.medians_ms.items() if name in earlier.failing_paths
    }
    return _with_changed_paths(earlier, set(), recovered_ms)


def _with_changed_paths(
    baseline: TrafficBaseline, failing: set[str], recovered_ms: dict[str, int]
) -> TrafficBaseline:
    failing = failing | (set(baseline.failing_paths) - recovered_ms.keys())
    working = dict.fromkeys([*baseline.working_paths, *recovered_ms])
    medians_ms = recovered_ms | baseline.medians_ms
    return replace(
        baseline,
        working_paths=tuple(name for name in working if name not in failing),
        failing_paths=tuple(sorted(failing)),
        medians_ms={name: ms for name, ms in medians_ms.items() if name not in failing},
    )


def _working_paths(figures: ServiceRequests) -> dict[str, PathRequests]:
    return {
        _name(path): path
        for path in figures.busiest_paths
        if path.requests >= _PATH_REQUESTS and 5 * _errors(path) < path.requests
    }


def _mostly_fails(path: PathRequests) -> bool:
    return 2 * _errors(path) >= path.requests


def _errors(figures: ServiceRequests | PathRequests) -> int:
    return figures.errors + figures.broken


class UrlJudge:
    """Follows one URL that worked before the release."""

    def __init__(self, url: str, *, counts_client_errors: bool = False) -> None:
        self._url = url
        self._counts_client_errors = counts_client_errors
        self._since_s = 0.0
        self._kind = ""
        self.failure = ""

    @property
    def is_in_doubt(self) -> bool:
        """Whether its last requests failed."""
        return bool(self._kind)

    @property
    def may_be_starting(self) -> bool:
        """Whether it returns gateway errors."""
        return self._kind == "gateway"

    def observe(self, statuses: Sequence[int], now_s: float) -> None:
        """Take the statuses of a few requests. One success clears the doubt, because real traffic judges partial failures."""
        counts = self._counts_client_errors
        if not statuses or not all(
            is_error(code, counts_client_errors=counts) for code in statuses
        ):
            self._kind = ""
            return
        if not self._kind:
            self._since_s = now_s
        self._kind = "gateway" if GATEWAY_ERRORS.intersection(statuses) else "error"
        elapsed_s = now_s - self._since_s
        if elapsed_s >= (STARTING_S if self.may_be_starting else FAILING_S):
            problem = describe_status(statuses[-1])
            self.failure = f"{self._url} worked before, but {problem} for {elapsed_s:.0f}s"


class _Streak(NamedTuple):
    """A path's errors since its last success."""

    since_s: float
    errors: int = 0


class TrafficJudge:
    """Follows one routed service's real requests, in intervals."""

    def __init__(
        self, baseline: TrafficBaseline, now_s: float, *, counts_client_errors: bool = True
    ) -> None:
        self._baseline = baseline
        self._counts_client_errors = counts_client_errors
        self._created_s = now_s
        self._start_s = now_s
        self._before: dict[tuple[str, str], _Count] = {}
        self._bad: list[_Count] = []
        self._streaks: dict[str, _Streak] = {}
        self.failure = ""
        self.slowness = ""

    def observe(self, figures: ServiceRequests, now_s: float) -> None:
        """Take the figures for all requests since this judge was created."""
        counts = self._counts(figures)
        new = {key: count.minus(self._before.get(key, _Count())) for key, count in counts.items()}
        total = new["total", ""]
        if now_s - self._created_s >= _WARM_UP_S:
            self.slowness = self._slowest_path(figures)
        if now_s - self._start_s < _INTERVAL_S or total.requests < _INTERVAL_REQUESTS:
            return
        self._follow_paths(new, figures, now_s)
        self._before = counts
        self._start_s = now_s
        self._bad = [*self._bad, total] if self._is_bad(new) else []
        if len(self._bad) >= BAD_INTERVALS:
            errors = sum(count.errors for count in self._bad)
            requests = sum(count.requests for count in self._bad)
            subject = figures.urls[0] if figures.urls else figures.service
            self.failure = f"{errors} of {requests} requests to {subject} failed"
            if self._baseline.requests:
                self.failure += f", compared with {self._baseline.error_ratio:.0%} before"

    def _follow_paths(
        self, counts: Mapping[tuple[str, str], _Count], figures: ServiceRequests, now_s: float
    ) -> None:
        """A path that worked and now always fails counts, however small its share of the requests is."""
        one_visitor = max((client.errors for client in figures.failing_clients), default=0)
        for path in self._baseline.working_paths:
            count = counts.get(("path", path), _Count())
            if count.errors < count.requests:
                self._streaks.pop(path, None)
            elif count.errors:
                streak = self._streaks.get(path, _Streak(self._start_s))
                streak = self._streaks[path] = streak._replace(errors=streak.errors + count.errors)
                has_lasted = now_s - streak.since_s >= _PATH_FAILING_S
                if has_lasted and streak.errors >= max(_PATH_REQUESTS, one_visitor + 1):
                    self.failure = (
                        f"{path} worked before, but its last {streak.errors} requests failed"
                    )

    def _is_bad(self, counts: Mapping[tuple[str, str], _Count]) -> bool:
        total = counts["total", ""]
        clients = (count for (kind, _), count in counts.items() if kind == "client")
        others = total.minus(max(clients, key=lambda count: count.errors, default=_Count()))
        for path in self._baseline.failing_paths:
            others = others.minus(counts.get(("path", path), _Count()))
        if has_too_many_errors(self._baseline, *others):
            return True
        # Behind a CDN, all requests have one client. A busy path that now fails for everyone still counts.
        working = (counts.get(("path", path), _Count()) for path in self._baseline.working_paths)
        broken = sum(count.errors for count in working if count.errors >= count.requests)
        return broken >= max(_INTERVAL_ERRORS, _RATIO_MARGIN * total.requests)

    def _slowest_path(self, figures: ServiceRequests) -> str:
        for path in figures.slowest_paths:
            before_ms = self._baseline.medians_ms.get(_name(path))
            if before_ms is None or path.requests < _PATH_REQUESTS:
                continue
            if is_much_slower(path.p50_ms, before_ms):
                return f"{_name(path)} takes {path.p50_ms:,} ms, up from {before_ms:,} ms"
        return ""

    def _counts(self, figures: ServiceRequests) -> dict[tuple[str, str], _Count]:
        def count_of(part: ServiceRequests | PathRequests) -> _Count:
            return _Count(
                part.requests, _errors(part) if self._counts_client_errors else part.errors
            )

        counts = {("total", ""): count_of(figures)}
        for path in (*figures.busiest_paths, *figures.failing_paths):
            counts["path", _name(path)] = count_of(path)
        for client in figures.failing_clients:
            counts["client", client.key] = _Count(client.requests, client.errors)
        return counts


def path_name_of(request: LoggedRequest) -> str:
    """Return the name that baselines and messages use for a request's group of paths."""
    return f"{request.method} {request.host}{path_group(request.path)}"


def _name(path: PathRequests) -> str:
    return f"{path.method} {path.host}{path.path}"
