"""Remember when each service's current run of failing requests began. Does no I/O."""

from collections.abc import Callable, Iterable, Mapping

import msgspec

from nomadpy.models.calls.services import IngressTraffic
from nomadpy.runtime.units import SECOND
from nomadpy.server.alerts.request_checks import MIN_ERROR_RATIO, failure_ratio
from nomadpy.server.kernel.problems import MINUTE
from nomadpy.server.workloads.deployments.traffic import KEPT_S, ServiceKey

_MIN_RECOVERY_NS = 10 * SECOND
_MIN_EXPECTED_FAILURES = 8
"""By chance, a service that still fails has none of this many expected failures once in 3,000 times."""
_MAX_REMAINING_SHARE = 0.25
"""The share of the expected failures that a recovered service may still have."""


class _Tally(msgspec.Struct):
    requests: float = 0
    failures: float = 0

    def add(self, requests: float, failures: float) -> None:
        self.requests += requests
        self.failures += failures


class _Episode(msgspec.Struct):
    """`during` has the requests up to the last failing round, and `after` those since."""

    onset_ns: int
    last_failing_ns: int
    during: _Tally = msgspec.field(default_factory=_Tally)
    after: _Tally = msgspec.field(default_factory=_Tally)

    def has_recovered(self, now_ns: int) -> bool:
        """A pause in traffic is no recovery, and neither is a dip below the alert's threshold."""
        if not self.during.requests or now_ns - self.last_failing_ns <= _MIN_RECOVERY_NS:
            return False
        expected = self.after.requests * self.during.failures / self.during.requests
        return (
            expected >= _MIN_EXPECTED_FAILURES
            and self.after.failures <= _MAX_REMAINING_SHARE * expected
        )


class ErrorOnsets:
    """An alert outlasts short recoveries, so its start time does not show when the current errors began."""

    def __init__(self) -> None:
        self._episodes: dict[ServiceKey, _Episode] = {}
        self._previous_ns = 0

    def update(
        self,
        failing: Iterable[ServiceKey],
        alert_starts_ns: Mapping[ServiceKey, int],
        traffic_of: Callable[[ServiceKey], IngressTraffic],
        now_ns: int,
    ) -> dict[ServiceKey, int]:
        """Take a round's traffic, and return the onsets. A new leader starts from those of the stored alerts."""
        elapsed_s = min(max(now_ns - self._previous_ns, 0) / SECOND, KEPT_S)
        self._previous_ns = now_ns
        self._episodes = {
            key: episode
            for key, episode in self._episodes.items()
            if key in alert_starts_ns or now_ns - episode.last_failing_ns < MINUTE
        }
        for key, start_ns in alert_starts_ns.items():
            self._episodes.setdefault(key, _Episode(start_ns, now_ns))
        for key in failing:
            if failure_ratio(traffic_of(key)) < MIN_ERROR_RATIO:
                continue
            if key not in self._episodes or self._episodes[key].has_recovered(now_ns):
                self._episodes[key] = _Episode(now_ns, now_ns)
        for key, episode in self._episodes.items():
            traffic = traffic_of(key)
            requests = traffic.requests_per_s * elapsed_s
            ratio = failure_ratio(traffic)
            episode.after.add(requests, requests * ratio)
            if ratio >= MIN_ERROR_RATIO:
                episode.during.add(episode.after.requests, episode.after.failures)
                episode.after = _Tally()
                episode.last_failing_ns = now_ns
        return {key: episode.onset_ns for key, episode in self._episodes.items()}
