"""Find the paths that worked before a release, and now fail part of the time. Other paths can hide that in a service's total."""

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec import UNSET

from nomadpy.models.stacks.observations import Tally
from nomadpy.models.stacks.release import TrafficBaseline

_WINDOW_S = 45
_MIN_ERRORS = 4
_LASTING_ERRORS = 8
_LASTING_S = 10
_RECOVERED_REQUESTS = 10
"""This many successes since a path's last error end its symptom."""
_RATIO_MARGIN = 0.1


class FlakyPath(NamedTuple):
    """A path's recent requests."""

    path: str
    requests: int
    errors: int
    is_lasting: bool


class FlakyPaths:
    """Keeps the recent tallies of each service."""

    def __init__(self, traffic: Mapping[str, TrafficBaseline], working: Collection[str]) -> None:
        self._working = working
        self._traffic = traffic
        self._lasting: set[str] = set()
        self._recent: dict[str, deque[tuple[float, Tally]]] = defaultdict(deque)

    def add(self, tallies: Sequence[Tally], now_s: float) -> None:
        """Add an observation's tallies, and forget those that are too old."""
        for tally in tallies:
            self._recent[tally.service].append((now_s, tally))
        for recent in self._recent.values():
            while recent and recent[0][0] < now_s - _WINDOW_S:
                recent.popleft()

    def find(self) -> Iterator[FlakyPath]:
        """Yield the paths that fail far more often than they did, and than their service did."""
        for service, recent in self._recent.items():
            baseline = self._traffic.get(service, TrafficBaseline())
            if baseline.path_error_ratios is UNSET:
                continue
            failing = {tally.path for _, tally in recent if tally.status >= 500}
            for path in sorted(failing.intersection(self._working)):
                rows = [(time_s, tally) for time_s, tally in recent if tally.path == path]
                usual_ratio = max(baseline.error_ratio, baseline.path_error_ratios.get(path, 0))
                # Once errors have lasted, a lucky stretch must not end the symptom.
                factor = 1 if path in self._lasting else 2
                if flaky := _assess(path, rows, factor * usual_ratio + _RATIO_MARGIN):
                    if flaky.is_lasting:
                        self._lasting.add(path)
                    yield flaky


def _assess(path: str, rows: list[tuple[float, Tally]], max_ratio: float) -> FlakyPath | None:
    """The errors of the visitor who has the most do not count, unless all requests come from one address, as behind a CDN."""
    failed = [(time_s, tally) for time_s, tally in rows if tally.status >= 500]
    first_s = failed[0][0]
    last_s = failed[-1][0]
    by_visitor: Counter[str] = Counter()
    for _, tally in failed:
        by_visitor.update(tally.errors)
    ignored = max((count for visitor, count in by_visitor.items() if visitor), default=0)
    if all(tally.has_one_visitor for _, tally in failed):
        ignored = 0
    errors = by_visitor.total() - ignored
    requests = sum(tally.requests for _, tally in rows) - ignored
    successes_since = sum(tally.requests for time_s, tally in rows if time_s > last_s)
    limit = max(_MIN_ERRORS, max_ratio * requests)
    if errors < limit or successes_since >= _RECOVERED_REQUESTS:
        return None
    is_lasting = errors >= _LASTING_ERRORS and last_s - first_s >= _LASTING_S
    return FlakyPath(path, requests, errors, is_lasting)
