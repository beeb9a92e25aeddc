"""Run an exploration: record each request, try each failure, repeat the suspicious ones, and keep the preview usable."""

import asyncio
import contextlib
import math
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.experiment.run import Settings
from nomadpy.chaos.exploration.attempts import (
    HANG,
    STORM,
    STUCK,
    Attempt,
    Recording,
    Symptom,
)
from nomadpy.chaos.exploration.calls import Step
from nomadpy.chaos.exploration.judge import Judge
from nomadpy.chaos.exploration.preview import Preview
from nomadpy.chaos.exploration.relays import Relays
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.results import Exploration
from nomadpy.chaos.exploration.runner import Runner
from nomadpy.chaos.exploration.trials import (
    KILL,
    KILL_BEFORE,
    Omission,
    Trial,
    plan_trials,
)
from nomadpy.faults.relay.messages import NO_REPLY
from nomadpy.models.faults import VOLUME_FULL
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import counted

MAX_TRIALS = 5000
MAX_ATTEMPTS = 3
"""A trial is repeated until it has shown a symptom twice, up to this many attempts in all."""
_START_S = 120.0
_PROMPT_RECOVERY_S = 5.0
_WARM_UP = 3
_POLL_S = 0.25
_CLOCK = SystemClock()


@dataclass(frozen=True, kw_only=True)
class Scope:
    """What to explore, and how long to wait.

    replays: the failures and subjects to try instead of all. settle_s: the longest pause in a request's background work.
    patience_s: how long background work gets to repair the data. time_limit_s: when to start no more trials, or 0.
    """

    requests: Sequence[Request]
    settings: Settings
    setup: Request | None = None
    replays: Sequence[tuple[str, str]] = ()
    with_kills: bool = False
    timeout_s: float
    settle_s: float
    patience_s: float
    time_limit_s: float = 0.0


