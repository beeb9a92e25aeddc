"""A bounded buffer of a server's recent events, shared by all subscribers.

A subscriber is only a position in the log: it holds no events, and events do not track
subscribers. A stalled subscriber therefore costs only its connection buffer, and it gets an
error once the buffer moves past its position. Every server applies the same log, so a
subscriber can resume on any of them.

Subscribers are woken in small batches, each followed by a pause of equal length. Other work
always gets at least half of the event loop's time, and events that arrive during the pause are
sent together.
"""

import asyncio
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from nomadpy.runtime import logs
from nomadpy.runtime.errors import EventsGoneError
from nomadpy.server.cluster.events.from_changes import EntryEvents, PendingEvent, events_of
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ACL_POLICIES, ACL_ROLES, ACL_TOKENS

log = logs.get(__name__)

MAX_BYTES = 64 << 20
CHUNK_BYTES = 64 << 10
"""The approximate chunk size. A frame can span several chunks."""
EVENTS_PER_STEP = 64
"""The number of events to encode or skip before yielding to the event loop."""
KEPT_CHUNKS = 64
WOKEN_TOGETHER = 16
MAX_PAUSE_S = 1.0

_ACL_TABLES = frozenset((ACL_TOKENS.name, ACL_POLICIES.name, ACL_ROLES.name))


class Position(NamedTuple):
    """A subscriber's next event: number `event` of the entry at index `entry`, or of the next entry
    after it.

    `begun` is true if part of that entry's frame has already been sent.
    """

    entry: int
    event: int = 0
    begun: bool = False


class Chunk(NamedTuple):
    """Zero or more complete or partial JSON lines. `after` is the next position, and `last` means
    that nothing is left to send.
    """

    data: bytes
    after: Position
    last: bool


class View(msgspec.Struct, frozen=True):
    """A subscriber's event filter. Subscribers with the same `name` share chunks, and `shows` tests
    one event. `redact` removes what the subscriber may not see from an event's JSON.
    """

    name: tuple[object, ...]
    shows: Callable[[PendingEvent], bool]
    redact: Callable[[PendingEvent, bytes], bytes] | None = None


