"""Run an exploration: record each request, try each failure, repeat the suspicious ones, and keep the preview usable."""

import asyncio
import contextlib
import itertools
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.experiment.run import Settings
from nomadpy.chaos.exploration import combinations, replays
from nomadpy.chaos.exploration.agenda import OUT_OF_TIME, Agenda
from nomadpy.chaos.exploration.attempts import (
    CRASH,
    HANG,
    STORM,
    STUCK,
    VIOLATED,
    Attempt,
    Recording,
    Symptom,
)
from nomadpy.chaos.exploration.calls import Call
from nomadpy.chaos.exploration.execution.preview import Preview
from nomadpy.chaos.exploration.execution.recorder import Recorder
from nomadpy.chaos.exploration.execution.recovery import Recovery
from nomadpy.chaos.exploration.execution.relays import Relays
from nomadpy.chaos.exploration.execution.runner import Runner
from nomadpy.chaos.exploration.execution.sender import Sender
from nomadpy.chaos.exploration.judge import Judge
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.results import Exploration
from nomadpy.chaos.exploration.trends import Change
from nomadpy.chaos.exploration.trials import (
    AND,
    KILL,
    KILL_BEFORE,
    RESEND,
    Omission,
    Trial,
    plan_trials,
)
from nomadpy.chaos.exploration.violations import shape_of
from nomadpy.faults.relay.messages import NO_REPLY
from nomadpy.models.faults import VOLUME_FULL
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import counted

