"""Hooks that record their calls."""

import asyncio
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

from nomadpy.agent.hooks.base import AllocHook, Hook, HookState, Prepared, SetupError, TaskHook


class Recording(Hook[Any]):
    """A hook with an undoable side effect (`created`) that fails or hangs in the configured steps."""

    def __init__(self, name: str, trail: list[str], **kwargs: Any) -> None:
        """Options in `kwargs`:

        fails, hangs: step names.
        passing: how many times `prepare` fails with a transient error.
        prepared: the result of `prepare`.
        works: called by `run`.
        """
        self.name = name
        self.trail = trail
        self.created: set[str] = set()
        self.fails: set[str] = kwargs.get("fails", set())
        self.hangs: set[str] = kwargs.get("hangs", set())
        self.passing: int = kwargs.get("passing", 0)
        self.prepared: Prepared = kwargs.get("prepared", Prepared())
        self.works: Callable[[Any], None] | None = kwargs.get("works")
        self.seen_states: list[bytes] = []

    async def _step(self, step: str) -> None:
        self.trail.append(f"{step} {self.name}")
        if step in self.hangs:
            await asyncio.get_running_loop().create_future()
        if step in self.fails:
            raise SetupError(f"{self.name} cannot {step}")

    async def prepare(self, subject: Any, state: HookState) -> Prepared:
        self.seen_states.append(state.saved)
        await state.save(b"made")
        self.created.add(subject.alloc.id)
        await self._step("prepare")
        if self.passing:
            self.passing -= 1
            raise SetupError(f"{self.name} cannot prepare now", recoverable=True)
        return self.prepared

    async def run(self, subject: Any, state: HookState) -> None:
        await self._step("run")
        if self.works is not None:
            self.works(subject)

    async def before_stop(self, subject: Any, state: HookState) -> None:
        await self._step("before_stop")

    async def stop(self, subject: Any, state: HookState) -> None:
        await self._step("stop")
        self.created.discard(subject.alloc.id)


class CrashingHook(TaskHook):
    """A hook that creates a file and kills its own process at a chosen point, like `kill -9`.

    Points: stored and made (in `prepare`), run, before_stop, stop and undone (at the start and end of `stop`).
    """

    name = "deadly"

    def __init__(self, base: Path, crash_point: str) -> None:
        self._file = base / "made"
        self._crash_point = crash_point

    def _at(self, crash_point: str) -> None:
        if crash_point == self._crash_point:
            os.kill(os.getpid(), signal.SIGKILL)

    async def prepare(self, subject: Any, state: HookState) -> Prepared:
        await state.save(str(self._file).encode())
        self._at("stored")
        self._file.write_text("x")
        self._at("made")
        return Prepared()

    async def run(self, subject: Any, state: HookState) -> None:
        self._at("run")

    async def before_stop(self, subject: Any, state: HookState) -> None:
        self._at("before_stop")

    async def stop(self, subject: Any, state: HookState) -> None:
        self._at("stop")
        # The stored state identifies what to undo.
        Path(state.saved.decode() or "/nonexistent").unlink(missing_ok=True)
        self._at("undone")


class RecordingTaskHook(Recording, TaskHook):
    """A recording task hook."""


class RecordingAllocHook(Recording, AllocHook):
    """A recording allocation hook."""
