"""Run the hooks of one task or allocation in order, each with its own timeout."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol

from nomadpy.agent.hooks.base import Hook, HookState, Prepared, SetupError, combined
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)


class _Step[Subject](Protocol):
    """A method of a hook."""

    __name__: str

    async def __call__(self, subject: Subject, state: HookState, /) -> None: ...


class HookWalk[Subject]:
    """The hooks of one task or allocation, with their states."""

    def __init__(
        self,
        hooks: Sequence[Hook[Subject]],
        subject: Subject,
        label: str,
        saved: Mapping[str, bytes],
        put: Callable[[str, bytes], Awaitable[None]],
    ) -> None:
        """label: identifies the subject in logs. saved: the states from an earlier agent process, by hook name.

        put: stores the named hook's state; b"" removes it.
        """
        self.prepared = Prepared()
        self._decided = asyncio.Event()
        self._failure = ""
        self._subject = subject
        self._label = label
        self._hooks = [
            (hook, HookState(saved.get(hook.name, b""), _put_for(hook.name, put))) for hook in hooks
        ]
        self._undone: set[str] = set()
        self._log = log.bind(subject=label)

    async def prepare(self, *, undo: bool = True) -> None:
        """Prepare each hook in order, accumulating `prepared`. Raises the first hook's NomadError on failure.

        undo: whether to roll back after a failure; False while workloads depend on the hooks.
        """
        empty = self.prepared = Prepared()
        try:
            for hook, state in self._hooks:
                part = await self._prepare_one(hook, state)
                if part != empty:
                    self.prepared = combined((self.prepared, part))
        except NomadError:
            if undo:
                await self.stop()
            raise
        self._decided.set()

    async def restore(self) -> None:
        """Rebuild `prepared` for a task that an earlier agent process started."""
        self.prepared = combined(
            [await hook.restore(self._subject, state) for hook, state in self._hooks]
        )

    def state_of(self, name: str) -> HookState:
        """Return the state of the hook with this name."""
        return next(state for hook, state in self._hooks if hook.name == name)

    def give_up(self, reason: str) -> None:
        """Abandon preparation and notify everything that is waiting for it."""
        self._failure = reason
        self._decided.set()

    @property
    def is_decided(self) -> bool:
        """Whether preparation has finished or been abandoned in this agent process."""
        return self._decided.is_set()

    async def until_ready(self) -> None:
        """Wait until all hooks are prepared. Raises SetupError if preparation was abandoned."""
        await self._decided.wait()
        if self._failure:
            raise SetupError(self._failure)

    async def run(self) -> None:
        """Run all hooks concurrently. A failure in one does not stop the others."""
        async with asyncio.TaskGroup() as group:
            for hook, state in self._hooks:
                name = f"hook {hook.name} {self._label}"
                group.create_task(self._perform(hook, hook.run, state), name=name)

    async def before_stop(self) -> None:
        """Call `before_stop` on all hooks, in reverse order."""
        for hook, state in reversed(self._hooks):
            await self._run_with_timeout(hook, hook.before_stop, state)

    async def stop(self) -> None:
        """Stop all hooks in reverse order. A hook that fails keeps its state for `stop_rest` or the next `prepare`."""
        for hook, state in reversed(self._hooks):
            await self._stop(hook, state)

    @property
    def is_clean(self) -> bool:
        """Whether nothing is left that `stop_rest` would undo."""
        return not any(state.saved for _, state in self._hooks)

    @property
    def is_undone(self) -> bool:
        """Whether all side effects are undone. Their stored states may remain if the disk is full."""
        return all(not state.saved or hook.name in self._undone for hook, state in self._hooks)

    async def stop_rest(self) -> None:
        """Undo anything left by a failed `stop` or an earlier agent process. A no-op if there is nothing."""
        for hook, state in reversed(self._hooks):
            if state.saved:
                await self._stop(hook, state)

    async def _prepare_one(self, hook: Hook[Subject], state: HookState) -> Prepared:
        self._undone.discard(hook.name)
        try:
            return await hook.prepare(self._subject, state)
        except NomadError:
            raise
        except Exception as cause:
            self._log.exception("unexpected error in hook", hook=hook.name, step="prepare")
            raise SetupError(f"internal error in hook {hook.name}: {cause!r}") from cause

    async def _stop(self, hook: Hook[Subject], state: HookState) -> None:
        if not await self._run_with_timeout(hook, hook.stop, state):
            return
        self._undone.add(hook.name)
        try:
            await state.save(b"")
        except SetupError as cause:
            self._log.warning("failed to remove hook state", hook=hook.name, error=cause.message)

    async def _run_with_timeout(
        self, hook: Hook[Subject], step: _Step[Subject], state: HookState
    ) -> bool:
        """Return whether the step succeeded within its timeout."""
        try:
            async with asyncio.timeout(hook.limit_s):
                return await self._perform(hook, step, state)
        except TimeoutError:
            self._log.warning(
                "hook timed out", hook=hook.name, step=step.__name__, limit_s=hook.limit_s
            )
            return False

    async def _perform(self, hook: Hook[Subject], step: _Step[Subject], state: HookState) -> bool:
        try:
            await step(self._subject, state)
        except NomadError as cause:
            self._log.warning(
                "hook failed", hook=hook.name, step=step.__name__, error=cause.message
            )
        except Exception:  # noqa: BLE001 - a bug in one hook must neither end the others nor hold the kill up
            self._log.exception("unexpected error in hook", hook=hook.name, step=step.__name__)
        else:
            return True
        return False


def _put_for(
    name: str, put: Callable[[str, bytes], Awaitable[None]]
) -> Callable[[bytes], Awaitable[None]]:
    return lambda state: put(name, state)
