"""Hooks with side effects that outlive the agent, like networks and mounts, and that must eventually be undone.

A hook saves a side effect's number before creating it, because that number is all that survives a crash.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from nomadpy.agent.hooks.base import AllocHook, Hook, HookState, Prepared, SetupError, TaskHook
from nomadpy.runtime.entropy import Entropy

STEP_S = (0.0, 0.05)
FAILURES = 0.05
"""The probability that a step fails while faults are being injected."""


class SideEffects:
    """The side effects on one host: allocation IDs by number."""

    def __init__(self) -> None:
        self.made: dict[int, str] = {}
        self._next = 0

    def number(self) -> int:
        """Return an unused number."""
        self._next += 1
        return self._next


class EffectHook(Hook[Any]):
    """Creates a side effect in `prepare` and undoes it in `stop`."""

    def __init__(
        self, name: str, effects: SideEffects, entropy: Entropy, calm: Callable[[], bool]
    ) -> None:
        """calm: returns whether fault injection has stopped."""
        self.name = name
        self._effects = effects
        self._entropy = entropy
        self._faults_stopped = calm

    async def prepare(self, subject: Any, state: HookState) -> Prepared:
        """See Hook."""
        if state.saved:
            # This was left by an agent that died, so start over.
            self._effects.made.pop(int(state.saved), None)
        number = self._effects.number()
        await state.save(str(number).encode())
        self._effects.made[number] = subject.alloc.id
        await self._work("prepare")
        return Prepared()

    async def stop(self, subject: Any, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        await self._work("stop")
        if state.saved:
            self._effects.made.pop(int(state.saved), None)

    async def _work(self, step: str) -> None:
        await asyncio.sleep(self._entropy.uniform(*STEP_S))
        if not self._faults_stopped() and self._entropy.uniform(0, 1) < FAILURES:
            raise SetupError(f"{self.name} cannot {step}", recoverable=True)


class TaskEffects(EffectHook, TaskHook):
    """Per-task side effects."""


class AllocEffects(EffectHook, AllocHook):
    """Per-allocation side effects."""
