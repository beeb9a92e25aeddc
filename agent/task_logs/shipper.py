"""Ship a node's task logs to one receiver, at least once.

The log files are the only buffer, so a slow or dead receiver never blocks a task. If the receiver is unavailable for
longer than rotation and retention keep the files, the loss is counted. A checkpoint records what was delivered.
"""

import asyncio
import os
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from nomadpy.agent.task_logs.archive import private_file
from nomadpy.agent.task_logs.cursor import Cursor
from nomadpy.agent.task_logs.receiver import Batch, NodeLabels, Receiver, UnavailableError
from nomadpy.agent.task_logs.sources import Source, Stream, streams_of
from nomadpy.agent.task_logs.store import FileEnds, LogStore
from nomadpy.models.calls.job_logs import LogPosition
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.error_text import without_errno

log = logs.get(__name__)

POLL_S = 1.0
CHECKPOINT_S = 1.0
BATCH_BYTES = 512 * 1024
BATCH_LINES = 2000
STEP_S = 0.1
MAX_OPEN_ARCHIVES = 32
WARN_S = 60.0
_START = LogPosition(0, 0)


class Checkpoint(msgspec.Struct, kw_only=True):
    """What has been delivered.

    since_ns: when shipping was first configured; older lines are not shipped. retained_ns: archives up to this one are
    complete, unless they are in `positions`. positions: by Source.key and stream name.
    """

    since_ns: int
    retained_ns: int
    positions: dict[str, dict[str, LogPosition]] = {}


@dataclass
class Counters:
    """Totals since the agent started. dropped_files: log files that were deleted before they were fully shipped."""

    sent_lines: int = 0
    dropped_lines: int = 0
    dropped_files: int = 0
    failures: int = 0


class _Tail:
    """One stream that may have lines to ship."""

    def __init__(self, stream: Stream, cursor: Cursor) -> None:
        self.stream = stream
        self.cursor = cursor
        self.final = False
        self.complete = False
        """Whether the allocation has stopped, as of before the last read."""
        self.drained = False
        self.failed = False


