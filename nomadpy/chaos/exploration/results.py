"""What an exploration did, and the findings that follow from it. Pure."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from nomadpy.chaos.exploration.attempts import (
    HANG,
    STALE,
    STUCK,
    Attempt,
    Recording,
    Symptom,
    resent,
)
from nomadpy.chaos.exploration.calls import Call
from nomadpy.chaos.exploration.trials import Omission, Trial
from nomadpy.chaos.exploration.violations import shape_of

_PREDECESSORS = 2


@dataclass
class Finding:
    """A failure that the application mishandles. attempt: the last one that showed it. similar: other failures with the same outcome."""

    trial: Trial
    attempt: Attempt
    symptoms: list[Symptom]
    recording: Recording
    similar: list[Trial] = field(default_factory=list)

    @property
    def is_warning(self) -> bool:
        """Whether it is only a missing timeout, which does not damage data."""
        return all(symptom.kind == HANG for symptom in self.symptoms)

    @property
    def reaction(self) -> str:
        """What the application did about the failure, as a clause, or ""."""
        step = self.trial.step
        if self.symptoms[0].subject or (self.trial.is_repeated and step):
            return ""
        retries = resent(self.attempt.steps, self.recording.steps)
        if outer := [call for call in retries if step and call.callee == step.call.caller]:
            return f"{outer[0].caller} sent {outer[0].label} again"
        if step and step.call in retries and step.id_place != "reply":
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
class Exploration:
    """The record of an exploration.

    trials: those that were planned. damage: every problem with the data, whatever caused it. masked_attempts: how many began
    while the invariant was already failing. error: why it ended early. suspects: the attempts whose damage
    had not been judged by then. slow_recoveries: the service that was restarted after each of these trials, which
    have not been repeated with the whole recovery timeout.
    """

    is_replay: bool = False
    is_complete: bool = False
    recordings: dict[str, Recording] = field(default_factory=dict)
    background: list[Call] = field(default_factory=list)
    trials: list[Trial] = field(default_factory=list)
    attempts: list[Attempt] = field(default_factory=list)
    omissions: list[Omission] = field(default_factory=list)
    damage: list[Symptom] = field(default_factory=list)
    masked_attempts: int = 0
    error: str = ""
    suspects: list[Attempt] = field(default_factory=list)
    slow_recoveries: dict[Trial, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    _skipped: dict[Trial, str] = field(default_factory=dict)

    def add_recording(self, recording: Recording) -> None:
        """Keep a request's calls."""
        name = recording.request.name
        self.recordings[name] = recording
        reason = "the request does not make this call every time"
        self.omissions += [Omission(name, str(step), (), reason) for step in recording.varying]

    def add_cold_calls(self, calls_by_request: Mapping[str, set[Call]]) -> None:
        """Note the calls that the requests made while they warmed up, and that no recording has."""
        known = set(self.background)
        for recording in self.recordings.values():
            known.update(step.call for step in (*recording.steps, *recording.varying))
        reason = "only the first requests made this call, as on a cache miss"
        for name, calls in calls_by_request.items():
            self.omissions += [
                Omission(name, str(call), (), reason) for call in sorted(calls - known)
            ]

    def skip(self, trial: Trial, reason: str) -> None:
        """Note that a planned trial was left out."""
        self._skipped[trial] = reason

    def discard_clean_attempts(self, start: int) -> list[Trial]:
        """Forget the attempts from `start` on that have no symptom, and return those of their trials that have no other attempt."""
        later = self.attempts[start:]
        self.attempts[start:] = [attempt for attempt in later if attempt.symptoms]
        tried = self.tried()
        return list(dict.fromkeys(a.trial for a in later if a.trial and a.trial not in tried))

    def missed(self) -> set[Trial]:
        """Return the trials that were attempted, but whose call did not happen."""
        return {attempt.trial for attempt in self.attempts if attempt.trial} - self.tried().keys()

    def tried(self) -> dict[Trial, list[Attempt]]:
        """Return the attempts in which the failure really happened."""
        tried: dict[Trial, list[Attempt]] = {}
        for attempt in self.attempts:
            if attempt.trial and attempt.is_injected:
                tried.setdefault(attempt.trial, []).append(attempt)
        return tried

    def untried(self) -> list[Omission]:
        """Return everything that was left out, on purpose or not."""
        tried = self.tried()
        missed = self.missed()
        omissions = list(self.omissions)
        for trial in (trial for trial in self.trials if trial not in tried):
            reason = self._skipped.get(trial, "the run ended first")
            if trial in missed:
                reason = "the request did not make the call again"
            subject = str(trial.step or trial.service)
            omissions.append(Omission(trial.request, subject, (trial.failure,), reason))
        return omissions

    def unconfirmed_trials(
        self, data_symptoms: Callable[[Attempt], list[Symptom]], max_attempts: int
    ) -> list[Trial]:
        """Return the trials that are worth repeating. Hangs come last, so that the data's repairs can overlap them."""
        suspects = {}
        for trial, attempts in self.tried().items():
            kinds = _kinds(attempt.symptoms + data_symptoms(attempt) for attempt in attempts)
            if len(attempts) < max_attempts and 1 in kinds.values():
                suspects[trial] = HANG in kinds
        return sorted(suspects, key=suspects.__getitem__)

    def predecessors(self, trials: Sequence[Trial]) -> list[Trial]:
        """Return the trials that ran only once, and just before one of these."""
        tried = self.tried()
        order = list(tried)
        nearby = (
            earlier
            for trial in trials
            for earlier in order[max(0, order.index(trial) - _PREDECESSORS) : order.index(trial)]
        )
        return [t for t in dict.fromkeys(nearby) if len(tried[t]) == 1 and t not in trials]

    def findings(self) -> list[Finding]:
        """Return what happened twice, or once in a replay. Failures of one call with the same outcome share a finding."""
        groups: dict[object, Finding] = {}
        for finding in self._findings():
            trial = finding.trial
            outcome = tuple((s.kind, shape_of(s.text)) for s in finding.symptoms)
            was_resent = finding.reaction.endswith("again")
            key = trial.request, trial.step or trial.service, outcome, was_resent
            if groups.setdefault(trial if self.is_replay else key, finding) is not finding:
                groups[key].similar.append(trial)
        return sorted(groups.values(), key=lambda finding: finding.is_warning)

    def unconfirmed(self) -> list[Finding]:
        """Return what happened only once, unless a finding explains it."""
        confirmed = self._findings()
        explained = {(s.kind, s.subject or f.trial) for f in confirmed for s in f.symptoms}
        unconfirmed = []
        for trial, attempts in self.tried().items():
            for attempt in attempts:
                rest = [
                    s for s in attempt.symptoms if (s.kind, s.subject or trial) not in explained
                ]
                if rest:
                    unconfirmed.append(
                        Finding(trial, attempt, rest, self.recordings[trial.request])
                    )
                    break
        return unconfirmed

    def _findings(self) -> list[Finding]:
        min_sightings = 1 if self.is_replay else 2
        findings = []
        for trial, attempts in self.tried().items():
            counts = _kinds(attempt.symptoms for attempt in attempts)
            for attempt in reversed(attempts):
                if symptoms := [s for s in attempt.symptoms if counts[s.kind] >= min_sightings]:
                    recording = self.recordings[trial.request]
                    findings.append(Finding(trial, attempt, symptoms, recording))
                    break
        return findings


def _kinds(symptom_lists: Iterable[Sequence[Symptom]]) -> Counter[str]:
    """Count the attempts that had each kind of symptom."""
    kinds = Counter(kind for symptoms in symptom_lists for kind in {s.kind for s in symptoms})
    # An attempt waits long enough to show these only after another one has not recovered promptly.
    kinds.update(kinds.keys() & {STUCK, STALE})
    return kinds
