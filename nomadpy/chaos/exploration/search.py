"""Choose which failure to try next, and repeat the suspicious ones until they are confirmed."""

import asyncio
from collections import Counter
from collections.abc import Hashable, Sequence

from nomadpy.chaos.exploration import combinations
from nomadpy.chaos.exploration.agenda import OUT_OF_TIME
from nomadpy.chaos.exploration.attempts import HANG, STUCK, Attempt
from nomadpy.chaos.exploration.execution.attempter import Attempter
from nomadpy.chaos.exploration.execution.deployment import Deployment
from nomadpy.chaos.exploration.execution.injector import Injector
from nomadpy.chaos.exploration.execution.unmasker import Unmasker
from nomadpy.chaos.exploration.planning import plan_search
from nomadpy.chaos.exploration.scope import MAX_ATTEMPTS
from nomadpy.chaos.exploration.trials import RESEND, Trial
from nomadpy.faults.relay.messages import NO_REPLY
from nomadpy.runtime.clock import SystemClock

_MASKED_ATTEMPTS = 20
"""This many attempts take about as long as a deployment, so they are worth the risk of having to repeat them."""
_COLD = "only the first requests made this call, as on a cache miss"
_CLOCK = SystemClock()


class Search:
    """Runs once, on a deployment whose requests have been recorded."""

    def __init__(
        self, deployment: Deployment, attempter: Attempter, unmasker: Unmasker, injector: Injector
    ) -> None:
        self._deployment = deployment
        self._exploration = deployment.exploration
        self._progress = deployment.progress
        self._agenda = deployment.agenda
        self._attempter = attempter
        self._unmasker = unmasker
        self._injector = injector
        self._sequels = combinations.Sequels(deployment.scope.checks)
        self._deferred: set[Trial] = set()
        self._started = 0
        self._is_combining = False
        self._postponed: list[Trial] = []
        """The trials that wait until the single failures have been judged."""
        self._stuck_services: set[str] = set()
        """The services that have a finding for not recovering."""

    async def run(self) -> None:
        """Try the single failures, and then the combinations, as far as the time limit allows. Raises CliError."""
        obstacles = await asyncio.to_thread(self._deployment.preview.volume_obstacles)
        recordings = list(self._exploration.recordings.values())
        plan = plan_search(recordings, obstacles, self._deployment.scope)
        self._exploration.omissions += plan.omissions
        self._agenda.unlikely |= plan.unlikely
        self._agenda.start(_CLOCK.monotonic())
        await self._complete_phase(plan.trials)
        if self._postponed:
            await self._report_findings()
            self._is_combining = True
            await self._complete_phase(self._postponed)

    async def _complete_phase(self, trials: Sequence[Trial]) -> None:
        await self._search(trials)
        await self._search(self._trials_behind_findings())
        await self._retry_hidden()
        await self._confirm_slow_recoveries()
        await self._search([])

    async def _report_findings(self) -> None:
        """Print what the single failures found, because the combinations can take minutes."""
        deployment = self._deployment
        if not self._has_time():
            return
        self._progress.activity = "Waiting for background work to repair the data"
        await deployment.judge.await_repair(deployment.patience_s())
        if deployment.judge.error:
            return
        for finding in self._exploration.findings_so_far(deployment.judge.symptoms):
            self._progress.report(f"So far: {finding.sentence}")

    def _has_time(self, *, is_basic: bool = True) -> bool:
        return self._agenda.has_time(_CLOCK.monotonic(), is_basic=is_basic)

    async def _search(self, trials: Sequence[Trial]) -> None:
        """Try these trials and their sequels, and confirm what they find. A new preview can put some back on the agenda."""
        self._schedule(trials)
        while self._agenda:
            await self._try_agenda()
            await self._repeat_suspects()

    def _schedule(self, trials: Sequence[Trial]) -> None:
        self._exploration.trials = list(dict.fromkeys([*self._exploration.trials, *trials]))
        for trial in trials:
            if self._is_combining or self._exploration.is_basic(trial):
                self._agenda.add([trial])
            else:
                self._postponed.append(trial)

    def _trials_behind_findings(self) -> list[Trial]:
        """Return the trials that a suspicion had wrongly ruled out, and those that avoid a known bug."""
        exploration = self._exploration
        trials = [trial for trial in exploration.skipped if not self._reason_to_skip(trial)]
        detours: dict[Hashable, Trial] = {}
        for trial, attempt in self._attempter.latest.items():
            detour = combinations.without_retry(attempt, exploration.recordings[trial.request])
            if detour and self._attempter.has_damage(trial):
                detours.setdefault((trial.request, trial.step, trial.failure), detour)
        return trials + [detour for detour in detours.values() if detour not in exploration.trials]

    async def _try_agenda(self) -> None:
        exploration = self._exploration
        while True:
            await self._look_behind_damage()
            if not self._agenda:
                break
            trial = self._agenda.pop()
            if self._injector.is_cold(trial) and trial not in self._deferred:
                self._deferred.add(trial)
                self._agenda.add([trial], is_last=True)
                continue
            if reason := self._reason_to_skip(trial):
                exploration.skipped[trial] = reason
                continue
            exploration.skipped.pop(trial, None)
            self._started += 1
            postponed = 0 if self._is_combining else len(self._postponed)
            total = self._started + len(self._agenda) + postponed
            self._progress.activity = f"Failure {self._started} of {total}: {trial.spec}"
            is_first = trial not in self._attempter.latest
            attempt = await self._injector.try_failure(trial)
            recording = exploration.recordings[trial.request]
            if not attempt.is_injected and self._injector.is_cold(trial):
                self._agenda.add([trial])
            elif is_first and not self._injector.is_cold(trial):
                sequels, omissions = self._sequels.after(attempt, recording)
                self._schedule(sequels)
                exploration.omissions += omissions
        left = [trial for trial, reason in exploration.skipped.items() if reason == OUT_OF_TIME]
        if any(map(exploration.is_basic, left)):
            total = len(exploration.trials)
            exploration.error = f"The time limit left out {len(left)} of {total} failures."

    def _reason_to_skip(self, trial: Trial) -> str:
        recording = self._exploration.recordings[trial.request]
        if not self._has_time(is_basic=self._exploration.is_basic(trial)):
            return OUT_OF_TIME
        if self._injector.is_cold(trial):
            is_due = combinations.deserves_new_preview(trial, recording)
            return "" if is_due and trial not in self._injector.redeployed_for else _COLD
        plain_resend = Trial(recording.request.name, RESEND)
        if trial.resends and trial != plain_resend and self._attempter.has_damage(plain_resend):
            return "sending the request twice is enough for a finding"
        if (
            trial.then
            and not trial.is_overlap
            and self._attempter.has_damage(trial._replace(then=None))
        ):
            first = self._attempter.latest[trial._replace(then=None)]
            if trial != combinations.without_retry(first, recording):
                return "the first failure is enough for a finding"
        if self._deployment.judge.may_hide_kinds and not self._exploration.is_basic(trial):
            # With such an invariant, each violation costs a deployment.
            damaging = filter(self._attempter.has_damage, self._attempter.latest)
            if combinations.repeats_cause(trial, recording, damaging):
                return "a similar combination already has a finding"
        if trial.failure == NO_REPLY and trial.step:
            call = trial.step.call
            if (HANG, f"{call.caller}/{call.callee}") in self._attempter.first_trials:
                return f"{call.caller} already hung on another call to {call.callee}"
        return ""

    async def _repeat_suspects(self) -> None:
        for round_number in range(1, MAX_ATTEMPTS + 1):
            for wait_s in (self._deployment.scope.settle_s, self._deployment.late_damage_s):
                await self._deployment.review(wait_s)
                suspects = self._exploration.unconfirmed_trials(
                    self._deployment.judge.symptoms, MAX_ATTEMPTS
                )
                if suspects:
                    break
            if round_number > 1 and (
                self._deployment.judge.has_global_invariant or self._exploration.has_crashes
            ):
                # Damage that appears late is first blamed on a later attempt.
                suspects += self._exploration.predecessors(suspects)
            if not suspects:
                return
            for number, trial in enumerate(suspects, 1):
                self._progress.activity = f"Repeating {number} of {len(suspects)}: {trial.spec}"
                await self._injector.try_failure(trial, is_evidence=True)

    async def _look_behind_damage(self) -> None:
        """Start over with clean data if the invariant may be hiding other kinds of problem.

        Trials continue while the damage gets its time to be repaired, because a second kind would make this unnecessary.
        """
        judge = self._deployment.judge
        if not judge.is_masked:
            self._deployment.first_masked = None
        if (
            self._deployment.first_masked is None
            or not judge.may_hide_kinds
            or not self._has_time()
        ):
            return
        is_early = (
            len(self._exploration.attempts) - self._deployment.first_masked < _MASKED_ATTEMPTS
        )
        if self._agenda and (is_early or judge.violated_for_s() < self._deployment.patience_s()):
            return
        for trial in self._exploration.unconfirmed_trials(judge.symptoms, MAX_ATTEMPTS):
            if self._attempter.has_damage(trial) and judge is self._deployment.judge:
                await self._injector.try_failure(trial, is_evidence=True)
        if judge is self._deployment.judge and judge.may_hide_kinds:
            if judge.violated_for_s() >= self._deployment.scope.patience_s:
                self._deployment.lasting_shapes |= judge.violations.shapes
            self._progress.activity = "Waiting for the invariant to hold again"
            await judge.await_repair(self._deployment.patience_s())
            masked = self._exploration.attempts[self._deployment.first_masked :]
            has_hidden = any(not judge.symptoms(attempt) for attempt in masked)
            if judge.is_masked and (has_hidden or self._agenda):
                await self._deployment.redeploy()

    async def _retry_hidden(self) -> None:
        """Repeat the attempts whose damage the invariant may have left out, if it prints only its first or last few violations."""
        violators = [
            a for a in self._exploration.attempts if self._deployment.judge.has_violated(a)
        ]
        counts = Counter(attempt.trial for attempt in violators if attempt.trial)
        if self._exploration.error or self._unmasker.hides_violations or not self._has_time():
            return
        if not (counts and any(self._unmasker.is_informative.values())):
            return
        self._progress.activity = "Checking that the invariant still shows new violations"
        trial = max(counts, key=counts.__getitem__)
        violations = self._deployment.judge.violations
        shown = violations.ids
        if not await self._shows_violation(trial):
            start = self._exploration.attempts.index(violators[0]) + 1
        elif not shown <= violations.ids and await self._displaces_violations(trial):
            start = 0
        else:
            return
        self._unmasker.hides_violations = True
        self._deployment.first_masked = None
        await self._deployment.redeploy()
        await self._search(self._exploration.discard_clean_attempts(start))

    async def _shows_violation(self, trial: Trial) -> bool:
        repeat = await self._injector.try_failure(trial, is_evidence=True)
        for wait_s in (self._deployment.scope.settle_s, self._deployment.late_damage_s):
            await self._deployment.review(wait_s)
            if self._deployment.judge.has_violated(repeat):
                return True
        return False

    async def _displaces_violations(self, trial: Trial) -> bool:
        """Return whether a new violation removes older ones from the output, after background work has had its time."""
        await self._deployment.judge.await_repair(self._deployment.scope.patience_s)
        shown = self._deployment.judge.violations.ids
        await self._shows_violation(trial)
        return not shown <= self._deployment.judge.violations.ids

    async def _confirm_slow_recoveries(self) -> None:
        """Find one failure for each service from which it never recovers. A leak may have built up over several trials."""
        self._attempter.awaits_recovery = True
        slow_recoveries = {
            trial: service
            for trial, service in self._exploration.slow_recoveries.items()
            if service not in self._stuck_services
        }
        for service in dict.fromkeys(slow_recoveries.values()):
            trials = [trial for trial, stuck in slow_recoveries.items() if stuck == service]
            singles = [trial for trial in trials if not trial.is_repeated]
            repeats = [trial for trial in trials if trial.is_repeated]
            for trial in (*repeats, *singles, *filter(None, map(Trial.as_repeated, singles))):
                if self._attempter.is_unsteady:
                    break
                if attempt := await self._stuck_attempt(service, trial):
                    self._stuck_services.add(service)
                    await self._check_for_leak(service, attempt, singles)
                    break
        self._attempter.awaits_recovery = False

    async def _stuck_attempt(self, service: str, trial: Trial) -> Attempt | None:
        """Try a failure with the whole recovery timeout, and return the attempt if the application did not recover."""
        self._progress.activity = f"Checking whether {service or 'it'} recovers from {trial.spec}"
        attempt = await self._attempter.attempt(trial, is_evidence=False)
        if not attempt.is_injected or self._attempter.is_unsteady:
            return None
        self._exploration.slow_recoveries.pop(trial, None)
        return attempt if any(symptom.kind == STUCK for symptom in attempt.symptoms) else None

    async def _check_for_leak(
        self, service: str, attempt: Attempt, singles: Sequence[Trial]
    ) -> None:
        """The service has just restarted, so if one failure is enough now, nothing had to build up."""
        trial = attempt.trial
        if trial is None or trial.step is None or not trial.is_repeated:
            return
        unchecked = (other for other in singles if other in self._exploration.slow_recoveries)
        single = next((other for other in unchecked if other.step == trial.step), None)
        if single and await self._stuck_attempt(service, single):
            return
        for index, symptom in enumerate(attempt.symptoms):
            if symptom.kind == STUCK:
                text = f"{symptom.text}, as if it had leaked its connections"
                attempt.symptoms[index] = symptom._replace(text=text)