class Shipper:
    """Ships until canceled."""

    def __init__(
        self,
        store: LogStore,
        receiver: Receiver,
        node: Callable[[], NodeLabels],
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        self.name = receiver.name
        self.counters = Counters()
        self._store = store
        self._receiver = receiver
        self._node = node
        self._clock = clock
        self._backoff = Backoff(entropy, first_s=1.0, most_s=30.0)
        self._path = os.path.join(store.directory, f"{receiver.name}.checkpoint")
        self._log = log.bind(receiver=receiver.name)
        self._state = Checkpoint(since_ns=clock.now_ns(), retained_ns=0)
        self._saved = (b"", -CHECKPOINT_S)
        self._writing = threading.Lock()
        self._tails: dict[str, list[_Tail]] = {}
        self._rotation: deque[_Tail] = deque()
        self._archives: dict[str, Source] = {}
        """Those that are not fully shipped, oldest first."""
        self._in_flight: dict[tuple[str, str], LogPosition] = {}
        self._warned_s: dict[str, float] = {}

    async def load(self) -> None:
        """Load the checkpoint, after the store has loaded and before it deletes anything."""
        retained = self._store.retained()
        self._state.retained_ns = retained[-1].retained_ns if retained else 0
        saved = await asyncio.to_thread(self._read_checkpoint)
        if saved is not None:
            # The clock may have been ahead.
            saved.since_ns = min(saved.since_ns, self._state.since_ns)
        self._state = saved or self._state
        self._archives = {
            archive.source.key: archive.source
            for archive in retained
            if archive.source.key in self._state.positions
        }
        self._store.on_discard.append(self._discarded)
        await self._checkpoint()

    async def run(self) -> None:
        """Ship forever."""
        try:
            while True:
                try:
                    await self._step()
                except Exception:  # noqa: BLE001 - a bug here must not stop the agent
                    self.counters.failures += 1
                    self._log.exception("unexpected error while shipping task logs")
                    # Start over from the delivered positions.
                    self._tails, self._rotation, self._in_flight = {}, deque(), {}
                    await asyncio.sleep(WARN_S)
        finally:
            # This is short, and saves a clean shutdown from repeating lines.
            self._write_checkpoint(msgspec.json.encode(self._state))
            self._store.on_discard.remove(self._discarded)
            await self._receiver.close()

    async def _step(self) -> None:
        self._refresh()
        batch, messages, lines = await asyncio.to_thread(self._read, self._node())
        await self._ship(batch, messages, lines)
        await self._checkpoint()
        if not self._rotation and not self._has_waiting_archives():
            await asyncio.sleep(POLL_S)

    def _has_waiting_archives(self) -> bool:
        return any(key not in self._tails for key in self._archives)

    def _refresh(self) -> None:
        """Track new allocations and archives, forget finished ones, and give every idle stream a turn."""
        state, live = self._state, {entry.source.key: entry for entry in self._store.live()}
        for archived in self._store.retained(state.retained_ns):
            state.retained_ns = archived.retained_ns
            state.positions.setdefault(archived.source.key, {})
            self._archives[archived.source.key] = archived.source
        for key in [key for key in state.positions if key not in live]:
            tails = self._tails.get(key)
            if key not in self._archives or (tails and all(tail.drained for tail in tails)):
                del state.positions[key]
                self._archives.pop(key, None)
                self._tails.pop(key, None)
        for key, entry in live.items():
            self._track(entry.source)
            for tail in self._tails[key]:
                tail.final = entry.is_terminal or tail.stream.task in entry.dead_tasks
                tail.complete = entry.is_terminal
        for key, source in self._archives.items():
            if len(self._tails) < len(live) + MAX_OPEN_ARCHIVES:
                self._track(source)
            for tail in self._tails.get(key, []):
                tail.final = tail.complete = True
        waiting = set(self._rotation)
        self._rotation = deque(
            tail for tail in self._rotation if tail.stream.source.key in self._tails
        )
        for tails in self._tails.values():
            self._rotation.extend(
                tail for tail in tails if not tail.drained and tail not in waiting
            )

    def _track(self, source: Source) -> None:
        if source.key in self._tails:
            return
        since_ns = self._state.since_ns
        positions = self._state.positions.setdefault(source.key, {})
        # A newer allocation is shipped in full, even if the clock has been set back since.
        is_new = source.added_ns >= since_ns
        files = self._store.files(source)
        self._tails[source.key] = [
            _Tail(
                stream,
                Cursor(
                    files,
                    stream.name,
                    position=positions.get(stream.name, _START if is_new else None),
                    since_ns=0 if is_new else since_ns,
                ),
            )
            for stream in streams_of(source)
        ]

    def _read(self, node: NodeLabels) -> tuple[Batch, list[bytes], int]:
        """Read the streams in turn until the batch is full or all are at their end, and encode it. Blocks."""
        batch: Batch = []
        size = lines = 0
        deadline_s = self._clock.monotonic() + STEP_S
        while self._rotation and size < BATCH_BYTES and lines < BATCH_LINES:
            tail = self._rotation.popleft()
            try:
                pieces = tail.cursor.read(final=tail.final)
            except OSError as error:
                pieces = None
                if not tail.failed:
                    tail.cursor.lost_files, tail.cursor.problem = 1, without_errno(error)
                tail.failed = True
            if pieces is None:
                tail.drained = tail.complete
            else:
                self._rotation.append(tail)
                tail.failed = False
            if pieces:
                batch.append((tail.stream, pieces))
                size += sum(len(piece.data) for piece in pieces)
                lines += sum(piece.line_count for piece in pieces)
            if self._clock.monotonic() > deadline_s:
                break
        return batch, self._receiver.encode(batch, node) if lines else [], lines

    async def _ship(self, batch: Batch, messages: list[bytes], lines: int) -> None:
        for tails in self._tails.values():
            for tail in tails:
                if tail.cursor.lost_files:
                    self._dropped(tail.stream.source, tail.cursor.lost_files, tail.cursor.problem)
                    tail.cursor.lost_files = 0
        self._in_flight = {
            (stream.source.key, stream.name): pieces[-1].end for stream, pieces in batch
        }
        if lines:
            await self._deliver(messages, lines)
        for (key, name), position in self._in_flight.items():
            if key in self._state.positions:
                self._state.positions[key][name] = position
        self._in_flight = {}

    async def _deliver(self, messages: list[bytes], lines: int) -> None:
        while True:
            try:
                rejected = await self._receiver.send(messages, lines)
                break
            except UnavailableError as error:
                self.counters.failures += 1
                self._warn("failed to ship task logs; retrying", error=str(error))
                await asyncio.sleep(max(self._backoff.next_s(), error.retry_after_s))
        self._backoff.reset()
        self.counters.sent_lines += lines - rejected.lines
        self.counters.dropped_lines += rejected.lines
        if rejected.lines:
            self._warn("receiver rejected task logs", lines=rejected.lines, reason=rejected.reason)

    def _discarded(self, source: Source, ends: FileEnds, retained_ns: int) -> None:
        """Count what was not shipped of logs that are gone."""
        state, key = self._state, source.key
        self._archives.pop(key, None)
        if key not in state.positions and 0 < retained_ns <= state.retained_ns:
            return
        positions = state.positions.get(key, {})
        lost = sum(
            end > (self._in_flight.get((key, name)) or positions.get(name, _START))
            for name, stream_ends in ends.items()
            for end in stream_ends
        )
        if lost:
            self._dropped(source, lost, "deleted before it was shipped")

    def _dropped(self, source: Source, files: int, reason: str) -> None:
        self.counters.dropped_files += files
        self._warn("task logs were not shipped", alloc_id=source.alloc_id, reason=reason)

    def _warn(self, message: str, **fields: object) -> None:
        now_s = self._clock.monotonic()
        if now_s - self._warned_s.get(message, -WARN_S) >= WARN_S:
            self._warned_s[message] = now_s
            self._log.warning(message, **fields)

    async def _checkpoint(self) -> None:
        saved, saved_s = self._saved
        now_s = self._clock.monotonic()
        if self._rotation and now_s - saved_s < CHECKPOINT_S:
            return
        data = msgspec.json.encode(self._state)
        if data != saved and await asyncio.to_thread(self._write_checkpoint, data):
            self._saved = data, now_s

    def _write_checkpoint(self, data: bytes) -> bool:
        try:
            with self._writing:
                os.makedirs(self._store.directory, mode=0o700, exist_ok=True)
                with open(f"{self._path}.new", "wb", opener=private_file) as file:
                    file.write(data)
                    file.flush()
                    os.fsync(file.fileno())
                os.replace(f"{self._path}.new", self._path)
        except OSError as error:
            self._warn("failed to save the log shipping checkpoint", error=str(error))
            return False
        return True

    def _read_checkpoint(self) -> Checkpoint | None:
        try:
            with open(self._path, "rb") as file:
                return msgspec.json.decode(file.read(), type=Checkpoint)
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            self._log.warning(
                "log shipping checkpoint is unreadable; shipping all logs again", error=str(error)
            )
            return Checkpoint(since_ns=0, retained_ns=0)
