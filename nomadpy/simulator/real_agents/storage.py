"""The storage that survives an agent crash: client state and allocation directories.

Writes take time and return once they are durable. After a crash or power loss, a prefix of the in-flight writes has been
applied, as in a database log.
"""

import asyncio
import errno
import inspect
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, cast

import msgspec

from nomadpy.agent.alloc_dir.task_dir import DirectoryError, MemoryDirectories, TaskDirectories
from nomadpy.agent.state.local_state import AllocRecord, LocalState, MemoryState
from nomadpy.runtime.entropy import Entropy

WRITE_S = (0.0005, 0.008)
_NEED_SPACE = ("put_", "delete_", "build", "write", "adopt")
"""The name prefixes of the methods that fail on a full disk."""


class ProcessStorage:
    """The storage as one agent process sees it. If `full`, writes that need space fail, and `refused` records that one did."""

    def __init__(
        self, entropy: Entropy, state: DamageableState, directories: MemoryDirectories
    ) -> None:
        self.full = self.refused = False
        self._entropy = entropy
        self._dead = False
        self._in_flight: deque[tuple[Coroutine[Any, Any, Any], asyncio.Future[Any]]] = deque()
        self._last_s = 0.0
        self.state = cast(LocalState, _OrderedProxy(state, self, _full_disk))
        self.directories = cast(TaskDirectories, _OrderedProxy(directories, self, _full_directory))

    def end(self) -> None:
        """Decide which in-flight writes survive the crash."""
        self._dead = True
        survive = int(self._entropy.uniform(0, len(self._in_flight) + 0.999))
        for number, (work, _) in enumerate(self._in_flight):
            if number < survive:
                _run(work)
            else:
                work.close()
        self._in_flight.clear()

    async def do[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run an operation in order. If the caller is canceled, it still completes, as it would in the real client's thread."""
        if self._dead:
            raise asyncio.CancelledError
        loop = asyncio.get_running_loop()
        # Strictly later than the previous operation, because simultaneous timers are unordered.
        self._last_s = max(self._last_s + 1e-6, loop.time() + self._entropy.uniform(*WRITE_S))
        done: asyncio.Future[T] = loop.create_future()
        self._in_flight.append((work(), done))
        loop.call_at(self._last_s, self._next)
        return await done

    def _next(self) -> None:
        if not self._in_flight:
            return
        work, done = self._in_flight.popleft()
        try:
            result = _run(work)
        except OSError as error:
            if not done.done():
                done.set_exception(error)
        else:
            if not done.done():
                done.set_result(result)


class _OrderedProxy:
    """A proxy that forwards calls in order."""

    def __init__(
        self, inner: Any, storage: ProcessStorage, refusal: Callable[[], Exception]
    ) -> None:
        """refusal: the error to raise when the disk is full."""
        self._inner = inner
        self._storage = storage
        self._disk_full_error = refusal

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._inner, name)
        if not inspect.iscoroutinefunction(method):
            return method

        async def call(*values: Any, **kwargs: Any) -> Any:
            if self._storage.full and name.startswith(_NEED_SPACE):
                self._storage.refused = True
                raise self._disk_full_error()
            return await self._storage.do(lambda: method(*values, **kwargs))

        return call


class HostDirectories(MemoryDirectories):
    """MemoryDirectories that the checks can also inspect."""

    def ids(self) -> list[str]:
        """Allocations that have a directory."""
        return sorted(self._files)

    def files(self, alloc_id: str) -> dict[str, bytes]:
        """An allocation's files by path, which its tasks can change."""
        return self._files.get(alloc_id, {})


class DamageableState(MemoryState):
    """A MemoryState that can lose its contents."""

    def lose_alloc(self, entropy: Entropy) -> str:
        """Drop one row as if it were corrupt. Returns its allocation ID, or "" if there is none."""
        if not self._allocs:
            return ""
        lost = entropy.choice(sorted(self._allocs))
        del self._allocs[lost]
        return lost

    def records(self) -> list[AllocRecord]:
        """Return the allocation records that the next agent process will load."""
        return [self._allocs[key] for key in sorted(self._allocs)]

    def check(self) -> str:
        """Describe a record that would not survive a round trip through a file, or return ""."""
        for record in self.records():
            if msgspec.msgpack.decode(msgspec.msgpack.encode(record), type=AllocRecord) != record:
                return f"the record of {record.alloc.id} is not the same when it is read"
        return ""


def _full_disk() -> Exception:
    return OSError(errno.ENOSPC, "no space left on device")


def _full_directory() -> Exception:
    return DirectoryError("no space left on device")


def _run[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends."""
    try:
        work.send(None)
    except StopIteration as done:
        return cast(T, done.value)
    raise AssertionError("storage in memory does not wait")
