"""Try only the failures that -replay names."""

import asyncio

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration import replays
from nomadpy.chaos.exploration.execution.deployment import Deployment
from nomadpy.chaos.exploration.execution.injector import Injector
from nomadpy.chaos.exploration.scope import MAX_ATTEMPTS
from nomadpy.chaos.exploration.trials import AND, Trial
from nomadpy.runtime.clock import SystemClock

_CLOCK = SystemClock()


class Replayer:
    """Runs once, on a deployment whose requests have been recorded."""

    def __init__(self, deployment: Deployment, injector: Injector) -> None:
        self._deployment = deployment
        self._exploration = deployment.exploration
        self._progress = deployment.progress
        self._agenda = deployment.agenda
        self._injector = injector

    async def run(self) -> None:
        """Try each failure, in the order given. Raises CliError."""
        exploration = self._exploration
        obstacles = await asyncio.to_thread(self._deployment.preview.volume_obstacles)
        recordings = list(exploration.recordings.values())
        planned = [
            (trial, sequel)
            for failure, rest in self._deployment.scope.replays
            for trials, sequel in [
                replays.resolve(failure, rest, recordings, obstacles, self._deployment.scope.checks)
            ]
            for trial in trials
        ]
        self._agenda.start(_CLOCK.monotonic())
        absent: dict[str, CliError] = {}
        for number, (first, sequel) in enumerate(planned, 1):
            spec = f"{first.spec}{AND}{sequel}" if sequel else first.spec
            if not self._agenda.has_time(_CLOCK.monotonic(), is_basic=True):
                exploration.trials += [trial for trial, _ in planned[number - 1 :]]
                left = len(planned) - number + 1
                exploration.error = f"The time limit left out {left} of {len(planned)} failures."
                return
            self._progress.activity = f"Failure {number} of {len(planned)}: {spec}"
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
            attempt = await self._injector.inject(first, is_evidence=True, idle_s=0)
            if trial := replays.with_second_failure(first, sequel, attempt.steps):
                return trial
        raise replays.MissingCallError(f"{first.spec}{AND}{sequel}", attempt.steps)

    async def _replay(self, trial: Trial) -> None:
        """Repeat the failure, because damage can take more than one, as when two requests fall back to the same default."""
        for _ in range(1 if trial.is_repeated else MAX_ATTEMPTS):
            was_cold = self._injector.is_cold(trial)
            attempt = await self._injector.try_failure(trial, is_evidence=True)
            if self._injector.is_cold(trial) and not was_cold:
                attempt = await self._injector.try_failure(trial, is_evidence=True)
            if attempt.symptoms or not attempt.is_injected or self._injector.is_cold(trial):
                return
