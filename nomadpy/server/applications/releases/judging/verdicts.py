"""Judge a release by its observations.

A release fails for a fact about its instances, or because they do worse than old ones at the same time. Only a service
whose versions cannot overlap fails for a symptom alone.
"""

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from nomadpy.models.stacks.observations import Observation
from nomadpy.models.stacks.ports import describe_closed
from nomadpy.models.stacks.release import (
    Baseline,
    ReleaseEvidence,
    ReleaseFailure,
    Verdict,
)
from nomadpy.models.stacks.trial import Trial
from nomadpy.models.stacks.verdict import MAX_CRASHES
from nomadpy.models.stacks.watch import DOUBT_S, QUIET_S
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.judging.caveats import blind_spots, slowness
from nomadpy.server.applications.releases.judging.experiment import Experiment
from nomadpy.server.applications.releases.judging.symptoms import Symptom, Symptoms
from nomadpy.server.applications.releases.judging.trials import TrialJudge

OUTAGE_NOTE = "For a while, an instance of the last good release failed too, so the cause of those errors was probably outside this release."
_MAX_GAP_S = 30
"""A longer time between two observations, such as one without a leader, counts only as this much."""
_MAX_WATCHED_GAP_S = 8
"""Toward the length of the watch, it counts only as this much, which is the longest regular interval."""
_RECOVERY_S = 30
"""How long errors are put down to other trouble after it has ended."""
_RETRY_S = 45
"""The pause between experiments, which are repeated because an outage can hide a bad release."""
_CONFIRM_S = 45
"""How soon a path must fail again without the control that seemed to help it."""
_PERSISTENT_S = 35
"""A symptom that never lasts gets an experiment once it has added up to this. One stray error is forgotten sooner."""
_WARM_UP_S = 15
"""How long caches get to fill before latencies count."""


class Judgment(NamedTuple):
    """What a release's observations show so far."""

    verdict: Verdict | None = None
    failure: ReleaseFailure | None = None
    doubt: str | None = None
    """What is suspicious now, or why the verdict is unknown."""
    needs_control: bool = False
    trials: Mapping[str, Trial] = frozendict()
    notes: tuple[str, ...] = ()
    slowness: str | None = None


def judge(evidence: ReleaseEvidence) -> Judgment:
    """Return the first verdict that the observations reach. Later ones cannot change it."""
    state = Judge(evidence)
    for observation in evidence.observations:
        state.add(observation)
    return state.judgment


class Judge:
    """The state of `judge` between two observations."""

    def __init__(self, evidence: ReleaseEvidence) -> None:
        self.judgment = Judgment(trials=evidence.trials)
        self._watch = _Watch(evidence.baseline, evidence.release.checked_urls)
        self._trials: dict[str, TrialJudge] = {}
        for job_id, trial in evidence.trials.items():
            self._trials[job_id] = TrialJudge(job_id, trial, self._trials)

    def add(self, observation: Observation) -> None:
        """Update `judgment`, unless it has a verdict."""
        if self.judgment.verdict:
            return
        judgment = Judgment() if observation.stage == "trial" else self._watch.add(observation)
        for job_id in observation.trials:
            if reason := self._trials[job_id].add(observation):
                failure = ReleaseFailure(cause="requests", reason=reason, job_id=job_id)
                judgment = Judgment("fail", failure)
        if judgment.failure:
            self._watch.notes.pop(OUTAGE_NOTE, None)
        notes = (trial.note for trial in self._trials.values() if trial.note)
        self.judgment = judgment._replace(
            trials={job_id: trial.trial for job_id, trial in self._trials.items()},
            notes=(*notes, *self._watch.notes),
        )


