"""Infer which services and links the traffic depended on, from the faults that its requests noticed. Pure.

A fault's own count is no evidence: freezing an idle service freezes a task, and health checks send packets.
"""

from collections.abc import Iterator, Sequence
from typing import Literal, get_args

import msgspec

from nomadpy.chaos.experiment.outcome import Criteria, Outcome, Subject
from nomadpy.chaos.experiment.verdict import Impact, Strike, impacts, latency_ns
from nomadpy.faults.history import Call
from nomadpy.faults.reports.statistics import quantile
from nomadpy.models.faults import parse_endpoint

_SLOWDOWN_NS = 50_000_000
_STALL_NS = 500_000_000
_MIN_SAMPLES = 3
_STARTUP_NS = 3_000_000_000
_STALLED_SHARE = 0.1
"""Fewer stalled requests than this may be noise."""

LinkStatus = Literal["exercised", "not exercised", "unknown", "not tested"]


class Link(msgspec.Struct, frozen=True, rename="pascal"):
    """Whether requests depended on one service's calls to another."""

    caller: str
    service: str
    status: LinkStatus


class Coverage:
    """impacts: for each strike, its impact on each probe."""

    def __init__(self, outcome: Outcome) -> None:
        criteria = self._criteria = outcome.criteria
        self._has_ledger = any(check.checker == "ledger" for check in outcome.checks)
        self._probed = set(filter(None, criteria.services.values()))
        self.impacts: list[list[Impact]] = [[] for _ in outcome.strikes]
        noticed = set[Strike]()
        for probe in sorted({call.invoke.key for call in outcome.calls}):
            probe_impacts = impacts(outcome.calls, outcome.strikes, probe, criteria.steady)
            usual_ns = _usual_latency_ns(outcome, probe, probe_impacts)
            for listed, impact in zip(self.impacts, probe_impacts, strict=True):
                listed.append(impact)
            noticed.update(_noticed(probe_impacts, outcome, usual_ns))
        # Both hold (caller, service), where the caller is "" for a fault on the service itself.
        self._needed = set[tuple[str, str]]()
        self._unneeded = set[tuple[str, str]]()
        self._needed_ports = set[tuple[str, int]]()
        for strike, listed in zip(outcome.strikes, self.impacts, strict=True):
            subject = criteria.subjects.get(strike.fault)
            if subject is None or strike.trouble:
                continue
            if strike in noticed and not strike.had_no_effect:
                self._needed.add((subject.caller, subject.service))
                self._needed_ports.add((subject.service, subject.port))
            elif subject.is_outage and not any(i.failed or i.stalled for i in listed):
                self._unneeded.add((subject.caller, subject.service))
        self._add_only_callers()

    def _add_only_callers(self) -> None:
        """Requests that needed a service must have passed through its only caller, and so on up to the probe."""
        queue = [name for pair in self._needed for name in pair]
        for service in queue:
            callers = [name for name in self._criteria.callers(service) if not self._is_idle(name)]
            if len(callers) != 1 or service in self._probed:
                continue
            link = (callers[0], service)
            if link not in self._needed | self._unneeded and self._may_be_reached(callers[0]):
                self._needed.add(link)
                queue.append(callers[0])

    def _may_be_reached(self, service: str) -> bool:
        """A worker is not on a request's path just because it alone declares its link to the database."""
        return self._is_reached(service) or any(
            service in call_paths(self._criteria, entry) for entry in self._probed
        )

    def reaches(self, subject: Subject) -> bool:
        """Whether any request of the run is known to have depended on a fault's target."""
        if subject.port and (subject.service, subject.port) not in self._needed_ports:
            return False
        if subject.caller:
            return self._status(subject.caller, subject.service) == "exercised"
        return self._is_reached(subject.service)

    def links(self) -> list[Link]:
        """Return the declared links, and those that had a fault of their own."""
        faulted = {(s.caller, s.service) for s in self._criteria.subjects.values() if s.caller}
        pairs = sorted(faulted.union(self._criteria.links))
        faulted_hosts = {(caller, target.rpartition(":")[0]) for caller, target in faulted}
        untested = sorted(set(self._criteria.outside_links) - faulted - faulted_hosts)
        return [
            *(Link(*pair, self._status(*pair)) for pair in pairs),
            *(Link(*pair, "not tested") for pair in untested),
        ]

    def _is_reached(self, service: str) -> bool:
        return service in self._probed or any(service in pair for pair in self._needed)

    def _is_idle(self, service: str) -> bool:
        return ("", service) in self._unneeded and not self._is_reached(service)

    def _status(self, caller: str, service: str) -> LinkStatus:
        if (caller, service) in self._needed:
            return "exercised"
        if (caller, service) in self._unneeded or self._is_idle(caller) or self._is_idle(service):
            # A write can pass through a queue or a replica without waiting for it.
            return "unknown" if self._has_ledger else "not exercised"
        return "unknown"