MAX_TRIALS = 5000
MAX_ATTEMPTS = 3
"""A trial is repeated until it has shown a symptom twice, up to this many attempts in all."""
_START_S = 120.0
_PROMPT_RECOVERY_S = 5.0
_MASKED_ATTEMPTS = 20
"""This many attempts take about as long as a deployment, so they are worth the risk of having to repeat them."""
_MAX_COLD_CALLS = 3
"""After this many of a request's cache misses have not recurred, the others are not waited for."""
_COLD = "only the first requests made this call, as on a cache miss"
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
    redeploy: replaces the preview with an empty one, and returns the scope with that one's addresses.
    """

    def __init__(self, scope: Scope, preview: Preview, redeploy: Callable[[], Scope]) -> None:
        self.activity = "Starting the relays"
        self.exploration = Exploration(is_replay=bool(scope.replays))
        self.report: Callable[[str], object] = lambda _: None
        self._scope = scope
        self._preview = preview
        self._deploy_again = redeploy
        self._relays = Relays(preview)
        self._sender = Sender(preview, self._relays, scope.timeout_s)
        self._recorder = Recorder(self._sender)
        self._runner = Runner(self._sender, self.exploration.recordings)
        self._recovery = Recovery(self._sender)
        self._judge = self._new_judge()
        self._checks = combinations.Checks(
            has_invariant=bool(scope.settings.invariant), has_ledger=bool(scope.settings.ledger)
        )
        self._sequels = combinations.Sequels(self._checks)
        self._agenda = Agenda(scope.time_limit_s)
        self._listeners: dict[str, int] = {}
        self._first_trials: dict[tuple[str, str], Trial] = {}
        self._latest: dict[Trial, Attempt] = {}
        self._cold_calls: dict[str, set[Call]] = {}
        self._deferred: set[Trial] = set()
        self._redeployed_for: set[Trial] = set()
        self._stale_subjects: set[Hashable] = set()
        self._is_informative: dict[str, bool] = {}
        """Whether each shape in the invariant's output changes with further damage."""
        self._lasting_shapes: set[str] = set()
        self._hides_violations = False
        self._is_unsteady = False
        self._first_masked: int | None = None
        """The position of the attempt since which the invariant has been failing."""
        self._late_damage_s = max(scope.settle_s, scope.patience_s / 3)
        self._started = 0
        self._search_began_s = 0.0
        self._last_attempt_s = 0.0
        self._last_review_s = 0.0
        self._last_injection_s = 0.0
        self._awaits_recovery = bool(scope.replays)

    async def run(self) -> None:
        """Explore. Raises CliError if there can be no verdict."""
        try:
            await self._attach()
            await self._record()
            if self._scope.replays:
                await self._replay_all()
            else:
                await self._explore()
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
        self._listeners = dict(await self._relays.listeners())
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
        await self._new_crashes()

    async def _await_start(self, timeout_s: float) -> str:
        """Wait until every service runs and listens on its usual ports. Return the problem that remains, or ""."""
        deadline_s = _CLOCK.monotonic() + timeout_s
        if problem := await asyncio.to_thread(self._preview.await_health, timeout_s):
            return problem
        await self._relays.reattach()
        while _CLOCK.monotonic() < deadline_s:
            current = await self._relays.listeners()
            if all(count >= self._listeners.get(service, 0) for service, count in current):
                break
            await asyncio.sleep(_POLL_S)
        return ""

    async def _record(self) -> None:
        scope = self._scope
        self.activity = "Checking the requests without faults"
        baseline = await self._warm_up(scope.requests)
        await self._judge.observe(baseline)
        started_s = _CLOCK.monotonic()
        await self._require_clean_data()
        # A slow worker shows in the time that its writes take to appear.
        quiet_s = max(scope.settle_s, 2 * (_CLOCK.monotonic() - started_s))
        self.activity = "Watching the idle application"
        await asyncio.sleep(scope.settle_s)
        await self._recorder.watch_idle(2 * quiet_s)
        for request in scope.requests:
            self.activity = f"Recording {request.name}"
            baseline = Attempt(None)
            usual = await self._recorder.record(request, baseline, quiet_s)
            others = [other for other in scope.requests if other is not request]
            variants = await self._recorder.record_after_others(usual, others, baseline)
            await self._judge.observe(baseline)
            for recording in (usual, *variants):
                self.exploration.add_recording(recording)
                self.report(f"{recording.name} makes {counted(len(recording.steps), 'call')}.")
        await self._require_clean_data()
        self.exploration.background = sorted(self._sender.background)
        await self._new_crashes()

    async def _warm_up(self, requests: Iterable[Request]) -> Attempt:
        baseline = Attempt(None)
        for request in requests:
            await self._recorder.warm_up(request, baseline, self._scope.settings.recovery_timeout_s)
        return baseline

    async def _require_clean_data(self) -> None:
        if await self._judge.await_repair(self._scope.patience_s):
            return
        if self._judge.error:
            raise CliError(f"{self._judge.error} before any fault was injected.")
        problems = ", and ".join(dict.fromkeys(s.text for s in self._judge.all_symptoms()))
        raise CliError(
            f"Before any fault was injected, {problems}. -write must store $CHAOS_ID, -verify must print "
            "one stored ID per line, and -invariant must succeed."
        )

    async def _explore(self) -> None:
        trials = await self._plan()
        self._search_began_s = _CLOCK.monotonic()
        await self._search(trials)
        await self._search(self._trials_behind_findings())
        await self._retry_hidden()
        await self._confirm_slow_recoveries()
        await self._search([])

    async def _search(self, trials: Sequence[Trial]) -> None:
        """Try these trials and their sequels, and confirm what they find. A new preview can put some back on the agenda."""
        self._schedule(trials)
        while self._agenda:
            await self._try_agenda()
            await self._repeat_suspects()

    async def _plan(self) -> list[Trial]:
        exploration = self.exploration
        obstacles = await asyncio.to_thread(self._preview.volume_obstacles)
        trials: list[Trial] = []
        combined: list[Trial] = []
        for name, recording in exploration.recordings.items():
            planned, omissions = plan_trials(
                name, recording.own_steps, with_kills=self._scope.with_kills
            )
            trials += planned + combinations.plan_misses(recording)
            exploration.omissions += omissions
            if not recording.prelude:
                trials += self._volume_trials(name, recording, obstacles)
            planned, omissions = combinations.plan_overlaps(recording, self._usual(), self._checks)
            combined += planned
            unrelated = {
                r.name for r in self._usual() if not combinations.may_conflict(recording, r)
            }
            self._agenda.unlikely.update(
                t for t in planned if t.then and t.then.request in unrelated
            )
            exploration.omissions += omissions
        if len(trials) > MAX_TRIALS:
            raise CliError(
                f"The requests have {len(trials)} failures to try, but the limit is {MAX_TRIALS}. Explore fewer at a time."
            )
        return trials + combined

    def _usual(self) -> list[Recording]:
        """Return the recording of each request on its own."""
        return [r for r in self.exploration.recordings.values() if not r.prelude]

    def _volume_trials(
        self, name: str, recording: Recording, obstacles: dict[str, str]
    ) -> list[Trial]:
        trials = []
        for service in sorted(recording.services & obstacles.keys()):
            if reason := obstacles[service]:
                self.exploration.omissions.append(Omission(name, service, (VOLUME_FULL,), reason))
            else:
                trials.append(Trial(name, VOLUME_FULL, service=service))
        return trials

    def _trials_behind_findings(self) -> list[Trial]:
        """Return the trials that a suspicion had wrongly ruled out, and those that avoid a known bug."""
        exploration = self.exploration
        trials = [trial for trial in exploration.skipped if not self._reason_to_skip(trial)]
        detours: dict[Hashable, Trial] = {}
        for trial, attempt in self._latest.items():
            detour = combinations.without_retry(attempt, exploration.recordings[trial.request])
            if detour and self._has_damage(trial):
                detours.setdefault((trial.request, trial.step, trial.failure), detour)
        return trials + list(detours.values())

    async def _try_agenda(self) -> None:
        exploration = self.exploration
        while True:
            await self._look_behind_damage()
            if not self._agenda:
                break
            trial = self._agenda.pop()
            if self._is_cold(trial) and trial not in self._deferred:
                self._deferred.add(trial)
                self._agenda.add([trial], is_last=True)
                continue
            if reason := self._reason_to_skip(trial):
                exploration.skipped[trial] = reason
                continue
            exploration.skipped.pop(trial, None)
            self._started += 1
            total = self._started + len(self._agenda)
            self.activity = f"Failure {self._started} of {total}: {trial.spec}"
            is_first = trial not in self._latest
            attempt = await self._try(trial)
            recording = exploration.recordings[trial.request]
            if not attempt.is_injected and self._is_cold(trial):
                self._agenda.add([trial])
            elif is_first and not self._is_cold(trial):
                sequels, omissions = self._sequels.after(attempt, recording)
                self._schedule(sequels)
                exploration.omissions += omissions
        left = [trial for trial, reason in exploration.skipped.items() if reason == OUT_OF_TIME]
        if any(map(exploration.is_basic, left)):
            total = len(exploration.trials)
            exploration.error = f"The time limit left out {len(left)} of {total} failures."

    async def _look_behind_damage(self) -> None:
        """Start over with clean data if the invariant may be hiding other kinds of problem.

        Trials continue while the damage gets its time to be repaired, because a second kind would make this unnecessary.
        """
        judge = self._judge
        if not judge.is_masked:
            self._first_masked = None
        if (
            self._first_masked is None
            or not judge.may_hide_kinds
            or not self._has_time(is_basic=True)
        ):
            return
        is_early = len(self.exploration.attempts) - self._first_masked < _MASKED_ATTEMPTS
        if self._agenda and (is_early or judge.violated_for_s() < self._patience_s()):
            return
        for trial in self.exploration.unconfirmed_trials(judge.symptoms, MAX_ATTEMPTS):
            if self._has_damage(trial) and judge is self._judge:
                await self._try(trial, is_evidence=True)
        if judge is self._judge and judge.may_hide_kinds:
            if judge.violated_for_s() >= self._scope.patience_s:
                self._lasting_shapes |= judge.violations.shapes
            self.activity = "Waiting for the invariant to hold again"
            await judge.await_repair(self._patience_s())
            masked = self.exploration.attempts[self._first_masked :]
            has_hidden = any(not judge.symptoms(attempt) for attempt in masked)
            if judge.is_masked and (has_hidden or self._agenda):
                await self._redeploy()

    def _schedule(self, trials: Sequence[Trial]) -> None:
        self.exploration.trials = list(dict.fromkeys([*self.exploration.trials, *trials]))
        self._agenda.add(trials)

    async def _replay_all(self) -> None:
        exploration = self.exploration
        obstacles = await asyncio.to_thread(self._preview.volume_obstacles)
        recordings = list(exploration.recordings.values())
        planned = [
            (trial, sequel)
            for failure, rest in self._scope.replays
            for trials, sequel in [
                replays.resolve(failure, rest, recordings, obstacles, self._checks)
            ]
            for trial in trials
        ]
        self._search_began_s = _CLOCK.monotonic()
        absent: dict[str, CliError] = {}
        for number, (first, sequel) in enumerate(planned, 1):
            spec = f"{first.spec}{AND}{sequel}" if sequel else first.spec
            if not self._has_time(is_basic=True):
                exploration.trials += [trial for trial, _ in planned[number - 1 :]]
                left = len(planned) - number + 1
                exploration.error = f"The time limit left out {left} of {len(planned)} failures."
                return
            self.activity = f"Failure {number} of {len(planned)}: {spec}"
            try:
                trial = await self._with_second_failure(first, sequel) if sequel else first
            except replays.MissingCallError as error:
                absent[spec] = error
                continue
            exploration.trials.append(trial)
            await self._replay(trial)
        # Several requests may make the first call, and only one of them the second.
        for spec in absent.keys() - {trial.spec for trial in exploration.trials}:
            raise absent[spec]

    async def _with_second_failure(self, first: Trial, sequel: str) -> Trial:
        for _ in range(MAX_ATTEMPTS):
            attempt = await self._inject(first, is_evidence=True, idle_s=0)
            if trial := replays.with_second_failure(first, sequel, attempt.steps):
                return trial
        raise replays.MissingCallError(f"{first.spec}{AND}{sequel}", attempt.steps)

    async def _replay(self, trial: Trial) -> None:
        """Repeat the failure, because damage can take more than one, as when two requests fall back to the same default."""
        for _ in range(1 if trial.is_repeated else MAX_ATTEMPTS):
            was_cold = self._is_cold(trial)
            attempt = await self._try(trial, is_evidence=True)
            if self._is_cold(trial) and not was_cold:
                attempt = await self._try(trial, is_evidence=True)
            if attempt.symptoms or not attempt.is_injected or self._is_cold(trial):
                return

    def _reason_to_skip(self, trial: Trial) -> str:
        recording = self.exploration.recordings[trial.request]
        if not self._has_time(is_basic=self.exploration.is_basic(trial)):
            return OUT_OF_TIME
        if self._is_cold(trial):
            is_due = combinations.deserves_new_preview(trial, recording)
            return "" if is_due and trial not in self._redeployed_for else _COLD
        plain_resend = Trial(recording.request.name, RESEND)
        if trial.resends and trial != plain_resend and self._has_damage(plain_resend):
            return "sending the request twice is enough for a finding"
        if trial.then and not trial.is_overlap and self._has_damage(trial._replace(then=None)):
            first = self._latest[trial._replace(then=None)]
            if trial != combinations.without_retry(first, recording):
                return "the first failure is enough for a finding"
        if self._judge.may_hide_kinds and not self.exploration.is_basic(trial):
            # With such an invariant, each violation costs a deployment.
            damaging = filter(self._has_damage, self._latest)
            if combinations.repeats_cause(trial, recording, damaging):
                return "a similar combination already has a finding"
        if trial.failure == NO_REPLY and trial.step:
            call = trial.step.call
            if (HANG, f"{call.caller}/{call.callee}") in self._first_trials:
                return f"{call.caller} already hung on another call to {call.callee}"
        return ""

    def _has_time(self, *, is_basic: bool) -> bool:
        return self._agenda.has_time(_CLOCK.monotonic() - self._search_began_s, is_basic=is_basic)

    def _has_damage(self, trial: Trial) -> bool:
        """Return whether the latest attempt at a trial has left the data wrong, as far as is known."""
        attempt = self._latest.get(trial)
        symptoms = [*attempt.symptoms, *self._judge.symptoms(attempt)] if attempt else []
        return any(not symptom.subject and symptom.kind != STUCK for symptom in symptoms)

    def _is_cold(self, trial: Trial) -> bool:
        """Return whether only a new preview, with its empty caches, makes the trial's call."""
        if trial.step is None or not self.exploration.recordings[trial.request].awaits_miss(
            trial.step
        ):
            return False
        calls = self._cold_calls.get(trial.request, set())
        return trial.step.call in calls or len(calls) >= _MAX_COLD_CALLS

    async def _try(self, trial: Trial, *, is_evidence: bool = False) -> Attempt:
        """Try a failure. If the next request seems to repair the data, see whether time alone would have done so."""
        idle_s = max(self._scope.settle_s, 2 * self.exploration.recordings[trial.request].work_s)
        attempt = await self._inject(trial, is_evidence=is_evidence, idle_s=idle_s)
        if not attempt.stale:
            return attempt
        subject = trial.request, shape_of(attempt.stale.text) if trial.is_overlap else trial.step
        if subject not in self._stale_subjects:
            idle_s = max(idle_s, self._scope.patience_s)
            attempt = await self._inject(trial, is_evidence=True, idle_s=idle_s)
        if attempt.stale:
            self._stale_subjects.add(subject)
            attempt.symptoms.append(attempt.stale)
        return attempt

    async def _inject(self, trial: Trial, *, is_evidence: bool, idle_s: float) -> Attempt:
        """Attempt a trial until its failure happens. After the previous failure, a circuit breaker may bypass the call."""
        exploration = self.exploration
        if is_cold := self._is_cold(trial):
            self._redeployed_for.add(trial)
            await self._redeploy(until=exploration.recordings[trial.request].request.name)
        count = 0
        while True:
            attempt = await self._attempt(
                trial, is_evidence=is_evidence, idle_s=idle_s, is_cold=is_cold
            )
            count += 1
            if self._judge.is_masked:
                await self._unmask(attempt)
            elif not exploration.is_replay and await self._judge.spoils_later_requests(
                attempt, self._scope.patience_s
            ):
                await self._redeploy()
            if attempt.is_injected:
                return attempt
            if trial.step and exploration.recordings[trial.request].awaits_miss(trial.step):
                self._cold_calls.setdefault(trial.request, set()).add(trial.step.call)
                return attempt
            recovered_s = self._last_injection_s + self._scope.settings.recovery_timeout_s
            # If only the second call is missing, it may have been a coincidence in the first place.
            has_begun = any(step.sighting.exchange.failure for step in attempt.steps)
            if count >= MAX_ATTEMPTS and (has_begun or _CLOCK.monotonic() > recovered_s):
                return attempt

    async def _attempt(
        self, trial: Trial, *, is_evidence: bool, idle_s: float = 0.0, is_cold: bool = False
    ) -> Attempt:
        """Try a failure, bring the application back, and check its data.

        idle_s: how long the data gets to become consistent before the next request, or 0 to skip that check.
        is_cold: whether the other requests have not all been sent yet, so that the data may be incomplete.
        """
        exploration = self.exploration
        recording = exploration.recordings[trial.request]
        started_s = _CLOCK.monotonic()
        is_patient = is_evidence or self._judge.needs_quiet
        was_masked = self._judge.is_masked and not self._judge.may_hide_kinds
        losses = self._relays.losses
        attempt = await self._runner.run(
            recording, trial, is_patient=is_patient, is_evidence=is_evidence
        )
        has_lost_relay = self._relays.losses > losses
        if trial.failure in (KILL, KILL_BEFORE, VOLUME_FULL):
            await asyncio.sleep(_POLL_S)
            await self._await_start(_START_S)
        elif has_lost_relay:
            # A relay that ends takes its connections with it, which is a second fault, unless a crash ended it.
            await asyncio.sleep(self._scope.settle_s)
            attempt.is_injected &= await self._note_crashes(attempt)
        stale = None
        if idle_s and attempt.is_injected and not (trial.is_repeated or is_cold):
            # The checks must not meet the failure.
            await self._relays.begin()
            stale = await self._judge.await_consistency(attempt, idle_s)
        usual = exploration.recordings[recording.request.name]
        is_prompt = await self._recover(usual, attempt, is_patient=is_patient or bool(stale))
        if is_cold:
            await self._send_others(usual, attempt)
        elif stale and is_prompt and await self._is_repaired_by_requests(usual, attempt):
            attempt.stale = stale
        if is_evidence and (exploration.is_replay or exploration.has_crashes):
            await asyncio.sleep(self._scope.settle_s)
        await asyncio.gather(self._judge.observe(attempt), self._note_crashes(attempt))
        self._drop_known_symptoms(trial, attempt)
        self._last_attempt_s = _CLOCK.monotonic()
        if attempt.is_injected:
            self._last_injection_s = self._last_attempt_s
            self._latest[trial] = attempt
        if not exploration.is_basic(trial):
            self._agenda.charge(self._last_attempt_s - started_s)
        exploration.attempts.append(attempt)
        exploration.masked_attempts += was_masked
        return attempt

    async def _is_repaired_by_requests(self, recording: Recording, attempt: Attempt) -> bool:
        """The attempt's own request has been sent again by now, but a stale cache may need another one, such as a write."""
        if not await self._judge.await_consistency(attempt, 0):
            return True
        if len(self._scope.requests) == 1:
            return False
        await self._send_others(recording, attempt)
        return not await self._judge.await_consistency(attempt, 0)

    async def _send_others(self, recording: Recording, attempt: Attempt) -> None:
        for other in self._usual():
            if other is not recording:
                await self._works(other, attempt)

    async def _new_crashes(self) -> dict[str, str]:
        """Return the crashes since the last call. While the agent is unreachable, they are left for the next one."""
        with contextlib.suppress(CliError):
            return await asyncio.to_thread(self._preview.new_crashes)
        return {}

    async def _note_crashes(self, attempt: Attempt) -> bool:
        """Blame an attempt for any new crashes, and return whether it has caused one."""
        trial = attempt.trial
        assert trial is not None
        # A database stops on purpose when its volume is full.
        victim = (
            trial.step.call.caller
            if trial.step and trial.failure in (KILL, KILL_BEFORE)
            else trial.service
        )
        for service, text in (await self._new_crashes()).items():
            symptom = Symptom(CRASH, f"{service} crashed: it {text}", service)
            if service != victim and symptom not in attempt.symptoms:
                attempt.symptoms.append(symptom)
                self.exploration.damage.append(symptom)
        return any(symptom.kind == CRASH for symptom in attempt.symptoms)

    async def _recover(self, recording: Recording, attempt: Attempt, *, is_patient: bool) -> bool:
        """Return whether the application recovers soon, and otherwise restart it. Only a later attempt waits long enough to accuse it."""
        trial, timeout_s = attempt.trial, self._scope.settings.recovery_timeout_s
        assert trial is not None
        with_workers = is_patient or trial.is_repeated or bool(trial.step and trial.step.is_late)
        patience_s = timeout_s if self._awaits_recovery else min(_PROMPT_RECOVERY_S, timeout_s)
        stuck = await self._recovery.find_stuck(
            recording, attempt, patience_s, with_workers=with_workers, is_strict=trial.is_repeated
        )
        if stuck is None:
            return True
        if await self._note_crashes(attempt):
            # The restart delay is not the application's doing.
            crashed = next(s.subject for s in attempt.symptoms if s.kind == CRASH)
            await self._repair(recording, attempt, crashed)
            return False
        if not self._awaits_recovery:
            self.exploration.slow_recoveries[trial] = stuck
        await self._repair(recording, attempt, stuck)
        if self._awaits_recovery and await self._is_steady(recording):
            text = f"{stuck or 'the application'} did not work again within {timeout_s:g}s"
            attempt.symptoms.append(Symptom(STUCK, text, stuck))
        return False

    async def _is_steady(self, recording: Recording) -> bool:
        """A failure is to blame only if the application works steadily once it has been restarted."""
        control = Attempt(None)
        stuck = await self._recovery.find_stuck(
            recording, control, _PROMPT_RECOVERY_S, with_workers=True, is_strict=True
        )
        if stuck is not None:
            self.exploration.error = (
                f"Cannot tell whether the application recovers, because {recording.name} also fails "
                "without any fault after a restart. This machine or the nodes may be overloaded."
            )
            self._is_unsteady = True
        return stuck is None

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
            raise CliError(
                f"Cannot continue, because {recording.name} does not finish on a new preview without any fault. "
                "If this machine or the nodes are busy, raise -timeout."
            )

    async def _works(self, recording: Recording, attempt: Attempt) -> bool:
        patience_s = self._scope.timeout_s
        stuck = await self._recovery.find_stuck(recording, attempt, patience_s, with_workers=True)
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
                if self._is_unsteady:
                    return
                if attempt := await self._stuck_attempt(service, trial):
                    await self._check_for_leak(service, attempt, singles)
                    break

    async def _stuck_attempt(self, service: str, trial: Trial) -> Attempt | None:
        """Try a failure with the whole recovery timeout, and return the attempt if the application did not recover."""
        self.activity = f"Checking whether {service or 'it'} recovers from {trial.spec}"
        attempt = await self._attempt(trial, is_evidence=False)
        if not attempt.is_injected or self._is_unsteady:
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
        trial = attempt.trial
        violations = self._judge.violations
        if trial is None or self._scope.replays:
            return
        if self._first_masked is None:
            self._first_masked = self.exploration.attempts.index(attempt)
        if self._shows_further_damage():
            return
        if await self._judge.await_repair(self._scope.settle_s, only_invariant=True):
            return
        if unknown := violations.unnamed_shapes - self._is_informative.keys():
            is_informative = await self._changes_with_damage(trial)
            self._is_informative.update(dict.fromkeys(unknown, is_informative))
        if self._shows_further_damage():
            return
        self.activity = "Waiting for the invariant to hold again"
        if not await self._judge.await_repair(self._patience_s(), only_invariant=True):
            await self._redeploy()

    def _shows_further_damage(self) -> bool:
        shapes = self._judge.violations.unnamed_shapes
        return not self._hides_violations and all(map(self._is_informative.get, shapes))

    def _patience_s(self) -> float:
        """Return how long to wait for a repair. Without background work, a kind of damage that has lasted once will last again."""
        steps = (step for recording in self._usual() for step in recording.steps)
        has_workers = self.exploration.background or any(step.is_late for step in steps)
        shapes = self._judge.violations.shapes
        is_known = bool(shapes) and shapes <= self._lasting_shapes
        only_invariant = all(symptom.kind == VIOLATED for symptom in self._judge.all_symptoms())
        if is_known and only_invariant and not has_workers:
            return self._scope.settle_s
        return self._scope.patience_s

    async def _changes_with_damage(self, trial: Trial) -> bool:
        """Return whether the invariant's output changes when the failure is repeated, in a way that it does not otherwise."""
        self.activity = "Learning how the invariant's output changes"
        violations = self._judge.violations
        first_shapes, samples = await self._watch_output()
        second_shapes, checks = await self._watch_output()
        violations.ignore(first_shapes & second_shapes)
        violations.trends.learn(samples, checks)
        repeat = await self._attempt(trial, is_evidence=True)
        await self._judge.await_repair(self._scope.settle_s, only_invariant=True)
        return self._judge.has_violated(repeat)

    async def _watch_output(self) -> tuple[set[str], list[dict[str, Change]]]:
        """Return the shapes and numbers that change with each request, and with time alone."""
        judge = self._judge
        control = Attempt(None)
        shapes = set[str]()
        changes = []
        for recording in (*self._usual(), None):
            if recording:
                await self._works(recording, control)
            else:
                await asyncio.sleep(self._scope.settle_s)
            shapes |= await judge.observe(control)
            changes.append(judge.violations.trends.changes)
        return shapes, changes

    async def _retry_hidden(self) -> None:
        """Repeat the attempts whose damage the invariant may have left out, if it prints only its first or last few violations."""
        violators = [a for a in self.exploration.attempts if self._judge.has_violated(a)]
        counts = Counter(attempt.trial for attempt in violators if attempt.trial)
        has_time = not self.exploration.error and self._has_time(is_basic=True)
        if not (has_time and counts and any(self._is_informative.values())):
            return
        self.activity = "Checking that the invariant still shows new violations"
        trial = max(counts, key=counts.__getitem__)
        violations = self._judge.violations
        shown = violations.ids
        if not await self._shows_violation(trial):
            start = self.exploration.attempts.index(violators[0]) + 1
        elif not shown <= violations.ids and await self._displaces_violations(trial):
            start = 0
        else:
            return
        self._hides_violations = True
        self._first_masked = None
        await self._redeploy()
        await self._search(self.exploration.discard_clean_attempts(start))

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
        shown = self._judge.violations.ids
        await self._shows_violation(trial)
        return not shown <= self._judge.violations.ids

    async def _redeploy(self, until: str = "") -> None:
        """until: the name of the first request that is not sent, so that its caches stay empty."""
        await self._conclude()
        if self._first_masked is not None and self._judge.is_masked and self._judge.may_hide_kinds:
            self._agenda.add(self.exploration.discard_clean_attempts(self._first_masked))
        self._first_masked = None
        self.report("Deploying the preview again, with empty volumes.")
        self.activity = "Deploying the preview again"
        self._relays.close()
        self._scope = await asyncio.to_thread(self._deploy_again)
        requests = {request.name: request for request in self._scope.requests}
        if missing := [r.name for r in self._usual() if r.name not in requests]:
            raise CliError(f"Cannot continue, because the new preview does not serve {missing[0]}.")
        for recording in self.exploration.recordings.values():
            recording.request = requests[recording.request.name]
            recording.prelude = recording.prelude and requests[recording.prelude.name]
        previous = self._judge.violations
        self._judge = self._new_judge()
        self._judge.violations.inherit(previous)
        await self._attach()
        earlier = itertools.takewhile(lambda request: request.name != until, self._scope.requests)
        baseline = await self._warm_up(earlier)
        if not until:
            await self._judge.observe(baseline)
            await self._require_clean_data()
        await self._new_crashes()

    async def _repeat_suspects(self) -> None:
        for round_number in range(1, MAX_ATTEMPTS + 1):
            for wait_s in (self._scope.settle_s, self._late_damage_s):
                await self._review(wait_s)
                suspects = self.exploration.unconfirmed_trials(self._judge.symptoms, MAX_ATTEMPTS)
                if suspects:
                    break
            if round_number > 1 and (
                self._judge.has_global_invariant or self.exploration.has_crashes
            ):
                # Damage that appears late is first blamed on a later attempt.
                suspects += self.exploration.predecessors(suspects)
            if not suspects:
                return
            for number, trial in enumerate(suspects, 1):
                self.activity = f"Repeating {number} of {len(suspects)}: {trial.spec}"
                await self._try(trial, is_evidence=True)

    async def _review(self, wait_s: float) -> None:
        """Check the data of all attempts, once the last one is `wait_s` old."""
        due_s = self._last_attempt_s + wait_s
        if any(self._checks) and self._last_review_s < due_s:
            self.activity = "Waiting for late retries"
            await asyncio.sleep(due_s - _CLOCK.monotonic())
            self._last_review_s = max(due_s, _CLOCK.monotonic())
            await self._judge.review()

    async def _conclude(self) -> None:
        await self._review(min(self._late_damage_s, self._patience_s()))
        self.activity = "Waiting for background work to repair the data"
        await self._judge.await_repair(self._patience_s())
        if self._judge.error:
            raise CliError(f"{self._judge.error} every time, so there is no verdict.")
        if self.exploration.attempts:
            await self._note_crashes(self.exploration.attempts[-1])
        self._lasting_shapes |= self._judge.violations.shapes
        self.exploration.damage += self._judge.conclude()
