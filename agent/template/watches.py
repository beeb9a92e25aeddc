"""Keep template inputs up to date, with one shared watch per input and set of permissions.

A watch starts with its first subscriber, stops with its last, and reads with the identity of one of them. It keeps
its last value while the servers are unreachable.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

import msgspec

from nomadpy.agent.template.settings import TemplateSettings
from nomadpy.jobspec.template.inputs import Input
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff, doubled
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.runtime.event_loop.notifier import ChangeNotifier

log = logs.get(__name__)

_REJECTIONS = (InvalidRequestError, NotFoundError, PermissionDeniedError)
PAUSE_S, LONGEST_PAUSE_S = 1.0, 8.0
"""The minimum delay between reads of one input.

All lists of a kind share one index, so a blocking query may return immediately with no change. The delay then
grows.
"""


class Reading(msgspec.Struct, frozen=True, kw_only=True):
    """A read result. value: None if the input does not exist. index: for the next blocking query."""

    value: Any
    index: int


Read = Callable[[Input, int], Awaitable[Reading]]
"""Reads an input once it has changed since an index; 0 returns immediately. Raises NomadError."""


class _Watch:
    """One input. known: whether it has been read. error: the current read error. unreachable: no server responds."""

    def __init__(self, wanted: Input) -> None:
        self.wanted = wanted
        self.known = False
        self.value: Any = None
        self.problem = ""
        self.unreachable = False
        self.users: dict[Followed, Read] = {}
        self.task: asyncio.Task[None] | None = None


class Watches:
    """All template watches on the node."""

    def __init__(self, settings: TemplateSettings, entropy: Entropy) -> None:
        self._settings = settings
        self._entropy = entropy
        self._watches: dict[tuple[object, Input], _Watch] = {}
        self._group: asyncio.TaskGroup | None = None

    def __len__(self) -> int:
        """Return the number of watches."""
        return len(self._watches)

    async def run(self) -> None:
        """Run the watches forever."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            for watch in self._watches.values():
                self._begin(watch)
            await asyncio.get_running_loop().create_future()

    def add(self, rights: object, wanted: Input, user: Followed, read: Read) -> _Watch:
        """Subscribe a user to an input."""
        watch = self._watches.get((rights, wanted))
        if watch is None:
            watch = self._watches[rights, wanted] = _Watch(wanted)
            self._begin(watch)
        watch.users[user] = read
        return watch

    def remove(self, rights: object, wanted: Input, user: Followed) -> None:
        """Unsubscribe a user from an input."""
        watch = self._watches[rights, wanted]
        del watch.users[user]
        if not watch.users:
            del self._watches[rights, wanted]
            if watch.task is not None:
                watch.task.cancel()

    def _begin(self, watch: _Watch) -> None:
        if self._group is not None:
            watch.task = self._group.create_task(
                self._follow(watch), name=f"template input {watch.wanted}"
            )

    async def _follow(self, watch: _Watch) -> None:
        settings, index, pause_s = self._settings, 0, PAUSE_S
        loop = asyncio.get_running_loop()
        backoff = Backoff(
            self._entropy, first_s=settings.retry_s, most_s=max(settings.retry_most_s, 0.1)
        )
        while True:
            user, read = next(iter(watch.users.items()))
            begin = loop.time()
            try:
                reading = await read(watch.wanted, index)
            except Exception as cause:
                if not isinstance(cause, NomadError):
                    log.exception(
                        "unexpected error reading template input", input=str(watch.wanted)
                    )
                self._failed(watch, cause)
                if watch.users.pop(user, None) is not None:
                    # Another subscriber may still have permissions that this one has lost.
                    watch.users[user] = read
                await asyncio.sleep(backoff.next_s())
                continue
            backoff.reset()
            changed = not watch.known or bool(watch.problem) or reading.value != watch.value
            watch.known, watch.value, watch.problem, watch.unreachable = (
                True,
                reading.value,
                "",
                False,
            )
            # Restored servers begin with a lower index.
            index = reading.index if reading.index >= index else 0
            if changed:
                self._notify(watch)
            returned_early = not changed and loop.time() - begin < LONGEST_PAUSE_S
            pause_s = doubled(pause_s, LONGEST_PAUSE_S) if returned_early else PAUSE_S
            await asyncio.sleep(pause_s)

    def _failed(self, watch: _Watch, cause: Exception) -> None:
        message = cause.message if isinstance(cause, NomadError) else "internal error"
        if watch.problem != message:
            log.info("failed to read template input", input=str(watch.wanted), error=message)
            watch.problem, watch.unreachable = message, not isinstance(cause, _REJECTIONS)
            self._notify(watch)

    def _notify(self, watch: _Watch) -> None:
        for user in watch.users:
            user.changes.beat()


class Followed:
    """The inputs that one task's templates currently use. changes: fires when one of them changes."""

    def __init__(
        self,
        watches: Watches,
        reads: Callable[[Input], tuple[object, Read]],
        before: Mapping[Input, Any],
    ) -> None:
        """reads: returns an input's permission key and reader. before: earlier values, used while servers are unreachable."""
        self.changes = ChangeNotifier()
        self._watches = watches
        self._reads = reads
        self._before = before
        self._used: dict[Input, _Watch] = {}

    def follow(self, wanted: Iterable[Input]) -> None:
        """Watch exactly these inputs."""
        now = dict.fromkeys(wanted)
        for item in [item for item in self._used if item not in now]:
            del self._used[item]
            self._watches.remove(self._reads(item)[0], item, self)
        for item in now:
            if item not in self._used:
                permissions, read = self._reads(item)
                watch = self._used[item] = self._watches.add(permissions, item, self, read)
                # A watch shared with another task may already have its result, and will not report it again.
                if watch.known or watch.problem:
                    self.changes.beat()

    def close(self) -> None:
        """Stop following all inputs."""
        self.follow(())

    def known(self) -> dict[Input, Any]:
        """Return the values of the inputs that have been read."""
        values = {item: watch.value for item, watch in self._used.items() if watch.known}
        for item, watch in self._used.items():
            if watch.unreachable and not watch.known and item in self._before:
                values[item] = self._before[item]
        return values

    def problem(self, wanted: Input) -> str:
        """Why an input cannot be read now, "" when it can."""
        watch = self._used.get(wanted)
        return watch.problem if watch is not None else ""
