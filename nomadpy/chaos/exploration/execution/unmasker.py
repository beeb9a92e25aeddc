"""Keep an invariant that already fails from hiding the next violation."""

import asyncio

from nomadpy.chaos.exploration.attempts import Attempt
from nomadpy.chaos.exploration.execution.attempter import Attempter
from nomadpy.chaos.exploration.execution.deployment import Deployment
from nomadpy.chaos.exploration.trends import Change
from nomadpy.chaos.exploration.trials import Trial


class Unmasker:
    """Learns whether the invariant's output shows further damage, and otherwise replaces the preview. Methods raise CliError."""

    def __init__(self, deployment: Deployment, attempter: Attempter) -> None:
        self._deployment = deployment
        self._exploration = deployment.exploration
        self._progress = deployment.progress
        self._attempter = attempter
        self.is_informative: dict[str, bool] = {}
        """Whether each shape in the invariant's output changes with further damage."""
        self.hides_violations = False
        """Whether the invariant prints only its first or last few violations."""

    async def unmask(self, attempt: Attempt) -> None:
        """Make sure that the invariant, which fails now, can still reveal the next violation."""
        trial = attempt.trial
        violations = self._deployment.judge.violations
        if trial is None or self._deployment.scope.replays:
            return
        if self._deployment.first_masked is None:
            self._deployment.first_masked = self._exploration.attempts.index(attempt)
        if self._shows_further_damage():
            return
        if await self._deployment.judge.await_repair(
            self._deployment.scope.settle_s, only_invariant=True
        ):
            return
        if unknown := violations.unnamed_shapes - self.is_informative.keys():
            is_informative = await self._changes_with_damage(trial)
            self.is_informative.update(dict.fromkeys(unknown, is_informative))
        if self._shows_further_damage():
            return
        self._progress.activity = "Waiting for the invariant to hold again"
        if not await self._deployment.judge.await_repair(
            self._deployment.patience_s(), only_invariant=True
        ):
            await self._deployment.redeploy()

    def _shows_further_damage(self) -> bool:
        shapes = self._deployment.judge.violations.unnamed_shapes
        return not self.hides_violations and all(map(self.is_informative.get, shapes))

    async def _changes_with_damage(self, trial: Trial) -> bool:
        """Return whether the invariant's output changes when the failure is repeated, in a way that it does not otherwise."""
        self._progress.activity = "Learning how the invariant's output changes"
        violations = self._deployment.judge.violations
        first_shapes, samples = await self._watch_output()
        second_shapes, checks = await self._watch_output()
        violations.ignore(first_shapes & second_shapes)
        violations.trends.learn(samples, checks)
        repeat = await self._attempter.attempt(trial, is_evidence=True)
        await self._deployment.judge.await_repair(
            self._deployment.scope.settle_s, only_invariant=True
        )
        return self._deployment.judge.has_violated(repeat)

    async def _watch_output(self) -> tuple[set[str], list[dict[str, Change]]]:
        """Return the shapes and numbers that change with each request, and with time alone."""
        judge = self._deployment.judge
        control = Attempt(None)
        shapes = set[str]()
        changes = []
        for recording in (*self._exploration.usual_recordings(), None):
            if recording:
                await self._deployment.works(recording, control)
            else:
                await asyncio.sleep(self._deployment.scope.settle_s)
            shapes |= await judge.observe(control)
            changes.append(judge.violations.trends.changes)
        return shapes, changes
