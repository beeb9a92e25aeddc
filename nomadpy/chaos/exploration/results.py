"""What an exploration did, and the findings that follow from it. Pure."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace

from nomadpy.chaos.exploration.agenda import rank_of
from nomadpy.chaos.exploration.attempts import (
    CRASH,
    HANG,
    STALE,
    STAMPEDED,
    STUCK,
    Attempt,
    Recording,
    Symptom,
)
from nomadpy.chaos.exploration.calls import Call
from nomadpy.chaos.exploration.causes import Finding, by_cause
from nomadpy.chaos.exploration.trials import Omission, Trial

_PREDECESSORS = 2


@dataclass
class Exploration:
    """The record of an exploration.

    trials: those that were planned. damage: every crash and problem with the data, whatever caused it. masked_attempts: how many began
    while the invariant was already failing. error: why it ended early. suspects: the attempts whose damage
    had not been judged by then. slow_recoveries: the service that was restarted after each of these trials, which
    have not been repeated with the whole recovery timeout. skipped: why each of these trials was left out.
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
    skipped: dict[Trial, str] = field(default_factory=dict)

    @property
    def has_crashes(self) -> bool:
        """Whether any service has crashed."""
        return any(symptom.kind == CRASH for symptom in self.damage)

    def add_recording(self, recording: Recording) -> None:
        """Keep a request's calls."""
        name = recording.name
        self.recordings[name] = recording
        reason = "the request does not make this call every time"
        steps = (step for step in recording.varying if step not in recording.misses)
        self.omissions += [Omission(name, str(step), (), reason) for step in steps]

    def usual_recordings(self) -> list[Recording]:
        """Return the recording of each request on its own."""
        return [recording for recording in self.recordings.values() if not recording.prelude]

    def is_basic(self, trial: Trial) -> bool:
        """Return whether a trial is a single failure of a call that its request always makes. A verdict needs all of those."""
        if trial.then or trial.resends or trial.is_overlap:
            return False
        return trial.step not in self.recordings[trial.request].misses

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
            reason = (
                "the request did not make the call again"
                if trial in missed
                else "the run ended first"
            )
            subject, failure = trial.cell
            omissions.append(
                Omission(trial.request, subject, (failure,), self.skipped.get(trial, reason))
            )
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
        """Return what happened twice, with one finding for each cause. In a replay, return what happened at all."""
        findings = self.confirmed()
        if not self.is_replay:
            # The most likely trial stands for its cause.
            findings = by_cause(sorted(findings, key=lambda finding: rank_of(finding.trial)))
        return sorted(findings, key=lambda finding: finding.is_warning)

    def findings_so_far(self, data_symptoms: Callable[[Attempt], list[Symptom]]) -> list[Finding]:
        """Return the findings as they would be if the current damage to the data were final."""
        attempts = [replace(a, symptoms=a.symptoms + data_symptoms(a)) for a in self.attempts]
        return replace(self, attempts=attempts).findings()

    def unconfirmed(self) -> list[Finding]:
        """Return what happened only once, unless a finding explains it."""
        confirmed = self.confirmed()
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

    def confirmed(self) -> list[Finding]:
        """Return a finding for each trial that has one."""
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
    # An attempt shows these only after another has suggested them, or with a control of its own.
    kinds.update(kinds.keys() & {STUCK, STALE, STAMPEDED})
    return kinds