class _Watch:
    """Follows the observations after the trials. Its clock runs only while the leader observes."""

    def __init__(self, baseline: Baseline, checked_urls: Sequence[str]) -> None:
        self.notes: dict[str, None] = {}
        self._baseline = baseline
        self._checked_urls = checked_urls
        self._symptoms = Symptoms(baseline)
        self._crashes: dict[str, set[int]] = defaultdict(set)
        self._seen: list[Observation] = []
        self._warm: list[Observation] = []
        self._now_s = self._deadline_s = self._watched_s = 0.0
        self._quiet_after_s = self._excused_until_s = self._retry_s = self._helped_until_s = 0.0
        self._symptom_s = 0.0
        self._concern = self._excuse = ""
        self._experiment: Experiment | None = None
        self._helped_path: str | None = None

    def add(self, observation: Observation) -> Judgment:
        step_s = self._advance_clock(observation)
        if excuse := observation.disturbance or observation.stopped:
            self._excuse, self._excused_until_s = excuse, self._now_s + _RECOVERY_S
        symptom = self._symptoms.add(observation, self._now_s)
        if symptom and not (observation.unhealthy or self._experiment):
            self._symptom_s += step_s
        if observation.is_blind:
            symptom = Symptom("no node could check the stack's URLs")
        if failure := self._fact(observation):
            return Judgment("fail", failure)
        if reason := self._blame(observation, symptom):
            return Judgment("fail", ReleaseFailure(cause="requests", reason=reason))
        if symptom and symptom.is_lasting:
            self._suspect(symptom.text, QUIET_S)
        doubt = symptom.text if symptom else None
        if self._experiment:
            doubt = self._experiment.symptom.text
        is_quiet = not doubt and self._now_s >= self._quiet_after_s
        if is_quiet and self._watched_s >= observation.watch_s:
            self.notes |= dict.fromkeys(blind_spots(self._baseline, self._checked_urls, self._seen))
            return Judgment("pass", slowness=slowness(self._baseline, self._warm))
        if self._now_s >= self._deadline_s and not is_quiet:
            while_excused = f", while {self._excuse}" if self._is_excused else ""
            return Judgment("unknown", doubt=f"{doubt or self._concern}{while_excused}")
        return Judgment(doubt=doubt, needs_control=self._experiment is not None)

    @property
    def _is_excused(self) -> bool:
        return self._now_s < self._excused_until_s

    def _advance_clock(self, observation: Observation) -> float:
        """Return the seconds since the previous observation."""
        previous = self._seen[-1] if self._seen else observation
        self._seen.append(observation)
        step_s = min(max(observation.time - previous.time, 0) / SECOND, _MAX_GAP_S)
        self._now_s += step_s
        if previous is observation or previous.stage == "rollout":
            self._deadline_s = self._now_s + observation.watch_s + DOUBT_S
        if previous.stage == "watch" and not observation.is_blind:
            self._watched_s += min(step_s, _MAX_WATCHED_GAP_S)
        if self._watched_s > _WARM_UP_S:
            self._warm.append(observation)
        return step_s

    def _suspect(self, concern: str, quiet_s: float) -> None:
        self._concern = concern
        self._quiet_after_s = max(self._quiet_after_s, self._now_s + quiet_s)

    def _fact(self, observation: Observation) -> ReleaseFailure | None:
        """Return a failure that needs no comparison with old instances."""
        for job_id, ports in observation.closed_ports.items():
            reason = describe_closed(job_id, list(ports))
            return ReleaseFailure(cause="service", reason=reason, job_id=job_id)
        for crash in observation.crashes:
            # A task that crashes once in a quiet period needs longer than that to do it again, because it restarts first.
            self._suspect(f'Job "{crash.job_id}" crashed: {crash.description}', 2 * QUIET_S)
            if not self._is_excused:
                self._crashes[crash.instance].add(crash.time)
            count = len(self._crashes[crash.instance])
            if count >= MAX_CRASHES or (crash.is_final and count):
                times = f" {count} times" if count > 1 else ""
                reason = f'Job "{crash.job_id}" crashed{times}: {crash.description}'
                if crash.job_id in self._baseline.steady_jobs:
                    return ReleaseFailure(cause="service", reason=reason, job_id=crash.job_id)
                # Its previous version crashed too, so a revert may not help, but the release must not pass.
                self._suspect(reason, math.inf)
        return None

    def _blame(self, observation: Observation, symptom: Symptom | None) -> str | None:
        """Return why the release is the cause of its symptom, or start an experiment to find out."""
        if observation.disturbance or (self._is_excused and not self._experiment):
            self._experiment = None
        elif self._experiment and observation.control != "impossible":
            return self._continue(self._experiment, observation, symptom)
        elif symptom and symptom.is_lasting:
            if observation.control == "impossible":
                return None if symptom.is_older else symptom.text
            if symptom.path == self._helped_path and self._now_s < self._helped_until_s:
                return f"{symptom.text}, and it worked only while an old instance ran too"
            if self._now_s >= self._retry_s and observation.control != "needless":
                self._experiment = Experiment(symptom)
        elif symptom and self._symptom_s >= _PERSISTENT_S and observation.control == "none":
            self._symptom_s = 0
            self._experiment = Experiment(symptom)
        else:
            self._experiment = None
        return None

    def _continue(
        self, experiment: Experiment, observation: Observation, symptom: Symptom | None
    ) -> str | None:
        if observation.control == "serving":
            experiment.add(observation, self._now_s, symptom)
        elif symptom is None and observation.control == "none":
            experiment.is_over = True
        elif symptom and symptom.is_lasting and symptom.path:
            experiment.symptom = symptom
        if experiment.has_helped:
            self._helped_path = experiment.symptom.path
            self._helped_until_s = self._retry_s = self._now_s + _CONFIRM_S
        elif experiment.is_over and experiment.is_shared:
            self.notes[OUTAGE_NOTE] = None
            self._retry_s = self._now_s + _RETRY_S
        if experiment.is_over and observation.has_backend_control:
            self._symptoms.forget_partial_failures()
        if experiment.is_over:
            self._experiment = None
            self._symptom_s = 0
            self._suspect(experiment.symptom.text, QUIET_S)
        return experiment.failure
