"""Judge each fault, and explain the result in plain words where the evidence supports it. Pure."""

import itertools
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple, get_args

import msgspec

from nomadpy.chaos.experiment.coverage import Coverage, call_paths
from nomadpy.chaos.experiment.invariant import INVARIANT
from nomadpy.chaos.experiment.ledger import WRITE
from nomadpy.chaos.experiment.objectives import duration_text
from nomadpy.chaos.experiment.outcome import FINISHED, Outcome, Subject
from nomadpy.chaos.experiment.verdict import (
    STEADY,
    TRAFFIC,
    Impact,
    Strike,
    joint_end_ns,
    latency_ns,
    next_fault_ns,
)
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import FOREVER, Call
from nomadpy.faults.reports.statistics import quantile
from nomadpy.models.faults import POWER_CUT, VOLUME_FULL
from nomadpy.runtime.units import SECOND

Grade = Literal[
    "failed", "error", "skipped", "no effect", "warning", "not tested", "unverified", "passed"
]
"""A fault's result. Earlier ones take precedence."""
_MAX_NAMED = 3
_DROPPED = ("status 502", "connection lost")
_SHORTEST_HANG_S = {"freeze": 2.5, "cut": 9.5}
"""How long a fault must last before waiting for all of it suggests that a timeout is missing."""