class Explorer:
    """`exploration` is usable at any time, also after an error or a cancellation.

    activity: what it is doing now. report: receives the milestones.
    """

    def __init__(self, scope: Scope, preview: Preview) -> None:
        self._scope = scope
        self._preview = preview
        self.report: Callable[[str], object] = lambda _: None
        self._relays = Relays(preview)
        self._runner = Runner(preview, self._relays, scope.timeout_s)
        self._judge = self._new_judge()
        self._listeners: dict[str, int] = {}
        self._first_trials: dict[tuple[str, str], Trial] = {}
        self._is_invariant_informative: bool | None = None
        self._stale_steps: set[tuple[str, Step | None]] = set()
        self._late_damage_s = max(scope.settle_s, scope.patience_s / 3)
        self._last_attempt_s = 0.0
        self._last_injection_s = 0.0
        self._deadline_s = math.inf
        self._awaits_recovery = bool(scope.replays)
        self.activity = "Starting the relays"
        self.exploration = Exploration(is_replay=bool(scope.replays))

    async def run(self) -> None:
        """Explore. Raises CliError if there can be no verdict."""
        try:
            await self._attach()
            await self._record()
            await self._try_all()
            if not self._scope.replays:
                await self._repeat_suspects()
                await self._retry_hidden()
                await self._confirm_slow_recoveries()
            await self._conclude()
            self.exploration.is_complete = not self.exploration.error
        finally:
            self.exploration.suspects = self._judge.suspects()
            self._preview.halt.set()
            self._relays.close()

    def _new_judge(self) -> Judge:
        return Judge(self._scope.settings.ledger, self._scope.settings.invariant)

    async def _attach(self) -> None:
        """Prepare a new preview. Services whose connections had to be reset restart, so that no request meets a dead one."""
        reset = await self._relays.attach()
        await self._relays.begin()
        self._listeners = dict(self._relays.listeners.values())
        if reset:
            await self._restart(sorted(reset))
        if self._scope.setup:
            self.activity = "Running -setup"
            if failure := await self._scope.setup.send(0):
                raise CliError(f"-setup failed ({failure}), so nothing was tried.")

    async def _restart(self, services: Sequence[str]) -> None:
        self.activity = f"Restarting {', '.join(services)}"
        await asyncio.to_thread(self._preview.restart, services)
        if problem := await self._await_start(_START_S):
            raise CliError(f"The preview did not work after a restart: {problem}")

    async def _await_start(self, timeout_s: float) -> str:
        """Wait until every service runs and listens on its usual ports. Return the problem that remains, or ""."""
        deadline_s = _CLOCK.monotonic() + timeout_s
        if problem := await asyncio.to_thread(self._preview.await_health, timeout_s):
            return problem
        await self._relays.reattach()
        while _CLOCK.monotonic() < deadline_s:
            await self._relays.begin()
            current = self._relays.listeners.values()
            if all(count >= self._listeners.get(service, 0) for service, count in current):
                break
            await asyncio.sleep(_POLL_S)
        return ""

    async def _record(self) -> None:
        scope, baseline = self._scope, Attempt(None)
        self.activity = "Checking the requests without faults"
        cold_calls = {}
        for request in scope.requests:
            await self._relays.begin()
            await self._warm_up(request, baseline)
            cold_calls[request.name] = {seen.call for seen in self._relays.sightings.values()}
        await self._judge.observe(baseline)
        started_s = _CLOCK.monotonic()
        await self._require_clean_data()
        # A slow worker shows in the time that its writes take to appear.
        quiet_s = max(scope.settle_s, 2 * (_CLOCK.monotonic() - started_s))
        self.activity = "Watching the idle application"
        await asyncio.sleep(scope.settle_s)
        await self._runner.watch_idle(2 * quiet_s)
        for request in scope.requests:
            self.activity = f"Recording {request.name}"
            baseline = Attempt(None)
            recording = await self._runner.record(request, baseline, quiet_s)
            await self._judge.observe(baseline)
            self.exploration.add_recording(recording)
            self.report(f"{request.name} makes {counted(len(recording.steps), 'call')}.")
        await self._require_clean_data()
        self.exploration.background = sorted(self._runner.background)
        self.exploration.add_cold_calls(cold_calls)

    async def _warm_up(self, request: Request, baseline: Attempt) -> None:
        """A service without a health check may still be starting, but a rejected request will not get better."""
        deadline_s = _CLOCK.monotonic() + self._scope.settings.recovery_timeout_s
        successes = 0
        while successes < _WARM_UP:
            failure = await self._runner.send(request, baseline)
            successes = 0 if failure else successes + 1
            if failure and (failure.startswith("status 4") or _CLOCK.monotonic() > deadline_s):
                raise CliError(
                    f"{request.name} failed before any fault was injected ({failure}). It must succeed every time. "
                    "If it needs a login, add -header or -cookie, and for an outside dependency -allow-outside."
                )
            if failure:
                await asyncio.sleep(_POLL_S)

    async def _require_clean_data(self) -> None:
        if await self._judge.await_repair(self._scope.patience_s):
            return
        if self._judge.error:
            raise CliError(f"-verify failed before any fault was injected ({self._judge.error}).")
        problems = ", and ".join(dict.fromkeys(s.text for s in self._judge.all_symptoms()))
        raise CliError(
            f"Before any fault was injected, {problems}. -write must store $CHAOS_ID, -verify must print "
            "one stored ID per line, and -invariant must succeed."
        )

    async def _plan(self) -> list[Trial]:
        scope, trials = self._scope, list[Trial]()
        obstacles = await asyncio.to_thread(self._preview.volume_obstacles)
        for name, recording in self.exploration.recordings.items():
            if scope.replays:
                trials += _replays(scope.replays, recording, obstacles)
                continue
            planned, omissions = plan_trials(name, recording.steps, with_kills=scope.with_kills)
            trials += planned
            self.exploration.omissions += omissions
        if scope.replays:
            self._require_replays(trials)
            return trials
        # These come last, because a database may take long to recover from one.
        for name, recording in self.exploration.recordings.items():
            trials += self._volume_trials(name, recording, obstacles)
        if len(trials) > MAX_TRIALS:
            raise CliError(
                f"The requests have {len(trials)} failures to try, but the limit is {MAX_TRIALS}. Explore fewer at a time."
            )
        return trials

    def _volume_trials(
        self, name: str, recording: Recording, obstacles: dict[str, str]
    ) -> list[Trial]:
        involved = {recording.request.entry}
        involved.update(service for step in recording.steps for service in step.call[:2])
        trials = []
        for service in sorted(involved & obstacles.keys()):
            if reason := obstacles[service]:
                self.exploration.omissions.append(Omission(name, service, (VOLUME_FULL,), reason))
            else:
                trials.append(Trial(name, VOLUME_FULL, service=service))
        return trials

    def _require_replays(self, trials: Sequence[Trial]) -> None:
        planned = {trial.spec for trial in trials}
        for failure, subject in self._scope.replays:
            if f"{failure}={subject}" not in planned:
                steps = (step for r in self.exploration.recordings.values() for step in r.steps)
                calls = "; ".join(dict.fromkeys(map(str, steps))) or "none"
                raise CliError(
                    f'Cannot replay "{failure}={subject}", because no request makes that call or uses that volume. '
                    f"The calls are: {calls}"
                )

    async def _try_all(self) -> None:
        self.exploration.trials = await self._plan()
        self._deadline_s = _CLOCK.monotonic() + (self._scope.time_limit_s or math.inf)
        await self._try_each(self.exploration.trials)

    async def _try_each(self, trials: Sequence[Trial]) -> None:
        for number, trial in enumerate(trials, 1):
            if _CLOCK.monotonic() > self._deadline_s:
                self.exploration.error = (
                    f"The time limit left out {len(trials) - number + 1} of {len(trials)} failures."
                )
                break
            if reason := self._reason_to_skip(trial):
                self.exploration.skip(trial, reason)
                continue
            self.activity = f"Failure {number} of {len(trials)}: {trial.spec}"
            await (self._replay(trial) if self._scope.replays else self._try(trial))

    async def _replay(self, trial: Trial) -> None:
        """Repeat the failure, because damage can take more than one, as when two requests fall back to the same default."""
        for _ in range(1 if trial.is_repeated else MAX_ATTEMPTS):
            attempt = await self._try(trial, is_evidence=True)
            if attempt.symptoms or not attempt.is_injected:
                return

    def _reason_to_skip(self, trial: Trial) -> str:
        if trial.step is None or self._scope.replays:
            return ""
        call = trial.step.call
        if (
            trial.failure == NO_REPLY
            and (HANG, f"{call.caller}/{call.callee}") in self._first_trials
        ):
            return f"{call.caller} already hung on another call to {call.callee}"
        return ""

    async def _try(self, trial: Trial, *, is_evidence: bool = False) -> Attempt:
        """Try a failure. If the next request seems to repair the data, see whether time alone would have done so."""
        attempt = await self._inject(trial, is_evidence=is_evidence, idle_s=self._scope.settle_s)
        subject = trial.request, trial.step
        if attempt.stale and subject not in self._stale_steps:
            attempt = await self._inject(trial, is_evidence=True, idle_s=self._scope.patience_s)
        if attempt.stale:
            self._stale_steps.add(subject)
            attempt.symptoms.append(attempt.stale)
        return attempt

    async def _inject(self, trial: Trial, *, is_evidence: bool, idle_s: float) -> Attempt:
        """Attempt a trial until its failure happens. After the previous failure, a circuit breaker may bypass the call."""
        count = 0
        while True:
            attempt = await self._attempt(trial, is_evidence=is_evidence, idle_s=idle_s)
            count += 1
            if self._judge.is_masked:
                await self._unmask(attempt)
            recovered_s = self._last_injection_s + self._scope.settings.recovery_timeout_s
            if attempt.is_injected or (count >= MAX_ATTEMPTS and _CLOCK.monotonic() > recovered_s):
                return attempt

    async def _attempt(self, trial: Trial, *, is_evidence: bool, idle_s: float = 0.0) -> Attempt:
        """Try a failure, bring the application back, and check its data.

        idle_s: how long the data gets to become consistent before the next request, or 0 to skip that check.
        """
        recording = self.exploration.recordings[trial.request]
        is_patient = is_evidence or self._judge.needs_quiet
        was_masked, losses = self._judge.is_masked, self._relays.losses
        attempt = await self._runner.run(
            recording, trial, is_patient=is_patient, is_evidence=is_evidence
        )
        if trial.failure in (KILL, KILL_BEFORE, VOLUME_FULL):
            await asyncio.sleep(_POLL_S)
            await self._await_start(_START_S)
        elif self._relays.losses > losses:
            # A relay that ends takes its connections with it, which is a second fault.
            attempt.is_injected = False
        stale = None
        if idle_s and attempt.is_injected and not trial.is_repeated:
            # The checks must not meet the failure.
            await self._relays.begin()
            stale = await self._judge.await_consistency(attempt, idle_s)
        is_prompt = await self._recover(recording, attempt, is_patient=is_patient or bool(stale))
        await self._judge.observe(attempt)
        if stale and is_prompt and not await self._judge.await_consistency(attempt, 0):
            attempt.stale = stale
        self._drop_known_symptoms(trial, attempt)
        self._last_attempt_s = _CLOCK.monotonic()
        if attempt.is_injected:
            self._last_injection_s = self._last_attempt_s
        self.exploration.attempts.append(attempt)
        self.exploration.masked_attempts += was_masked
        return attempt

    async def _recover(self, recording: Recording, attempt: Attempt, *, is_patient: bool) -> bool:
        """Return whether the application recovers soon, and otherwise restart it. Only a later attempt waits long enough to accuse it."""
        trial, timeout_s = attempt.trial, self._scope.settings.recovery_timeout_s
        assert trial is not None
        with_workers = is_patient or trial.is_repeated or bool(trial.step and trial.step.is_late)
        patience_s = timeout_s if self._awaits_recovery else min(_PROMPT_RECOVERY_S, timeout_s)
        stuck = await self._runner.find_stuck(
            recording, attempt, patience_s, with_workers=with_workers
        )
        if stuck is None:
            return True
        if self._awaits_recovery:
            text = f"{stuck or 'the application'} did not work again within {timeout_s:g}s"
            attempt.symptoms.append(Symptom(STUCK, text, stuck))
        else:
            self.exploration.slow_recoveries[trial] = stuck
        await self._repair(recording, attempt, stuck)
        return False

    async def _repair(self, recording: Recording, attempt: Attempt, stuck: str) -> None:
        callers = sorted({step.call.caller for step in recording.steps})
        for services in ([stuck] if stuck else [], callers):
            if services:
                with contextlib.suppress(CliError):
                    await self._restart(services)
                    if await self._works(recording, attempt):
                        return
        await self._judge.observe(attempt)
        await self._redeploy()
        if not await self._works(recording, Attempt(None)):
            raise CliError(f"{recording.request.name} fails even on a new preview.")

    async def _works(self, recording: Recording, attempt: Attempt) -> bool:
        patience_s = self._scope.timeout_s
        stuck = await self._runner.find_stuck(recording, attempt, patience_s, with_workers=True)
        return stuck is None

    def _drop_known_symptoms(self, trial: Trial, attempt: Attempt) -> None:
        """Report a hang or a storm once for each link, however many of its calls show it."""
        attempt.symptoms = [
            symptom
            for symptom in attempt.symptoms
            if symptom.kind not in (HANG, STORM)
            or self._first_trials.setdefault((symptom.kind, symptom.subject), trial) == trial
            or self._scope.replays
        ]

    async def _confirm_slow_recoveries(self) -> None:
        """Find one failure for each service from which it never recovers. A leak may have built up over several trials."""
        self._awaits_recovery = True
        slow_recoveries = dict(self.exploration.slow_recoveries)
        for service in dict.fromkeys(slow_recoveries.values()):
            trials = [trial for trial, stuck in slow_recoveries.items() if stuck == service]
            singles = [trial for trial in trials if not trial.is_repeated]
            repeats = [trial for trial in trials if trial.is_repeated]
            for trial in (*repeats, *singles, *filter(None, map(Trial.as_repeated, singles))):
                if attempt := await self._stuck_attempt(service, trial):
                    await self._check_for_leak(service, attempt, singles)
                    break

    async def _stuck_attempt(self, service: str, trial: Trial) -> Attempt | None:
        """Try a failure with the whole recovery timeout, and return the attempt if the application did not recover."""
        self.activity = f"Checking whether {service or 'it'} recovers from {trial.spec}"
        attempt = await self._attempt(trial, is_evidence=False)
        if not attempt.is_injected:
            return None
        self.exploration.slow_recoveries.pop(trial, None)
        return attempt if any(symptom.kind == STUCK for symptom in attempt.symptoms) else None

    async def _check_for_leak(
        self, service: str, attempt: Attempt, singles: Sequence[Trial]
    ) -> None:
        """The service has just restarted, so if one failure is enough now, nothing had to build up."""
        trial = attempt.trial
        if trial is None or trial.step is None or not trial.is_repeated:
            return
        unchecked = (other for other in singles if other in self.exploration.slow_recoveries)
        single = next((other for other in unchecked if other.step == trial.step), None)
        if single and await self._stuck_attempt(service, single):
            return
        for index, symptom in enumerate(attempt.symptoms):
            if symptom.kind == STUCK:
                text = f"{symptom.text}, as if it had leaked its connections"
                attempt.symptoms[index] = symptom._replace(text=text)

    async def _unmask(self, attempt: Attempt) -> None:
        """Make sure that the invariant, which fails now, can still reveal the next violation."""
        if self._is_invariant_informative or attempt.trial is None or self._scope.replays:
            return
        if await self._judge.await_repair(self._scope.settle_s, only_invariant=True):
            return
        if self._is_invariant_informative is None:
            self._is_invariant_informative = await self._changes_with_damage(attempt.trial)
        if self._is_invariant_informative:
            return
        self.activity = "Waiting for the invariant to hold again"
        if not await self._judge.await_repair(self._scope.patience_s, only_invariant=True):
            await self._redeploy()

    async def _changes_with_damage(self, trial: Trial) -> bool:
        """Return whether the invariant's output changes when the failure is repeated, in a way that it does not otherwise."""
        recording, changes = self.exploration.recordings[trial.request], []
        for _ in range(2):
            control = Attempt(None)
            await self._works(recording, control)
            await asyncio.sleep(self._scope.settle_s)
            changes.append(await self._judge.observe(control))
        self._judge.ignore(changes[0] & changes[1])
        repeat = await self._attempt(trial, is_evidence=True)
        await self._judge.await_repair(self._scope.settle_s, only_invariant=True)
        return self._judge.has_violated(repeat)

    async def _retry_hidden(self) -> None:
        """If the invariant prints only its first or last few violations, repeat the attempts whose damage it may have left out."""
        violators = [a for a in self.exploration.attempts if self._judge.has_violated(a)]
        counts = Counter(attempt.trial for attempt in violators if attempt.trial)
        if self.exploration.error or not (self._is_invariant_informative and counts):
            return
        self.activity = "Checking that the invariant still shows new violations"
        trial = max(counts, key=counts.__getitem__)
        shown = self._judge.violating_ids
        if not await self._shows_violation(trial):
            start = self.exploration.attempts.index(violators[0]) + 1
        elif not shown <= self._judge.violating_ids and await self._displaces_violations(trial):
            start = 0
        else:
            return
        self._is_invariant_informative = False
        await self._redeploy()
        await self._try_each(self.exploration.discard_clean_attempts(start))
        await self._repeat_suspects()

    async def _shows_violation(self, trial: Trial) -> bool:
        repeat = await self._try(trial, is_evidence=True)
        for wait_s in (self._scope.settle_s, self._late_damage_s):
            await self._review(wait_s)
            if self._judge.has_violated(repeat):
                return True
        return False

    async def _displaces_violations(self, trial: Trial) -> bool:
        """Return whether a new violation removes older ones from the output, after background work has had its time."""
        await self._judge.await_repair(self._scope.patience_s)
        shown = self._judge.violating_ids
        await self._shows_violation(trial)
        return not shown <= self._judge.violating_ids

    async def _redeploy(self) -> None:
        await self._conclude()
        self.report("Deploying the preview again, with empty volumes.")
        self.activity = "Deploying the preview again"
        self._relays.close()
        await asyncio.to_thread(self._preview.redeploy)
        self._judge = self._new_judge()
        await self._attach()
        baseline = Attempt(None)
        for request in self._scope.requests:
            await self._warm_up(request, baseline)
        await self._judge.observe(baseline)
        await self._require_clean_data()

    async def _repeat_suspects(self) -> None:
        for round_number in range(1, MAX_ATTEMPTS + 1):
            for wait_s in (self._scope.settle_s, self._late_damage_s):
                await self._review(wait_s)
                suspects = self.exploration.unconfirmed_trials(self._judge.symptoms, MAX_ATTEMPTS)
                if suspects:
                    break
            if round_number > 1 and self._judge.has_global_invariant:
                # Damage that appears late is first blamed on a later attempt.
                suspects += self.exploration.predecessors(suspects)
            if not suspects:
                return
            for number, trial in enumerate(suspects, 1):
                self.activity = f"Repeating {number} of {len(suspects)}: {trial.spec}"
                await self._try(trial, is_evidence=True)

    async def _review(self, wait_s: float) -> None:
        """Check the data of all attempts, once the last one is `wait_s` old."""
        if self._scope.settings.ledger or self._scope.settings.invariant:
            self.activity = "Waiting for late retries"
            await asyncio.sleep(self._last_attempt_s + wait_s - _CLOCK.monotonic())
            await self._judge.review()

    async def _conclude(self) -> None:
        await self._review(self._late_damage_s)
        self.activity = "Waiting for background work to repair the data"
        await self._judge.await_repair(self._scope.patience_s)
        if self._judge.error:
            raise CliError(f"-verify keeps failing ({self._judge.error}), so there is no verdict.")
        self.exploration.damage += self._judge.conclude()


def _replays(
    replays: Sequence[tuple[str, str]], recording: Recording, obstacles: dict[str, str]
) -> list[Trial]:
    name, trials = recording.request.name, []
    steps = {str(step): step for step in (*recording.varying, *recording.steps)}
    for failure, subject in replays:
        if failure == VOLUME_FULL and obstacles.get(subject):
            raise CliError(f"Cannot fill the volumes of {subject}: {obstacles[subject]}")
        if failure == VOLUME_FULL and subject in obstacles:
            trials.append(Trial(name, failure, service=subject))
        elif subject in steps:
            trials.append(Trial(name, failure, steps[subject]))
    return trials
