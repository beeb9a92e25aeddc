"""Turn the symptoms of many trials into one finding for each cause. Pure.

Two symptoms have the same cause if they read alike, and their attempts have a suspect in common: a call that took effect
twice, a pair of racing requests, or the call whose failure was mishandled.
"""

from collections import Counter
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field, replace

from nomadpy.chaos.exploration.attempts import (
    CRASH,
    DUPLICATED,
    HANG,
    STAMPEDED,
    STUCK,
    Attempt,
    Recording,
    Symptom,
    outer_retry,
    resent,
)
from nomadpy.chaos.exploration.calls import Call
from nomadpy.chaos.exploration.trials import Trial
from nomadpy.chaos.exploration.violations import excerpts_of, shape_of


@dataclass
class Finding:
    """A failure that the application mishandles. attempt: the last one that showed it. similar: other trials with the same cause."""

    trial: Trial
    attempt: Attempt
    symptoms: list[Symptom]
    recording: Recording
    similar: list[Trial] = field(default_factory=list)

    @property
    def is_warning(self) -> bool:
        """Whether it is only a missing timeout or extra load, which do not damage data."""
        return all(symptom.kind in (HANG, STAMPEDED) for symptom in self.symptoms)

    @property
    def reaction(self) -> str:
        """What the application did about the failure, as a clause, or ""."""
        trial = self.trial
        step = trial.step
        if self.symptoms[0].subject or trial.is_overlap or trial.resends:
            return ""
        if trial.is_repeated and step:
            return ""
        steps = self.attempt.steps
        if not trial.then and (outer := outer_retry(step, steps, self.recording.steps)):
            return f"{outer.caller} sent {outer.label} again"
        is_retried = step and step.call in resent(steps, self.recording.steps)
        if step and is_retried and not trial.then and step.id_place != "reply":
            return f"{step.call.caller} sent it again"
        if step and step.is_late:
            return "the request had already succeeded"
        if response := self.attempt.response:
            return f"the request failed ({response})"
        return "the request still succeeded"

    @property
    def sentence(self) -> str:
        """The whole finding."""
        *clauses, last = filter(None, [self.reaction, *(s.text for s in self.symptoms)])
        outcome = f"{', '.join(clauses)}, and {last}" if clauses else last
        return f"When {self.trial.clause}, {outcome.rstrip('.')}."


@dataclass
class _Group:
    outcome: Hashable
    suspects: set[Hashable]
    findings: list[Finding]


def by_cause(findings: Iterable[Finding]) -> list[Finding]:
    """Return a finding for each cause, from one for each trial. A trial with two causes is part of both."""
    groups: list[_Group] = []
    for finding in findings:
        for symptom in finding.symptoms:
            outcome = symptom.kind, "" if symptom.kind == DUPLICATED else shape_of(symptom.text)
            suspects = _suspects(finding, symptom)
            part = replace(finding, symptoms=[symptom])
            # The many requests of a repeated failure can overlap, and so run into a known race.
            races = (
                {("race", finding.recording.request.name)} if finding.trial.is_repeated else set()
            )
            related = (
                g for g in groups if g.outcome == outcome and g.suspects & (suspects | races)
            )
            if group := next(related, None):
                group.suspects |= suspects
                group.findings.append(part)
            else:
                groups.append(_Group(outcome, suspects, [part]))
    merged: dict[tuple[Trial, ...], Finding] = {}
    for group in groups:
        first = group.findings[0]
        trials = tuple(finding.trial for finding in group.findings)
        # Symptoms that always appear together have one cause.
        if trials in merged:
            merged[trials].symptoms += first.symptoms
        else:
            merged[trials] = replace(first, similar=list(trials[1:]))
    return list(merged.values())


def _suspects(finding: Finding, symptom: Symptom) -> set[Hashable]:
    trial = finding.trial
    attempt = finding.attempt
    step = trial.then.step if trial.then and trial.then.step else trial.step
    if symptom.kind == CRASH:
        return {(symptom.subject, step.call[:2] if step else trial.subject)}
    if symptom.kind == STUCK:
        return {(trial.request, trial.subject)}
    if symptom.subject:
        return {symptom.subject}
    if trial.is_overlap:
        rival = trial.then.request if trial.then else ""
        return {("race", name) for name in (finding.recording.request.name, rival) if name}
    suspects: set[Hashable] = {trial._replace(then=None)}
    if repeated := _repeated_calls(attempt, finding.recording):
        return suspects | {("repeated", call) for call in repeated}
    if step is None:
        return {trial.subject}
    # A text without the ID may be the same for every bug, so it cannot link the failures of different calls.
    is_specific = bool(excerpts_of(symptom.text, attempt.ids))
    if attempt.response and is_specific and step is trial.step and not step.is_late:
        return suspects | {("unfinished", trial.request)}
    return suspects | {("mishandled", _outermost_error(step.call, attempt))}


def _repeated_calls(attempt: Attempt, recording: Recording) -> set[Call]:
    """Return the calls that took effect more often than usual."""
    usual = Counter(step.call for step in recording.steps if not step.is_preparation)
    arrived = Counter(s.call for s in attempt.steps if s.has_arrived and s.call in usual)
    return set(arrived - usual)


def _outermost_error(call: Call, attempt: Attempt) -> Call:
    """Follow a failure through the services that passed it on, to the call whose caller did not."""
    errors = {s.call.callee: s.call for s in attempt.steps if s.sighting.exchange.is_error}
    while call.caller in errors:
        call = errors.pop(call.caller)
    return call