class EventStream:
    """The events that one server has applied. `run` runs for the lifetime of the server."""

    def __init__(self, begin: int, *, max_events: int, max_bytes: int = MAX_BYTES) -> None:
        """begin: the current state index. max_events: the buffer size, where 0 disables the stream."""
        self._max_events = max_events
        self._max_bytes = max_bytes
        self._indexes: list[int] = []
        self._entries: list[EntryEvents] = []
        self._start = 0  # earlier items in both lists have been evicted
        self._chunks: OrderedDict[tuple[object, ...], Chunk] = OrderedDict()
        self._waiting: dict[asyncio.Future[None], None] = {}
        self._fresh = asyncio.Event()
        self.events = 0
        self.bytes = 0
        self.gone = begin
        """Events up to this index may be missing here."""
        self.replaced = 0
        """The index of the last snapshot restore. Events from before it do not describe the current
        state.
        """
        self.rights_changed = 0
        """The index of the last token, policy or role change."""
        self.resets = 0
        """How often the buffer was cleared. A reader that began before a reset has missed events."""

    @property
    def enabled(self) -> bool:
        """Whether events are kept at all."""
        return self._max_events > 0

    # -- writing ----------------------------------------------------------------------------------------

    def note(self, changes: ChangeSet, snapshot: Snapshot) -> None:
        """Record one log entry. `snapshot` is the state after it."""
        if not self.enabled:
            return
        if changes.restored:
            self._reset(changes)
        elif not changes.changes:
            return
        elif not _ACL_TABLES.isdisjoint(change.table for change in changes.changes):
            self.rights_changed = changes.index
        try:
            entry_events = events_of(changes, snapshot)
        except Exception:
            # This is a bug. Subscribers must not continue as if they had missed nothing.
            log.exception("failed to generate events", index=changes.index, command=changes.command)
            self._clear(changes.index)
            entry_events = None
        if entry_events:
            self._indexes.append(changes.index)
            self._entries.append(entry_events)
            self.events += len(entry_events)
            self.bytes += entry_events.size
            self._trim()
        if self._waiting:
            self._fresh.set()

    def _reset(self, changes: ChangeSet) -> None:
        self.rights_changed = changes.index
        if changes.command:
            # An operator's restore is a log entry, and has its own event.
            self._clear(changes.index - 1)
            self.replaced = changes.index
        else:
            self._clear(changes.index)

    def _clear(self, gone: int) -> None:
        self._indexes, self._entries, self._start = [], [], 0
        self._chunks.clear()
        self.events = self.bytes = 0
        self.resets += 1
        self.gone = gone

    def _trim(self) -> None:
        newest = len(self._entries) - 1
        while self._start < newest and (
            self.events > self._max_events or self.bytes > self._max_bytes
        ):
            entry = self._entries[self._start]
            self.gone = self._indexes[self._start]
            self.events -= len(entry)
            self.bytes -= entry.size
            self._entries[self._start] = _NONE
            self._start += 1
        if self._start > 1024 and self._start * 2 > len(self._entries):
            del self._entries[: self._start]
            del self._indexes[: self._start]
            self._start = 0

    # -- reading ----------------------------------------------------------------------------------------

    def has_all_from(self, index: int) -> bool:
        """Whether every event from this index on is buffered. Index 0 accepts whatever is available."""
        return index == 0 or index > max(self.gone, self.replaced)

    def begin(self, index: int) -> Position:
        """Return the starting position for this index, or the oldest event if it is no longer
        buffered.
        """
        return Position(max(index, self.gone + 1))

    def take(self, view: View, at: Position) -> Chunk:
        """Return the chunk at a position for this view.

        Raises EventsGoneError if it is no longer buffered.
        """
        if at.entry <= self.gone:
            raise EventsGoneError(
                f"this subscriber fell behind: events up to index {self.gone} are no longer "
                f"available on this server; reload the state, or resume with index={at.entry} on "
                "another server"
            )
        newest = self._indexes[-1] if self._indexes else 0
        key = (view.name, at, newest)
        chunk = self._chunks.get(key)
        if chunk is None:
            chunk = self._chunks[key] = self._joined(view, at)
            if len(self._chunks) > KEPT_CHUNKS:
                self._chunks.popitem(last=False)
        return chunk

    def _joined(self, view: View, at: Position) -> Chunk:
        pieces: list[bytes] = []
        size = seen = 0
        offset = bisect_left(self._indexes, at.entry, lo=self._start)
        while offset < len(self._entries):
            index, entry = self._indexes[offset], self._entries[offset]
            number, in_frame = (at.event, at.begun) if at.entry == index else (0, False)
            while number < len(entry):
                if size >= CHUNK_BYTES or seen >= EVENTS_PER_STEP:
                    return Chunk(b"".join(pieces), Position(index, number, in_frame), last=False)
                event = entry.event(number)
                number, seen = number + 1, seen + 1
                if not view.shows(event):
                    continue
                before = entry.size
                body = entry.encoded(event)
                self.bytes += entry.size - before
                if view.redact:
                    body = view.redact(event, body)
                pieces += (b"," if in_frame else b'{"Index":%d,"Events":[' % index, body)
                size += len(body)
                in_frame = True
            if in_frame:
                pieces.append(b"]}\n")
            at = Position(index + 1)
            offset += 1
        return Chunk(b"".join(pieces), at, last=True)

    async def changed(self) -> None:
        """Return soon after the next change. A reader who does not await between `take` and this misses nothing."""
        waiter = asyncio.get_running_loop().create_future()
        self._waiting[waiter] = None
        try:
            await waiter
        finally:
            self._waiting.pop(waiter, None)

    async def run(self) -> None:
        """Wake readers until canceled."""
        loop = asyncio.get_running_loop()
        while True:
            await self._fresh.wait()
            self._fresh.clear()
            started = loop.time()
            for number, reader in enumerate(list(self._waiting)):
                if not reader.done():
                    reader.set_result(None)
                if number % WOKEN_TOGETHER == WOKEN_TOGETHER - 1:
                    await asyncio.sleep(0)
            await asyncio.sleep(min(loop.time() - started, MAX_PAUSE_S))


_NONE = EntryEvents(0, "")
