"""Complete one attempt: apply its failure, bring the application back, and check the data."""

import asyncio
import contextlib

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration.attempts import (
    CRASH,
    HANG,
    STORM,
    STUCK,
    Attempt,
    Recording,
    Symptom,
)
from nomadpy.chaos.exploration.execution.deployment import Deployment
from nomadpy.chaos.exploration.execution.runner import Runner
from nomadpy.chaos.exploration.trials import KILL, KILL_BEFORE, Trial
from nomadpy.models.faults import VOLUME_FULL
from nomadpy.runtime.clock import SystemClock

_PROMPT_RECOVERY_S = 5.0
_POLL_S = 0.25
_CLOCK = SystemClock()


class Attempter:
    """Adds each attempt to the deployment's exploration. Methods raise CliError."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._exploration = deployment.exploration
        self._agenda = deployment.agenda
        self._runner = Runner(deployment.sender, self._exploration.recordings)
        self.latest: dict[Trial, Attempt] = {}
        """Each trial's last attempt in which the failure happened."""
        self.first_trials: dict[tuple[str, str], Trial] = {}
        """The first trial that showed a hang or a retry storm, by that kind and its link."""
        self.awaits_recovery = self._exploration.is_replay
        """Whether the application gets the whole recovery timeout, so that it can be accused of not recovering."""
        self.is_unsteady = False
        """Whether requests have failed without any fault, even after a restart."""
        self.last_injection_s = 0.0

    async def attempt(
        self, trial: Trial, *, is_evidence: bool, idle_s: float = 0.0, is_cold: bool = False
    ) -> Attempt:
        """Try a failure, bring the application back, and check its data.

        idle_s: how long the data gets to become consistent before the next request, or 0 to skip that check.
        is_cold: whether the other requests have not all been sent yet, so that the data may be incomplete.
        """
        deployment = self._deployment
        exploration = self._exploration
        judge = deployment.judge
        started_s = _CLOCK.monotonic()
        is_patient = is_evidence or judge.needs_quiet
        was_masked = judge.is_masked and not judge.may_hide_kinds
        attempt = await self._apply(trial, is_patient=is_patient, is_evidence=is_evidence)
        stale = None
        if idle_s and attempt.is_injected and not (trial.is_repeated or is_cold):
            # The checks must not meet the failure.
            await deployment.relays.begin()
            stale = await judge.await_consistency(attempt, idle_s)
        usual = exploration.recordings[exploration.recordings[trial.request].request.name]
        is_prompt = await self._recover(usual, attempt, is_patient=is_patient or bool(stale))
        # If the recovery replaced the preview, the attempt has been judged, and its data is gone.
        if judge is deployment.judge:
            if is_cold:
                await self._send_others(usual, attempt)
            elif stale and is_prompt and await self._is_repaired_by_requests(usual, attempt):
                attempt.stale = stale
            if is_evidence and (exploration.is_replay or exploration.has_crashes):
                await asyncio.sleep(deployment.scope.settle_s)
            await asyncio.gather(judge.observe(attempt), deployment.note_crashes(attempt))
        self._drop_known_symptoms(trial, attempt)
        deployment.last_attempt_s = _CLOCK.monotonic()
        if attempt.is_injected:
            self.last_injection_s = deployment.last_attempt_s
            self.latest[trial] = attempt
        if not exploration.is_basic(trial):
            self._agenda.charge(deployment.last_attempt_s - started_s)
        exploration.attempts.append(attempt)
        exploration.masked_attempts += was_masked
        return attempt

    def has_damage(self, trial: Trial) -> bool:
        """Return whether the latest attempt at a trial has left the data wrong, as far as is known."""
        attempt = self.latest.get(trial)
        symptoms = [*attempt.symptoms, *self._deployment.judge.symptoms(attempt)] if attempt else []
        return any(not symptom.subject and symptom.kind != STUCK for symptom in symptoms)

    async def _apply(self, trial: Trial, *, is_patient: bool, is_evidence: bool) -> Attempt:
        """Send the trial's requests with its failure, and wait for the services that this stopped."""
        deployment = self._deployment
        recording = self._exploration.recordings[trial.request]
        losses = deployment.relays.losses
        attempt = await self._runner.run(
            recording, trial, is_patient=is_patient, is_evidence=is_evidence
        )
        if trial.failure in (KILL, KILL_BEFORE, VOLUME_FULL):
            await asyncio.sleep(_POLL_S)
            await deployment.await_start()
        elif deployment.relays.losses > losses:
            # A relay that ends takes its connections with it, which is a second fault, unless a crash ended it.
            await asyncio.sleep(deployment.scope.settle_s)
            attempt.is_injected &= await deployment.note_crashes(attempt)
        return attempt

    async def _is_repaired_by_requests(self, recording: Recording, attempt: Attempt) -> bool:
        """The attempt's own request has been sent again by now, but a stale cache may need another one, such as a write."""
        if not await self._deployment.judge.await_consistency(attempt, 0):
            return True
        if len(self._deployment.scope.requests) == 1:
            return False
        await self._send_others(recording, attempt)
        return not await self._deployment.judge.await_consistency(attempt, 0)

    async def _send_others(self, recording: Recording, attempt: Attempt) -> None:
        for other in self._exploration.usual_recordings():
            if other is not recording:
                await self._deployment.works(other, attempt)

    async def _recover(self, recording: Recording, attempt: Attempt, *, is_patient: bool) -> bool:
        """Return whether the application recovers soon, and otherwise restart it. Only a later attempt waits long enough to accuse it."""
        trial, timeout_s = attempt.trial, self._deployment.scope.settings.recovery_timeout_s
        assert trial is not None
        with_workers = is_patient or trial.is_repeated or bool(trial.step and trial.step.is_late)
        patience_s = timeout_s if self.awaits_recovery else min(_PROMPT_RECOVERY_S, timeout_s)
        stuck = await self._deployment.recovery.find_stuck(
            recording, attempt, patience_s, with_workers=with_workers, is_strict=trial.is_repeated
        )
        if stuck is None:
            return True
        if await self._deployment.note_crashes(attempt):
            # The restart delay is not the application's doing.
            crashed = next(s.subject for s in attempt.symptoms if s.kind == CRASH)
            await self._repair(recording, attempt, crashed)
            return False
        if not self.awaits_recovery:
            self._exploration.slow_recoveries[trial] = stuck
        await self._repair(recording, attempt, stuck)
        if self.awaits_recovery and await self._is_steady(recording):
            text = f"{stuck or 'the application'} did not work again within {timeout_s:g}s"
            attempt.symptoms.append(Symptom(STUCK, text, stuck))
        return False

    async def _is_steady(self, recording: Recording) -> bool:
        """A failure is to blame only if the application works steadily once it has been restarted."""
        control = Attempt(None)
        stuck = await self._deployment.recovery.find_stuck(
            recording, control, _PROMPT_RECOVERY_S, with_workers=True, is_strict=True
        )
        if stuck is not None:
            self._exploration.error = (
                f"Cannot tell whether the application recovers, because {recording.name} also fails "
                "without any fault after a restart. This machine or the nodes may be overloaded."
            )
            self.is_unsteady = True
        return stuck is None

    async def _repair(self, recording: Recording, attempt: Attempt, stuck: str) -> None:
        callers = sorted({step.call.caller for step in recording.steps})
        for services in ([stuck] if stuck else [], callers):
            if services:
                with contextlib.suppress(CliError):
                    await self._deployment.restart(services)
                    if await self._deployment.works(recording, attempt):
                        return
        await self._deployment.judge.observe(attempt)
        await self._deployment.redeploy()
        if not await self._deployment.works(recording, Attempt(None)):
            raise CliError(
                f"Cannot continue, because {recording.name} does not finish on a new preview without any fault. "
                "If this machine or the nodes are busy, raise -timeout."
            )

    def _drop_known_symptoms(self, trial: Trial, attempt: Attempt) -> None:
        """Report a hang or a storm once for each link, however many of its calls show it."""
        attempt.symptoms = [
            symptom
            for symptom in attempt.symptoms
            if symptom.kind not in (HANG, STORM)
            or self.first_trials.setdefault((symptom.kind, symptom.subject), trial) == trial
            or self._deployment.scope.replays
        ]