class FaultResult(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """One fault's result across all probes.

    recovery_s: from the fault's end until requests succeeded and jobs were healthy, or None. findings: the worst first.
    suspects: the services whose `logs` may explain them.
    """

    fault: str
    result: Grade
    begin_s: float = 0.0
    end_s: float = 0.0
    effect: str = ""
    requests: int = 0
    failed: int = 0
    p99_ms: float = 0.0
    recovery_s: float | None = None
    findings: list[str] = []
    suspects: list[str] = []
    logs: list[str] = []


class _Finding(NamedTuple):
    grade: Grade
    text: str
    service: str = ""
    other_suspects: Sequence[str] = ()


def assess(outcome: Outcome) -> list[FaultResult]:
    """Return a result for each of the outcome's strikes, followed by the faults that were skipped."""
    coverage = Coverage(outcome)
    ledger = next((c for c in outcome.checks if c.checker == "ledger" and c.valid is False), None)
    bad_writes = _by_closest_fault(outcome, ledger.moments if ledger else [])
    results = [
        _Evidence(outcome, strike, coverage.impacts[index], coverage).result(
            ledger, bad_writes[index]
        )
        for index, strike in enumerate(outcome.strikes)
    ]
    return results + [FaultResult(fault=name, result="skipped") for name in outcome.skipped]


def _by_closest_fault(outcome: Outcome, moments: Sequence[int]) -> list[set[int]]:
    """Assign each time to the closest faults, counting the outages that they caused."""
    spans = []
    for strike in outcome.strikes:
        until_ns = next_fault_ns(strike, outcome.strikes)
        outages = (o for o in outcome.outages if strike.begin_ns <= o.begin_ns < until_ns)
        spans.append(
            (strike.begin_ns, max([strike.end_ns, *(o.end_ns or until_ns for o in outages)]))
        )
    assigned = [set[int]() for _ in spans]
    for moment in moments:
        distances = [max(0, begin - moment, moment - end) for begin, end in spans]
        shortest = min(distances, default=0)
        for own, distance in zip(assigned, distances, strict=True):
            if distance == shortest:
                own.add(moment)
    return assigned


class _Evidence:
    """What was observed from one fault's start until the next one's."""

    def __init__(
        self, outcome: Outcome, strike: Strike, probe_impacts: Sequence[Impact], coverage: Coverage
    ) -> None:
        self._coverage = coverage
        self._outcome, self._strike, self._impacts = outcome, strike, probe_impacts
        self._subject = outcome.criteria.subjects.get(strike.fault, Subject("", ""))
        self._until_ns = next_fault_ns(strike, outcome.strikes)
        self._outages = [
            o for o in outcome.outages if strike.begin_ns <= o.begin_ns < self._until_ns
        ]
        if strike.repair_ns:
            self._outages = [
                msgspec.structs.replace(o, end_ns=None) if (o.end_ns or 0) > strike.repair_ns else o
                for o in self._outages
            ]

    def result(self, ledger: Result | None, bad_writes: set[int]) -> FaultResult:
        """Combine the findings and the numbers. bad_writes: this fault's share of a refuted ledger's moments."""
        strike = self._strike
        findings = [
            *self._findings(),
            *(self._writes(ledger, bad_writes) if ledger and bad_writes else ()),
            *self._invariant(),
        ]
        if all(finding.grade == "passed" for finding in findings):
            findings += list(self._unreached()) or self._unchecked_writes()
        findings.sort(key=lambda f: get_args(Grade).index(f.grade))
        calls = [call for impact in self._impacts for call in impact.calls]
        latencies = sorted(latency_ns(call) for call in calls if call.invoke.key != TRAFFIC)
        targets = self._subject.members or [self._subject.service]
        blamed = [
            name
            for finding in findings
            if finding.grade in ("failed", "warning")
            for name in (
                *([finding.service] if finding.service else targets),
                *finding.other_suspects,
            )
        ]
        # An outside dependency or a split is not a service, so it has no logs and cannot be repaired.
        suspects = [
            suspect
            for name in blamed
            for suspect in (targets if name == self._subject.service else [name])
        ]
        return FaultResult(
            fault=strike.fault,
            result=findings[0].grade if findings else "passed",
            begin_s=round(strike.begin_ns / SECOND, 2),
            end_s=round(strike.end_ns / SECOND, 2),
            effect=strike.effect,
            requests=len(calls),
            failed=sum(call.done.type != "ok" for call in calls),
            p99_ms=round(quantile(latencies, 0.99) / 1e6, 1),
            recovery_s=self._recovery_s(),
            findings=list(dict.fromkeys(finding.text for finding in findings)),
            suspects=list(dict.fromkeys(filter(None, suspects))),
            logs=self._outcome.logs.get(strike.begin_ns, []) if suspects else [],
        )

    def _findings(self) -> Iterator[_Finding]:
        outcome = self._outcome
        yield from self._injection()
        if stuck := [s.fault for s in outcome.strikes if s.stuck and s.begin_ns < self._until_ns]:
            yield _Finding(
                "error", f"{stuck[0]} may still be active, so recovery was not evaluated"
            )
            return
        if self._until_ns == FOREVER and outcome.given_up:
            yield _Finding("failed", f"the run was aborted: {outcome.given_up}")
            return
        if self._until_ns == FOREVER and outcome.interrupted:
            yield _Finding("unverified", "the run was interrupted, so recovery was not evaluated")
            return
        for impact in self._impacts:
            if impact.recovered_ns is None:
                yield self._no_recovery(impact)
            else:
                yield from self._dropped_requests(impact)
            yield from self._hang(impact)
        for outage in self._outages:
            if outage.end_ns is None and outage.reason == FINISHED:
                yield _Finding("unverified", f"{outage.service} is no longer running: {FINISHED}")
            elif outage.end_ns is None and not outcome.unobserved:
                text = f"{outage.service} did not come back {self._after(outage.service)}: {outage.reason}"
                yield _Finding("failed", text, outage.service)
        if self._until_ns == FOREVER and outcome.unobserved:
            yield _Finding("unverified", "the jobs' health could not be read afterward")
        if self._strike.repair_ns:
            yield _Finding("failed", "the preview did not recover in time, and needed a repair")
        yield from self._late_restart()
        yield from self._objectives()

    def _recovery_s(self) -> float | None:
        times = [i.recovered_ns for i in self._impacts] + [o.end_ns for o in self._outages]
        if None in times or self._strike.repair_ns:
            return None
        end_ns = joint_end_ns(self._strike, self._outcome.strikes)
        return round((max([end_ns, *filter(None, times)]) - end_ns) / SECOND, 2)

    def _injection(self) -> Iterator[_Finding]:
        strike = self._strike
        if strike.trouble:
            yield _Finding("error", strike.trouble)
        elif strike.had_no_effect:
            yield _Finding("no effect", strike.problem)
        elif not (
            strike.effect or self._outages or any(i.failed or i.stalled for i in self._impacts)
        ):
            yield _Finding(
                "unverified", "its effect cannot be measured, and no request failed or stalled"
            )
        if strike.cut_short and not strike.trouble:
            yield _Finding("passed", "its start command was still running, and was terminated")

    def _unreached(self) -> Iterator[_Finding]:
        subject = self._subject
        if not subject.kind or self._coverage.reaches(subject):
            return
        target = f"{subject.service}:{subject.port}" if subject.port else subject.service
        if subject.caller:
            target = f"the link from {subject.caller} to {target}"
        elif subject.members:
            target = "a link between the groups"
        if any(check.checker == "ledger" for check in self._outcome.checks):
            yield _Finding(
                "unverified",
                f"no request waited for {target}, so only the stored writes were checked",
            )
            return
        callers = (
            [subject.caller] if subject.caller else self._outcome.criteria.callers(subject.service)
        )
        if callers:
            advice = (
                f"Add a -probe for a path that makes {' or '.join(callers)} call {subject.service}"
            )
        else:
            advice = "Add a -probe for a path that uses it or, for a worker, -write and -verify"
        subjects = self._outcome.criteria.subjects.values()
        has_outage = any(other.is_outage and other.service == subject.service for other in subjects)
        if self._overlapping() != [self._strike]:
            advice += ". If one already does, run this fault alone to show that"
        elif not (has_outage or subject.members or subject.port):
            advice += f". If one already does, add the fault freeze={subject.service} to show that"
        yield _Finding("not tested", f"no request was seen to depend on {target}. {advice}")

    def _unchecked_writes(self) -> list[_Finding]:
        """A power cut differs from a kill only in the writes that it loses, and a full disk may lose them silently."""
        if self._subject.kind == VOLUME_FULL and not any(i.failed for i in self._impacts):
            text = "no request failed, so the writes may have fit in space that their files already had"
            return [_Finding("unverified", f"{text}. Raise -rate, or the fault's duration")]
        is_checked = any(check.checker in ("ledger", INVARIANT) for check in self._outcome.checks)
        if self._subject.kind not in (POWER_CUT, VOLUME_FULL) or is_checked:
            return []
        return [_Finding("warning", "lost writes were not checked. Add -write and -verify")]

    def _callers(self, impact: Impact) -> list[str]:
        """Return the services that had to handle the fault for a probe. The probed one may only be a proxy."""
        subject = self._subject
        entry = self._service(impact)
        if subject.caller:
            return [subject.caller]
        if subject.kind == "dns" or self._missing_at_start(subject.service):
            return [subject.service]
        if not entry:
            return []
        if subject.members or subject.service in ("", entry):
            return [entry]
        criteria = self._outcome.criteria
        declared = criteria.callers(subject.service)
        paths = call_paths(criteria, entry)
        if on_path := [name for name in declared if name in paths]:
            return on_path
        others = declared or [name for name in criteria.members if name != subject.service]
        return list(dict.fromkeys([*others, entry]))

    def _blamed(self, grade: Grade, impact: Impact, callers: Sequence[str], text: str) -> _Finding:
        """Return a finding that starts with the callers, and ends with the request and its path."""
        if not callers:
            return _Finding(grade, f"{self._name(impact)} {text}")
        entry = self._service(impact)
        target = self._subject.service
        details = [impact.probe] if impact.probe != entry else []
        path = call_paths(self._outcome.criteria, entry).get(callers[0], [])
        if len(callers) > 1:
            details.append(f"to tell which, run -fault cut={callers[0]}/{target}")
        elif len(path) > 1:
            details.append(" -> ".join(dict.fromkeys([*path, target])))
        if details:
            text += f" ({'; '.join(details)})"
        name = " or ".join(callers) if len(callers) <= _MAX_NAMED else f"a caller of {target}"
        return _Finding(grade, f"{name} {text}", callers[0], callers[1:_MAX_NAMED])

    def _service(self, impact: Impact) -> str:
        return self._outcome.criteria.services.get(impact.probe, "")

    def _name(self, impact: Impact) -> str:
        return self._service(impact) or (
            "the -write command" if impact.probe == WRITE else impact.probe
        )

    def _after(self, service: str) -> str:
        """Name the event from which a service should have recovered."""
        if missing := self._missing_at_start(service):
            return f"after it started while {missing} was unavailable"
        kind, target = self._subject.kind, self._subject.service
        if target == service and kind in ("kill", "deploy"):
            return f"after it was {'killed' if kind == 'kill' else 'replaced'}"
        if target != service and kind in ("kill", "deploy", "freeze", "cut", "reset"):
            is_down = any(o.service == target and o.end_ns is None for o in self._outages)
            return f"while {target} stayed down" if is_down else f"after {target} came back"
        return f"after {self._strike.fault} ended"

    def _missing_at_start(self, service: str) -> str:
        starts = [
            change.time_ns
            for change in self._outcome.task_changes
            if (change.service, change.type) == (service, "Started")
            and self._strike.begin_ns <= change.time_ns < self._until_ns
        ]
        return next(filter(None, (self._unavailable(service, at) for at in starts)), "")

    def _unavailable(self, caller: str, time_ns: int) -> str:
        """Return another service that a fault made unavailable at a time, or ""."""
        for strike in self._outcome.strikes:
            subject = self._outcome.criteria.subjects.get(strike.fault, Subject("", ""))
            is_outage = subject.kind in ("cut", "freeze", "reset") and subject.service != caller
            if is_outage and strike.begin_ns < time_ns < strike.end_ns:
                return subject.service
        return ""

    def _late_restart(self) -> Iterator[_Finding]:
        service = self._subject.service
        missing = self._unavailable(service, self._strike.begin_ns)
        if self._subject.kind == "kill" and missing and not self._missing_at_start(service):
            text = f"{service} had not restarted when {missing} came back, so a start without {missing} was not tested"
            yield _Finding("warning", text)

    def _no_recovery(self, impact: Impact) -> _Finding:
        callers = self._callers(impact)
        subject = self._subject
        has_links = any(caller == subject.service for caller, _ in self._outcome.criteria.links)
        if callers and has_links and not subject.caller and subject.service not in callers:
            # The fault also broke the target's own connections.
            callers.append(subject.service)
        text = f"did not recover {self._after(callers[0] if callers else '')}"
        later = [call for call in impact.calls if call.start_ns >= self._strike.end_ns]
        last = later[-2 * self._outcome.criteria.steady :]
        if failed := [call for call in last if call.done.type != "ok"]:
            text += (
                f": {len(failed)} of the last {len(last)} requests failed ({_main_reason(failed)})"
            )
        relapses = sum(a.done.type == "ok" != b.done.type for a, b in itertools.pairwise(last))
        if relapses >= 3:
            text += ", so only some replicas or connections seem to have recovered"
        if self._until_ns != FOREVER and not self._strike.repair_ns:
            pause = duration_text((self._until_ns - self._strike.end_ns) / SECOND)
            text += f"; the next fault began {pause} later"
        return self._blamed("failed", impact, callers, text)

    def _hang(self, impact: Impact) -> Iterator[_Finding]:
        strike, kind = self._strike, self._subject.kind
        begin_ns = max(strike.begin_ns, strike.confirmed_ns)
        length_ns = strike.end_ns - begin_ns
        # The node's timer started before the fault was confirmed.
        almost_over_ns = strike.begin_ns + length_ns * 0.9
        early = [call for call in impact.stalled if call.start_ns < begin_ns + length_ns / 4]
        responded = [call for call in early if call.done.error != "timeout"]
        # A slow success that started before the fault was in effect may never have met it.
        responded = [call for call in responded if call.done.error or call.start_ns >= begin_ns]
        if not early or impact.probe == TRAFFIC:
            return
        name, service = self._name(impact), self._service(impact)
        has_hung = any(call.done.time >= almost_over_ns for call in early)
        if not kind and has_hung:
            yield _Finding("warning", f"requests to {name} waited for the whole fault", service)
        if length_ns < _SHORTEST_HANG_S.get(kind, FOREVER) * SECOND or self._is_target(service):
            return
        if any(call.done.time < almost_over_ns or call.done.error for call in responded):
            # It has a timeout somewhere. The others may have been queued behind the requests that reached it.
            if max(map(latency_ns, early)) >= length_ns * 0.9:
                yield _Finding("passed", f"some requests to {name} waited for the whole {kind}")
            return
        callers = self._callers(impact)
        if any(map(self._is_target, callers)):
            return
        if not has_hung:
            waited = duration_text(max(map(latency_ns, early)) / SECOND)
            text = f"did not respond within {waited}, so its timeout is longer or missing"
        else:
            text = f"waited for the whole {kind}"
            # An unknown probe may lead straight to the fault's target.
            text += ", so it seems to have no timeout" if callers else ""
        if callers or has_hung:
            yield self._blamed("warning" if callers else "passed", impact, callers, text)

    def _is_target(self, service: str) -> bool:
        """Whether this fault or a concurrent one hit the service itself."""
        subjects = self._outcome.criteria.subjects
        return any(
            subjects[other.fault].service == service
            for other in self._overlapping()
            if other.fault in subjects
        )

    def _overlapping(self) -> list[Strike]:
        """Return this fault and those that were active at the same time."""
        own = self._strike
        return [
            other
            for other in self._outcome.strikes
            if other.begin_ns <= own.end_ns and own.begin_ns <= other.end_ns
        ]

    def _dropped_requests(self, impact: Impact) -> Iterator[_Finding]:
        subject, strike = self._subject, self._strike
        if subject.kind != "deploy" or not impact.failed or len(self._overlapping()) > 1:
            return
        # Without a second replica, only the requests that were already in flight had anywhere to go.
        dropped = [
            call
            for call in impact.failed
            if call.done.error in _DROPPED
            and (subject.replicas > 1 or call.start_ns < strike.confirmed_ns)
        ]
        if dropped and self._service(impact) == subject.service:
            yield _Finding(
                "failed",
                f"{subject.service} dropped {len(dropped)} of {len(impact.calls)} requests while it was replaced "
                f"({_main_reason(dropped)}), so it seems to exit on SIGTERM without finishing them",
            )
        elif subject.replicas > 1:
            yield _Finding(
                "warning",
                f"requests to {self._name(impact)} failed ({_main_reason(impact.failed)}), although only one "
                f"replica of {subject.service} was replaced at a time",
            )

    def _writes(self, check: Result, own: set[int]) -> Iterator[_Finding]:
        outcome, moments = self._outcome, set(check.moments)
        service = outcome.criteria.services.get(WRITE, "")
        name = service or "the application"
        if check.facts.get("discarded"):
            text = f"{len(own)} acknowledged writes were readable at first and then discarded, as when a former primary rejoins"
            yield _Finding("failed", text, self._subject.caller)
            return
        if check.facts["lost"] and any(strike.repair_ns > max(own) for strike in outcome.strikes):
            text = f"{len(own)} acknowledged writes went missing, either in this fault or in a later repair"
            yield _Finding("unverified", text)
            return
        if not check.facts["lost"]:
            impact = next(impact for impact in self._impacts if impact.probe == WRITE)
            callers = self._callers(impact) or [service]
            name = " or ".join(callers) or name
            text = (
                f"writes were stored twice, so {name} seems to retry a write that is not idempotent"
            )
            yield _Finding("failed", text, callers[0], callers[1:])
            return
        writes = [c.start_ns for c in outcome.calls if c.invoke.f == WRITE and c.outcome == "ok"]
        last_stored_ns = max(set(writes) - moments, default=0)
        tail = {moment for moment in moments if moment > last_stored_ns}
        if self._subject.kind == VOLUME_FULL:
            text = f"{len(own)} of the acknowledged writes went missing, so {self._subject.service} or its caller seems to ignore disk errors"
            yield _Finding("failed", text, self._subject.service, [service])
        elif len(tail) < STEADY and self._subject.kind == "split":
            text = f"{len(own)} of the acknowledged writes went missing, so one group seems to accept writes without a quorum"
            yield _Finding("failed", text)
        elif len(tail) < STEADY:
            # Either the service that responded or the one that crashed may have held the write in memory.
            is_crash = self._subject.kind in ("kill", "power-cut", "deploy")
            if is_crash and self._subject.service != service:
                name = f"{self._subject.service} or its caller"
            text = f"{len(own)} of the acknowledged writes went missing, so {name} seems to acknowledge a write before it is durable"
            yield _Finding("failed", text, self._subject.service, [service])
        elif min(tail) in own:
            text = f"none of the last {len(tail)} acknowledged writes was stored, so a worker seems not to have come back"
            yield _Finding("failed", text)

    def _invariant(self) -> Iterator[_Finding]:
        for check in self._outcome.checks:
            if check.checker == INVARIANT and self._strike.begin_ns in check.moments:
                text = f"afterward, {check.summary}"
                if len(check.moments) > 1:
                    text += ". To tell which fault broke it, run each one alone"
                yield _Finding("failed", text, self._subject.caller)

    def _objectives(self) -> Iterator[_Finding]:
        for objective in self._outcome.criteria.objectives:
            if not objective.applies_to(self._strike.fault, self._subject.service):
                continue
            if objective.metric == "recovery":
                if text := objective.violation(self._recovery_s() or 0.0):
                    yield _Finding("failed", text)
                continue
            for impact in self._impacts:
                if impact.probe == TRAFFIC and objective.metric != "errors":
                    continue
                if text := objective.violation(objective.measure(impact.calls)):
                    callers = self._callers(impact) or [""]
                    yield _Finding("failed", f"{text} for {impact.probe}", callers[0], callers[1:])


def _main_reason(failed: Sequence[Call]) -> str:
    return Counter(call.done.error for call in failed).most_common(1)[0][0]