def link_lines(outcome: Outcome) -> list[str]:
    """Describe the links, with one line for each status."""
    links = Coverage(outcome).links()
    lines = []
    for status in get_args(LinkStatus):
        if matching := [link for link in links if link.status == status]:
            names = ", ".join(f"{link.caller} -> {link.service}" for link in matching)
            lines.append(f"{status.capitalize()}: {names}")
    if untested := next((link for link in links if link.status == "not tested"), None):
        address = (
            untested.service if parse_endpoint(untested.service) else f"{untested.service}:PORT"
        )
        lines.append(f"To test an outside dependency, add -fault cut={untested.caller}/{address}")
    return lines


def call_paths(criteria: Criteria, entry: str) -> dict[str, list[str]]:
    """Return the shortest chain of declared links from a service to each one that it leads to."""
    paths = {entry: [entry]}
    queue = [entry]
    for current in queue:
        for caller, service in criteria.links:
            if caller == current and service not in paths:
                paths[service] = [*paths[current], service]
                queue.append(service)
    return paths


def _usual_latency_ns(outcome: Outcome, probe: str, probe_impacts: Sequence[Impact]) -> float:
    faulted = {id(call) for impact in probe_impacts for call in impact.calls}
    baseline = [
        latency_ns(call)
        for call in outcome.calls
        if call.invoke.key == probe and call.done.type == "ok" and id(call) not in faulted
    ]
    return quantile(sorted(baseline), 0.75) if baseline else float("inf")


def _was_noticed(impact: Impact, usual_ns: float) -> bool:
    if impact.failed or len(impact.stalled) > _STALLED_SHARE * len(impact.calls):
        return True
    during = sorted(map(latency_ns, _sent_during(impact)))
    return len(during) >= _MIN_SAMPLES and quantile(during, 0.25) > usual_ns + _SLOWDOWN_NS


def _sent_during(impact: Impact) -> list[Call]:
    strike = impact.strike
    begin_ns = max(strike.begin_ns, strike.confirmed_ns)
    return [call for call in impact.calls if begin_ns <= call.start_ns < strike.end_ns]


def _concurrent(own: Strike, outcome: Outcome) -> list[Strike]:
    return [
        other
        for other in outcome.strikes
        if other is not own and own.begin_ns <= other.end_ns and other.begin_ns <= own.end_ns
    ]


def _noticed(
    probe_impacts: Sequence[Impact], outcome: Outcome, usual_ns: float
) -> Iterator[Strike]:
    """Yield the faults that one probe noticed, counting only the requests that no concurrent fault explains."""
    harmless = set[Strike]()
    for impact in probe_impacts:
        alone = _apart_from(_concurrent(impact.strike, outcome), impact, usual_ns)
        if len(_sent_during(alone)) >= _MIN_SAMPLES and not _was_noticed(alone, usual_ns):
            harmless.add(impact.strike)
    for impact in probe_impacts:
        suspects = [other for other in _concurrent(impact.strike, outcome) if other not in harmless]
        if impact.strike not in harmless and _was_noticed(
            _apart_from(suspects, impact, usual_ns), usual_ns
        ):
            yield impact.strike


def _apart_from(others: Sequence[Strike], impact: Impact, usual_ns: float) -> Impact:
    """Remove the requests whose fate other faults may have decided."""

    def is_explained(call: Call, other: Strike) -> bool:
        end_ns = max(other.end_ns, other.healthy_ns) + _STARTUP_NS
        was_already_stalled = other.begin_ns - call.start_ns > usual_ns + _STALL_NS
        overlaps = other.begin_ns <= call.done.time and call.start_ns <= end_ns
        return overlaps and not (was_already_stalled and call.start_ns >= impact.strike.begin_ns)

    def remaining(calls: Sequence[Call]) -> list[Call]:
        return [call for call in calls if not any(is_explained(call, other) for other in others)]

    return msgspec.structs.replace(
        impact, calls=remaining(impact.calls), stalled=remaining(impact.stalled)
    )
