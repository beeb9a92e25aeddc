"""Attempt a trial until its failure happens, despite circuit breakers and warm caches."""

from collections.abc import Hashable

from nomadpy.chaos.exploration.attempts import Attempt
from nomadpy.chaos.exploration.calls import Call
from nomadpy.chaos.exploration.execution.attempter import Attempter
from nomadpy.chaos.exploration.execution.deployment import Deployment
from nomadpy.chaos.exploration.execution.unmasker import Unmasker
from nomadpy.chaos.exploration.scope import MAX_ATTEMPTS
from nomadpy.chaos.exploration.trials import Trial
from nomadpy.chaos.exploration.violations import shape_of
from nomadpy.runtime.clock import SystemClock

_MAX_COLD_CALLS = 3
"""After this many of a request's cache misses have not recurred, the others are not waited for."""
_CLOCK = SystemClock()


class Injector:
    """Leaves the preview ready for the next trial. Methods raise CliError."""

    def __init__(self, deployment: Deployment, attempter: Attempter, unmasker: Unmasker) -> None:
        self._deployment = deployment
        self._exploration = deployment.exploration
        self._attempter = attempter
        self._unmasker = unmasker
        self._cold_calls: dict[str, set[Call]] = {}
        self._stale_subjects: set[Hashable] = set()
        self.redeployed_for: set[Trial] = set()
        """The trials that have had a new preview, for its empty caches."""

    def is_cold(self, trial: Trial) -> bool:
        """Return whether only a new preview, with its empty caches, makes the trial's call."""
        if trial.step is None or not self._exploration.recordings[trial.request].awaits_miss(
            trial.step
        ):
            return False
        calls = self._cold_calls.get(trial.request, set())
        return trial.step.call in calls or len(calls) >= _MAX_COLD_CALLS

    async def try_failure(self, trial: Trial, *, is_evidence: bool = False) -> Attempt:
        """Try a failure. If the next request seems to repair the data, see whether time alone would have done so."""
        idle_s = max(
            self._deployment.scope.settle_s, 2 * self._exploration.recordings[trial.request].work_s
        )
        attempt = await self.inject(trial, is_evidence=is_evidence, idle_s=idle_s)
        if not attempt.stale:
            return attempt
        subject = trial.request, shape_of(attempt.stale.text) if trial.is_overlap else trial.step
        if subject not in self._stale_subjects:
            idle_s = max(idle_s, self._deployment.scope.patience_s)
            attempt = await self.inject(trial, is_evidence=True, idle_s=idle_s)
        if attempt.stale:
            self._stale_subjects.add(subject)
            attempt.symptoms.append(attempt.stale)
        return attempt

    async def inject(self, trial: Trial, *, is_evidence: bool, idle_s: float) -> Attempt:
        """Attempt a trial until its failure happens. After the previous failure, a circuit breaker may bypass the call."""
        exploration = self._exploration
        if is_cold := self.is_cold(trial):
            self.redeployed_for.add(trial)
            await self._deployment.redeploy(
                until=exploration.recordings[trial.request].request.name
            )
        count = 0
        while True:
            attempt = await self._attempter.attempt(
                trial, is_evidence=is_evidence, idle_s=idle_s, is_cold=is_cold
            )
            count += 1
            if self._deployment.judge.is_masked:
                await self._unmasker.unmask(attempt)
            elif not exploration.is_replay and await self._deployment.judge.spoils_later_requests(
                attempt, self._deployment.scope.patience_s
            ):
                await self._deployment.redeploy()
            if attempt.is_injected:
                return attempt
            if trial.step and exploration.recordings[trial.request].awaits_miss(trial.step):
                self._cold_calls.setdefault(trial.request, set()).add(trial.step.call)
                return attempt
            recovered_s = (
                self._attempter.last_injection_s
                + self._deployment.scope.settings.recovery_timeout_s
            )
            # If only the second call is missing, it may have been a coincidence in the first place.
            has_begun = any(step.sighting.exchange.failure for step in attempt.steps)
            if count >= MAX_ATTEMPTS and (has_begun or _CLOCK.monotonic() > recovered_s):
                return attempt
