"""Provide a task's workload identity tokens as files and environment variables, and renew them.

A token is renewed after about two thirds of its lifetime. The renewal time is stored in the hook's state, so a
restarted agent immediately renews tokens that came due while it was down.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec

from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.hooks.base import HookState, SetupError
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import SignedIdentity
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import WorkloadIdentity
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.clock_jumps import is_future, sleep_unless_jump
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

DEFAULT_IDENTITY = "default"

_MAX_SLEEP_S = 3600.0

Sign = Callable[[Allocation, Task], Awaitable[list[SignedIdentity]]]
"""Requests new tokens for all of a task's identities. Raises NomadError."""

Changed = Callable[[Sequence[WorkloadIdentity]], None]
"""Called with the tokens that were renewed together."""


class Lives:
    """When a task's tokens are due, in Unix nanoseconds, by identity name."""

    def __init__(self, state: HookState | None = None) -> None:
        """state: persists the times across agent restarts; None keeps them in memory."""
        self._state = state
        saved = state.saved if state is not None else b""
        self.due = msgspec.msgpack.decode(saved, type=dict[str, int]) if saved else {}

    async def note(self, due: Mapping[str, int]) -> None:
        """Record the due times of newly signed tokens. Raises SetupError if they cannot be stored."""
        if due:
            self.due = {**self.due, **due}
            if self._state is not None:
                await self._state.save(msgspec.msgpack.encode(self.due))


class TaskTokens:
    """The tokens of all tasks on the node."""

    def __init__(
        self, sign: Sign, directories: TaskDirectories, clock: Clock, entropy: Entropy
    ) -> None:
        self._sign = sign
        self._directories = directories
        self._clock = clock
        self._entropy = entropy

    async def put(self, alloc: Allocation, task: Task, lives: Lives) -> dict[str, str]:
        """Write the tokens that the task's identities request, and return its variables. Raises NomadError."""
        requested = exposed(task)
        return await self._put(alloc, task, requested, lives) if requested else {}

    async def keep(self, alloc: Allocation, task: Task, lives: Lives, changed: Changed) -> None:
        """Renew tokens until canceled. Returns if none of them expires."""
        expiring = [
            identity
            for identity in exposed(task)
            # A variable cannot be renewed without telling the task.
            if identity.ttl > 0 and (identity.file or identity.change_mode in ("restart", "signal"))
        ]
        backoff = Backoff(self._entropy, first_s=1.0)
        # The renewal time is unknown for tokens that an older agent version wrote.
        now_ns = self._clock.now_ns()
        unknown = {i.name: self._due_ns(now_ns, i.ttl) for i in expiring if i.name not in lives.due}
        lives.due = {**lives.due, **unknown}
        while expiring:
            now_ns = self._clock.now_ns()
            postdated = [i.name for i in expiring if is_future(lives.due[i.name] - i.ttl, now_ns)]
            lives.due = {**lives.due, **dict.fromkeys(postdated, now_ns)}
            left_ns = min(lives.due[identity.name] for identity in expiring) - now_ns
            if left_ns > 0:
                await sleep_unless_jump(self._clock, min(left_ns / SECOND, _MAX_SLEEP_S))
                continue
            due = [identity for identity in expiring if lives.due[identity.name] <= now_ns]
            try:
                await self._put(alloc, task, due, lives)
            except NomadError as cause:
                log.warning(
                    "failed to renew task tokens",
                    alloc_id=alloc.id,
                    task=task.name,
                    error=cause.message,
                )
                shortest_s = min(identity.ttl for identity in due) / SECOND
                await asyncio.sleep(min(backoff.next_s(), shortest_s / 10))
            else:
                backoff.reset()
                changed(due)

    async def _put(
        self, alloc: Allocation, task: Task, requested: Sequence[WorkloadIdentity], due_times: Lives
    ) -> dict[str, str]:
        signed = {issued.name: issued for issued in await self._sign(alloc, task)}
        now_ns = self._clock.now_ns()
        variables: dict[str, str] = {}
        due: dict[str, int] = {}
        for identity in requested:
            token = signed.get(identity.name)
            if token is None:
                continue
            if identity.env:
                variables[_variable(identity)] = token.jwt
            if identity.file:
                await self._directories.write(
                    alloc.id,
                    task.name,
                    file_of(identity),
                    token.jwt.encode(),
                    mode=0o600,
                    user=task.user,
                )
            lifetime_ns = token.expires_ns - now_ns if token.expires_ns else identity.ttl
            if not 0 < lifetime_ns <= identity.ttl:
                lifetime_ns = identity.ttl  # This clock and the server's disagree.
            if identity.ttl > 0:
                due[identity.name] = self._due_ns(now_ns, lifetime_ns)
        try:
            await due_times.note(due)
        except SetupError as cause:
            # A later agent process may renew at the wrong time, but this one is still on schedule.
            log.warning(
                "failed to store token expiration times", alloc_id=alloc.id, error=cause.message
            )
        return variables

    def _due_ns(self, now_ns: int, lifetime_ns: int) -> int:
        return now_ns + round(lifetime_ns * self._entropy.uniform(0.6, 2 / 3))


def exposed(task: Task) -> list[WorkloadIdentity]:
    """The identities that the task sees as a file or a variable."""
    known = [task.identity] if task.identity is not None else []
    return [i for i in [*known, *(task.identities or [])] if i.env or i.file]


def file_of(identity: WorkloadIdentity) -> str:
    """Return the token's path, relative to the task directory."""
    if identity.filepath:
        return identity.filepath
    if identity.name in ("", DEFAULT_IDENTITY):
        return "secrets/nomad_token"
    return f"secrets/nomad_{identity.name}.jwt"


def _variable(identity: WorkloadIdentity) -> str:
    if identity.name in ("", DEFAULT_IDENTITY):
        return "NOMAD_TOKEN"
    return f"NOMAD_TOKEN_{identity.name}"
