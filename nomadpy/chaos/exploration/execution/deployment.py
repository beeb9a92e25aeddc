"""Keep the preview usable: prepare it, record its requests, restart its services, and replace it."""

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Iterable, Sequence

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration.agenda import Agenda
from nomadpy.chaos.exploration.attempts import CRASH, VIOLATED, Attempt, Recording, Symptom
from nomadpy.chaos.exploration.execution.preview import Preview
from nomadpy.chaos.exploration.execution.recorder import Recorder
from nomadpy.chaos.exploration.execution.recovery import Recovery
from nomadpy.chaos.exploration.execution.relays import Relays
from nomadpy.chaos.exploration.execution.sender import Sender
from nomadpy.chaos.exploration.judge import Judge
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.results import Exploration
from nomadpy.chaos.exploration.scope import Progress, Scope
from nomadpy.chaos.exploration.trials import KILL, KILL_BEFORE
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import counted

_START_S = 120.0
_POLL_S = 0.25
_CLOCK = SystemClock()


class Deployment:
    """The preview under test. `redeploy` replaces its data, and with that `scope` and `judge`. Methods raise CliError.

    deploy_again: replaces the preview with an empty one, and returns the scope with that one's addresses.
    """

    def __init__(
        self, scope: Scope, preview: Preview, deploy_again: Callable[[], Scope], progress: Progress
    ) -> None:
        self.scope = scope
        self.preview = preview
        self.progress = progress
        self.exploration = Exploration(is_replay=bool(scope.replays))
        self.agenda = Agenda(scope.time_limit_s)
        self.relays = Relays(preview)
        self.sender = Sender(preview, self.relays, scope.timeout_s)
        self.recovery = Recovery(self.sender)
        self.judge = self._new_judge()
        self.first_masked: int | None = None
        """The position of the attempt since which the invariant has been failing."""
        self.lasting_shapes: set[str] = set()
        """The shapes in the invariant's output that background work did not repair."""
        self.late_damage_s = max(scope.settle_s, scope.patience_s / 3)
        """How long a late retry gets to damage the data."""
        self.last_attempt_s = 0.0
        self._deploy_again = deploy_again
        self._recorder = Recorder(self.sender)
        self._listeners: dict[str, int] = {}
        self._last_review_s = 0.0

    def close(self) -> None:
        """End the relays, and any wait for the preview."""
        self.preview.halt.set()
        self.relays.close()

    def _new_judge(self) -> Judge:
        return Judge(self.scope.settings.ledger, self.scope.settings.invariant)

    async def attach(self) -> None:
        """Prepare a new preview. Services whose connections had to be reset restart, so that no request meets a dead one."""
        reset = await self.relays.attach()
        self._listeners = dict(await self.relays.listeners())
        if reset:
            await self.restart(sorted(reset))
        if self.scope.setup:
            self.progress.activity = "Running -setup"
            if failure := await self.scope.setup.send(0):
                raise CliError(f"Cannot use the preview, because -setup failed ({failure}).")

    async def restart(self, services: Sequence[str]) -> None:
        """Restart services, which does not count as a crash."""
        self.progress.activity = f"Restarting {', '.join(services)}"
        await asyncio.to_thread(self.preview.restart, services)
        if problem := await self.await_start():
            raise CliError(f"The preview did not work after a restart: {problem}")
        await self._new_crashes()

    async def await_start(self) -> str:
        """Wait until every service runs and listens on its usual ports. Return the problem that remains, or ""."""
        deadline_s = _CLOCK.monotonic() + _START_S
        if problem := await asyncio.to_thread(self.preview.await_health, _START_S):
            return problem
        await self.relays.reattach()
        while _CLOCK.monotonic() < deadline_s:
            current = await self.relays.listeners()
            if all(count >= self._listeners.get(service, 0) for service, count in current):
                break
            await asyncio.sleep(_POLL_S)
        return ""

    async def record(self) -> None:
        """Record each request without failures, and require that the data is then correct."""
        scope = self.scope
        self.progress.activity = "Checking the requests without faults"
        baseline = await self._warm_up(scope.requests)
        await self.judge.observe(baseline)
        started_s = _CLOCK.monotonic()
        await self._require_clean_data()
        # A slow worker shows in the time that its writes take to appear.
        quiet_s = max(scope.settle_s, 2 * (_CLOCK.monotonic() - started_s))
        self.progress.activity = "Watching the idle application"
        await asyncio.sleep(scope.settle_s)
        await self._recorder.watch_idle(2 * quiet_s)
        for request in scope.requests:
            self.progress.activity = f"Recording {request.name}"
            baseline = Attempt(None)
            usual = await self._recorder.record(request, baseline, quiet_s)
            others = [other for other in scope.requests if other is not request]
            variants = await self._recorder.record_after_others(usual, others, baseline)
            await self.judge.observe(baseline)
            for recording in (usual, *variants):
                self.exploration.add_recording(recording)
                self.progress.report(
                    f"{recording.name} makes {counted(len(recording.steps), 'call')}."
                )
        await self._require_clean_data()
        self.exploration.background = sorted(self.sender.background)
        await self._new_crashes()

    async def _warm_up(self, requests: Iterable[Request]) -> Attempt:
        baseline = Attempt(None)
        for request in requests:
            await self._recorder.warm_up(request, baseline, self.scope.settings.recovery_timeout_s)
        return baseline

    async def _require_clean_data(self) -> None:
        if await self.judge.await_repair(self.scope.patience_s):
            return
        if self.judge.error:
            raise CliError(f"{self.judge.error} before any fault was injected.")
        problems = ", and ".join(dict.fromkeys(s.text for s in self.judge.all_symptoms()))
        raise CliError(
            f"Before any fault was injected, {problems}. -write must store $CHAOS_ID, -verify must print "
            "one stored ID per line, and -invariant must succeed."
        )

    async def works(self, recording: Recording, attempt: Attempt) -> bool:
        """Return whether a request and its background work finish within -timeout. Its IDs are added to the attempt."""
        patience_s = self.scope.timeout_s
        stuck = await self.recovery.find_stuck(recording, attempt, patience_s, with_workers=True)
        return stuck is None

    async def _new_crashes(self) -> dict[str, str]:
        """Return the crashes since the last call. While the agent is unreachable, they are left for the next one."""
        with contextlib.suppress(CliError):
            return await asyncio.to_thread(self.preview.new_crashes)
        return {}

    async def note_crashes(self, attempt: Attempt) -> bool:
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

    def patience_s(self) -> float:
        """Return how long to wait for a repair. Without background work, a kind of damage that has lasted once will last again."""
        steps = (
            step for recording in self.exploration.usual_recordings() for step in recording.steps
        )
        has_workers = self.exploration.background or any(step.is_late for step in steps)
        shapes = self.judge.violations.shapes
        is_known = bool(shapes) and shapes <= self.lasting_shapes
        only_invariant = all(symptom.kind == VIOLATED for symptom in self.judge.all_symptoms())
        if is_known and only_invariant and not has_workers:
            return self.scope.settle_s
        return self.scope.patience_s

    async def review(self, wait_s: float) -> None:
        """Check the data of all attempts, once the last one is `wait_s` old."""
        due_s = self.last_attempt_s + wait_s
        if any(self.scope.checks) and self._last_review_s < due_s:
            self.progress.activity = "Waiting for late retries"
            await asyncio.sleep(due_s - _CLOCK.monotonic())
            self._last_review_s = max(due_s, _CLOCK.monotonic())
            await self.judge.review()

    async def conclude(self) -> None:
        """Give background work its time, and record the damage that remains."""
        await self.review(min(self.late_damage_s, self.patience_s()))
        self.progress.activity = "Waiting for background work to repair the data"
        await self.judge.await_repair(self.patience_s())
        if self.judge.error:
            raise CliError(f"{self.judge.error} every time, so there is no verdict.")
        if self.exploration.attempts:
            await self.note_crashes(self.exploration.attempts[-1])
        self.lasting_shapes |= self.judge.violations.shapes
        self.exploration.damage += self.judge.conclude()

    async def redeploy(self, until: str = "") -> None:
        """Conclude, and start over with empty volumes. until: the first request that is not sent, so that its caches stay empty."""
        await self.conclude()
        if self.first_masked is not None and self.judge.is_masked and self.judge.may_hide_kinds:
            self.agenda.add(self.exploration.discard_clean_attempts(self.first_masked))
        self.first_masked = None
        self.progress.report("Deploying the preview again, with empty volumes.")
        self.progress.activity = "Deploying the preview again"
        self.relays.close()
        self.scope = await asyncio.to_thread(self._deploy_again)
        requests = {request.name: request for request in self.scope.requests}
        if missing := [
            r.name for r in self.exploration.usual_recordings() if r.name not in requests
        ]:
            raise CliError(f"Cannot continue, because the new preview does not serve {missing[0]}.")
        for recording in self.exploration.recordings.values():
            recording.request = requests[recording.request.name]
            recording.prelude = recording.prelude and requests[recording.prelude.name]
        previous = self.judge.violations
        self.judge = self._new_judge()
        self.judge.violations.inherit(previous)
        await self.attach()
        earlier = itertools.takewhile(lambda request: request.name != until, self.scope.requests)
        baseline = await self._warm_up(earlier)
        if not until:
            await self.judge.observe(baseline)
            await self._require_clean_data()
        await self._new_crashes()
