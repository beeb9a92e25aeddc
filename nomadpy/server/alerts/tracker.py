"""Decide when problems become alerts, which incident they belong to, and when they end. Does no I/O."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.models.cluster.alerts import DEPENDENCY_FAILED, LOST_HOST, Alert, AlertSilence
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.problems import HOUR, MINUTE, Problem, Unknown

CLEAR_NS = (30 * SECOND, 10 * MINUTE, 30 * MINUTE)
"""How long a problem must be gone, by how often it has recently ended and come back."""
_REFRESH_NS = MINUTE
"""A cause that keeps changing is written at most this often."""
_AFTERMATH_NS = 3 * MINUTE
"""How long after a host is lost, or returns, other problems count as its consequences."""
_DETECTION_NS = 20 * SECOND
"""Consequences can show this much earlier than the loss itself."""
_CONSEQUENCES = (
    "job-failed-over",
    "job-unhealthy",
    "release-failed",
    "deployment-failed",
    "ingress-errors",
    "ingress-slow",
    "volume-replica-behind",
    "volume-backup-failed",
    "image-backup-failed",
)


class _Observation(NamedTuple):
    first_ns: int
    last_ns: int
    total_ns: int
    onset_ns: int
    """When the problem last appeared. An intermittent one may have had another cause before."""


class Tracker:
    """Remembers what is not worth storing. After an election, a problem that was not an alert yet starts its wait again."""

    def __init__(self) -> None:
        self._observations: dict[str, _Observation] = {}
        self._resolutions: dict[str, tuple[int, int]] = {}
        """How often each alert has ended, and when it last did."""
        self._orphaned_ns: dict[str, int] = {}
        self._previous_ns = 0

    def update(
        self,
        stored: Mapping[str, Alert],
        results: Sequence[Problem | Unknown],
        silences: Sequence[AlertSilence],
        now_ns: int,
    ) -> dict[str, Alert]:
        """Return the alerts that should be stored now, by ID."""
        problems = {result.alert.id: result for result in results if isinstance(result, Problem)}
        unknown = {result.alert_id for result in results if isinstance(result, Unknown)}
        self._observe(problems, stored, now_ns)
        alerts = {}
        for alert in stored.values():
            if alert.id in problems:
                alerts[alert.id] = _refreshed(alert, problems[alert.id].alert, now_ns)
            elif alert.id in unknown and not alert.clear_time:
                alerts[alert.id] = alert
            elif not self._has_ended(alert, now_ns):
                alerts[alert.id] = replace(alert, clear_time=alert.clear_time or now_ns)
        self._raise_new(alerts, problems, now_ns)
        self._detach_survivors(alerts, problems, now_ns)
        return {
            alert.id: replace(alert, silenced_until=silenced_until(alert, silences, now_ns))
            for alert in alerts.values()
        }

    def _observe(self, present: Iterable[str], stored: Mapping[str, Alert], now_ns: int) -> None:
        """Add up how long each problem has been present, so that an intermittent one is reported too."""
        for alert_id in present:
            seen = self._observations.get(alert_id, _Observation(now_ns, now_ns, 0, now_ns))
            if seen.last_ns == self._previous_ns:
                seen = seen._replace(total_ns=seen.total_ns + max(0, now_ns - seen.last_ns))
            else:
                seen = seen._replace(onset_ns=now_ns)
            self._observations[alert_id] = seen._replace(last_ns=now_ns)
        self._previous_ns = now_ns
        self._observations = {
            key: seen
            for key, seen in self._observations.items()
            if key not in stored and now_ns - seen.last_ns < MINUTE
        }
        self._resolutions = {
            key: (count, ended_ns)
            for key, (count, ended_ns) in self._resolutions.items()
            if now_ns - ended_ns < HOUR or key in stored
        }

    def _has_ended(self, alert: Alert, now_ns: int) -> bool:
        count, _ = self._resolutions.get(alert.id, (0, 0))
        if (
            not alert.clear_time
            or now_ns - alert.clear_time < CLEAR_NS[min(count, len(CLEAR_NS) - 1)]
        ):
            return False
        self._resolutions[alert.id] = (count + 1, now_ns)
        return True

    def _raise_new(
        self, alerts: dict[str, Alert], problems: Mapping[str, Problem], now_ns: int
    ) -> None:
        new = [problem for key, problem in problems.items() if key not in alerts]
        lost = [
            alert for alert in alerts.values() if _is_root_cause(alert) and alert.id in problems
        ]
        is_losing_host = False
        for problem in sorted(
            new,
            key=lambda problem: (not _is_root_cause(problem.alert), not self._is_due(problem)),
        ):
            alert = replace(
                problem.alert,
                start_time=problem.alert.start_time
                or self._observations[problem.alert.id].first_ns,
                modify_time=now_ns,
            )
            onset_ns = self._observations[alert.id].onset_ns
            host = next(
                (
                    host
                    for host in lost
                    if _follows(alert, onset_ns, host, problems[host.id].affects)
                ),
                None,
            )
            if host:
                alert = replace(alert, incident=host.incident)
                # Consequences skip their own wait, to be in the host's message.
                is_due = self._is_due(problem) or host.id in self._observations
            else:
                # A host that is about to be reported may explain this problem.
                may_follow = (
                    is_losing_host and alert.kind in _CONSEQUENCES and now_ns - onset_ns < MINUTE
                )
                is_due = self._is_due(problem) and not may_follow
            if is_due:
                alerts[alert.id] = alert
            if _is_root_cause(alert):
                lost += [alert] if is_due else []
                is_losing_host |= not is_due

    def _is_due(self, problem: Problem) -> bool:
        return self._observations[problem.alert.id].total_ns >= problem.wait_s * SECOND

    def _detach_survivors(
        self, alerts: dict[str, Alert], problems: Mapping[str, Problem], now_ns: int
    ) -> None:
        """Give a problem its own incident if it continues after the lost host is back."""
        lost = {
            alert.incident
            for alert in alerts.values()
            if _is_root_cause(alert) and not alert.clear_time
        }
        self._orphaned_ns = {
            key: self._orphaned_ns.get(key, now_ns)
            for key, alert in alerts.items()
            if key in problems
            and alert.incident != problems[key].alert.incident
            and alert.incident not in lost
        }
        for key, since_ns in self._orphaned_ns.items():
            if now_ns - since_ns >= _AFTERMATH_NS:
                alerts[key] = replace(alerts[key], incident=problems[key].alert.incident)


def _is_root_cause(alert: Alert) -> bool:
    """Whether an alert reports that a host, or a part of it, is lost. Other problems can join its incident."""
    is_failing = alert.kind == DEPENDENCY_FAILED and alert.severity == "critical"
    return is_failing or alert.kind in LOST_HOST


def _refreshed(stored: Alert, current: Alert, now_ns: int) -> Alert:
    has_changed = (stored.cause, stored.worst_path) != (current.cause, current.worst_path)
    is_stale = has_changed and abs(now_ns - stored.modify_time) >= _REFRESH_NS
    start_ns = max(stored.start_time, current.start_time)
    has_restarted = start_ns > stored.start_time
    if is_stale or has_restarted or stored.clear_time or stored.severity != current.severity:
        return replace(current, incident=stored.incident, start_time=start_ns, modify_time=now_ns)
    return stored


def _follows(alert: Alert, onset_ns: int, host: Alert, namespaces: frozenset[str]) -> bool:
    """Whether an alert belongs to a lost host's incident. Timing decides, because jobs also fail when their database is lost."""
    delay_ns = alert.start_time - host.start_time
    if alert.kind in LOST_HOST:
        is_same_loss = alert.subject == host.subject or abs(delay_ns) <= _DETECTION_NS
        return is_same_loss and host.kind in LOST_HOST
    if alert.kind == "no-failure-tolerance":
        return host.kind == "server-lost"
    return (
        alert.kind in _CONSEQUENCES
        and alert.namespace in namespaces
        and onset_ns >= host.start_time - _DETECTION_NS
        and delay_ns <= _AFTERMATH_NS
    )


def silenced_until(alert: Alert, silences: Iterable[AlertSilence], now_ns: int) -> int:
    """Return when the last silence that covers an alert ends, or 0."""
    ends = (
        silence.end_time
        for silence in silences
        if silence.end_time > now_ns and _matches(silence, alert)
    )
    return max(ends, default=0)


def _matches(silence: AlertSilence, alert: Alert) -> bool:
    if silence.namespace not in (ALL_NAMESPACES, alert.namespace) or silence.kind not in (
        "",
        alert.kind,
    ):
        return False
    pattern = silence.subject
    return (
        alert.subject.startswith(pattern[:-1])
        if pattern.endswith("*")
        else alert.subject == pattern
    )
