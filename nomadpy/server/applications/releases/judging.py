"""Decide from a release's requests whether it has failed. Pure: times are inputs.

A wrong rollback is a bug too, so errors count only if they are new, last, and affect more than one visitor.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from nomadpy.models.network.requests import PathRequests, ServiceRequests
from nomadpy.models.stacks.calls import NO_RESPONSE
from nomadpy.models.stacks.release import ReleaseFailure, TrafficBaseline

FAILING_S = 6
"""How long a URL must return nothing but server errors."""
STARTING_S = 60
"""The same for gateway errors, which a proxy also returns while the service behind it starts."""
RESPONSE_S = 15
"""How long a URL that worked before may take to respond. A slow response is not a failure."""
BAD_INTERVALS = 4
"""How many intervals of real traffic in a row must have too many errors."""
_INTERVAL_S = 2
_INTERVAL_REQUESTS = 10
_INTERVAL_ERRORS = 3
_BASELINE_REQUESTS = 20
_GATEWAY_ERRORS = frozenset({502, 503, 504, NO_RESPONSE})


class Evidence(NamedTuple):
    """What the nodes have shown. is_conclusive: nothing is in doubt. disturbance: another cause for errors, or ""."""

    is_conclusive: bool = False
    failure: ReleaseFailure | None = None
    disturbance: str = ""


class _Count(NamedTuple):
    requests: int = 0
    errors: int = 0

    def minus(self, other: _Count) -> _Count:
        return _Count(max(0, self.requests - other.requests), max(0, self.errors - other.errors))


def works(statuses: Sequence[int]) -> bool:
    """Whether most requests to a URL got something other than a server error."""
    return 2 * sum(status < 500 for status in statuses) > len(statuses)


def traffic_baseline(minutes: ServiceRequests, seconds: ServiceRequests) -> TrafficBaseline:
    """Summarize the last minutes before a release. The last seconds show errors that have only just begun."""
    windows = (minutes, seconds)
    failing = (path for window in windows for path in window.failing_paths)
    return TrafficBaseline(
        requests=minutes.requests,
        error_ratio=max(window.errors / max(window.requests, 1) for window in windows),
        working_paths=tuple(
            _name(path)
            for path in seconds.busiest_paths
            if path.requests >= _BASELINE_REQUESTS and 5 * path.errors < path.requests
        ),
        failing_paths=tuple(
            sorted({_name(path) for path in failing if 2 * path.errors >= path.requests})
        ),
    )


class UrlJudge:
    """Follows one URL that worked before the release."""

    def __init__(self, url: str) -> None:
        self._url = url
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
        if not statuses or min(statuses) < 500:
            self._kind = ""
            return
        if not self._kind:
            self._since_s = now_s
        self._kind = "gateway" if _GATEWAY_ERRORS.intersection(statuses) else "error"
        elapsed_s = now_s - self._since_s
        if elapsed_s >= (STARTING_S if self.may_be_starting else FAILING_S):
            last = statuses[-1]
            problem = "did not respond" if last == NO_RESPONSE else f"returned status {last}"
            self.failure = f"{self._url} worked before, but {problem} for {elapsed_s:.0f}s"


class TrafficJudge:
    """Follows one routed service's real requests, in intervals."""

    def __init__(self, baseline: TrafficBaseline, now_s: float) -> None:
        self._baseline = baseline
        self._start_s = now_s
        self._before: dict[tuple[str, str], _Count] = {}
        self._bad: list[_Count] = []
        self.failure = ""

    def observe(self, figures: ServiceRequests, now_s: float) -> None:
        """Take the figures for all requests since this judge was created."""
        counts = _counts(figures)
        new = {key: count.minus(self._before.get(key, _Count())) for key, count in counts.items()}
        total = new["total", ""]
        if now_s - self._start_s < _INTERVAL_S or total.requests < _INTERVAL_REQUESTS:
            return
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

    def _is_bad(self, counts: Mapping[tuple[str, str], _Count]) -> bool:
        total = counts["total", ""]
        clients = (count for (kind, _), count in counts.items() if kind == "client")
        others = total.minus(max(clients, key=lambda count: count.errors, default=_Count()))
        for path in self._baseline.failing_paths:
            others = others.minus(counts.get(("path", path), _Count()))
        # Behind a CDN, all requests have one client. A busy path that now fails for everyone still counts.
        working = (counts.get(("path", path), _Count()) for path in self._baseline.working_paths)
        broken = sum(count.errors for count in working if count.errors >= count.requests)
        return self._is_too_many(others) or self._is_too_many(_Count(total.requests, broken))

    def _is_too_many(self, count: _Count) -> bool:
        before = self._baseline.error_ratio
        limit = min(2 * before + 0.1, (1 + before) / 2 + 0.05)
        if self._baseline.requests < _BASELINE_REQUESTS:
            limit = max(limit, 0.5)
        return count.errors >= max(_INTERVAL_ERRORS, limit * max(count.requests, count.errors))


def _counts(figures: ServiceRequests) -> dict[tuple[str, str], _Count]:
    counts = {("total", ""): _Count(figures.requests, figures.errors)}
    for path in (*figures.busiest_paths, *figures.failing_paths):
        counts["path", _name(path)] = _Count(path.requests, path.errors)
    for client in figures.failing_clients:
        counts["client", client.key] = _Count(client.requests, client.errors)
    return counts


def _name(path: PathRequests) -> str:
    return f"{path.method} {path.host}{path.path}"
