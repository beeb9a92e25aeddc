"""Merge and filter the logs that one node holds for a job, in short steps that run in a thread."""

import heapq
import itertools
import re
from collections import deque
from collections.abc import Callable, Iterable

import msgspec

from nomadpy.agent.task_logs.cursor import Cursor, Piece, as_text, timestamp
from nomadpy.agent.task_logs.eviction import Retained
from nomadpy.agent.task_logs.sources import LogFiles, Source, Stream, streams_of
from nomadpy.agent.task_logs.store import Live
from nomadpy.agent.task_logs.tail import tail_position
from nomadpy.models.calls.job_logs import LogBatch, LogPosition, NodeLogsRead
from nomadpy.runtime import regexp
from nomadpy.runtime.clock import Clock

BATCH_BYTES = 128 * 1024
STEP_S = 0.02
_MAX_TIME_NS = 2**63 - 1
_PER_TEXT = re.compile(r"\\[Az]|\(\?[a-zA-Z]*-")
"""Syntax that can mean something else in a block of lines than in one line."""

_encode = msgspec.json.Encoder().encode


class _Reader:
    """One stream in a search."""

    def __init__(self, stream: Stream, *, final: bool, complete: bool) -> None:
        self.stream = stream
        self.key = f"{stream.source.key}/{stream.name}"
        self.final = final
        """Whether a last line without a newline is returned."""
        self.complete = complete
        """Whether nothing more can be written."""
        self.cursor: Cursor | None = None
        self.pieces: deque[Piece] = deque()
        self.labels = b""


class Search:
    """One request on one node. Its methods must not run concurrently."""

    def __init__(
        self,
        request: NodeLogsRead,
        files: Callable[[Source], LogFiles],
        clock: Clock,
        *,
        node_name: str,
    ) -> None:
        """Raises ValueError for an invalid pattern."""
        self._request = request
        self._files = files
        self._clock = clock
        self._node_name = node_name
        self._pattern = regexp.compile_pattern(request.grep) if request.grep else None
        self._in_block: regexp.Pattern | None = None
        if request.grep and not _PER_TEXT.search(request.grep):
            self._in_block = regexp.compile_pattern(f"(?m){request.grep}")
        self._started_ns = clock.now_ns()
        self._caught_up = False
        self._known: set[str] = set()
        self._unfinished: dict[str, list[_Reader]] = {}
        # By the earliest time that each reader's next line can have.
        self._heap: list[tuple[int, int, _Reader]] = []
        self._order = itertools.count()
        self._at_end: list[_Reader] = []
        self._batch = LogBatch()

    @property
    def is_idle(self) -> bool:
        """Whether everything has been read until the next `update`."""
        return not self._heap

    def update(self, live: Iterable[Live], retained: Iterable[Retained]) -> None:
        """Add new allocations, and look for new output. live: all of them. retained: the new ones."""
        request = self._request
        removed = dict.fromkeys(self._unfinished)
        for entry in live:
            if not self._belongs_to_job(entry.source):
                continue
            removed.pop(entry.source.key, None)
            if readers := self._add(entry.source, 0):
                self._unfinished[entry.source.key] = readers
            for reader in self._unfinished.get(entry.source.key, []):
                reader.final = not request.follow or reader.stream.task in entry.dead_tasks
                reader.complete = not request.follow or entry.is_terminal
        for key in removed:
            for reader in self._unfinished.pop(key):
                reader.final = reader.complete = True
        for archived in retained:
            if self._belongs_to_job(archived.source):
                self._add(
                    archived.source, archived.first_ns, wanted=archived.last_ns >= request.since_ns
                )
        for reader in self._at_end:
            self._push(0, reader)
        self._at_end.clear()

    def step(self) -> LogBatch:
        """Read for about STEP_S, or until the batch is full. Blocks."""
        batch, heap, request = self._batch, self._heap, self._request
        until_ns = request.until_ns or _MAX_TIME_NS
        deadline_s = self._clock.monotonic() + STEP_S
        size = 0
        while heap and size < BATCH_BYTES and self._clock.monotonic() < deadline_s:
            _, order, reader = heapq.heappop(heap)
            if reader.pieces:
                size += self._emit(reader, reader.pieces.popleft())
            if not reader.pieces and not self._read(reader):
                continue
            if not reader.pieces:
                heapq.heappush(heap, (0, order, reader))
            elif (next_ns := reader.pieces[0].time_ns) <= until_ns:
                heapq.heappush(heap, (next_ns, order, reader))
        batch.through_ns = heap[0][0] if heap else 0
        if not heap or (request.follow and batch.through_ns >= self._started_ns):
            self._caught_up = True
        batch.caught_up = self._caught_up
        self._batch = LogBatch()
        return batch

    def _belongs_to_job(self, source: Source) -> bool:
        request = self._request
        return (
            source.namespace == request.namespace
            and request.job_id in (source.job_id, source.parent_id)
            and source.create_index >= request.min_create_index
        )

    def _add(self, source: Source, first_ns: int, *, wanted: bool = True) -> list[_Reader]:
        request, batch = self._request, self._batch
        if source.key in self._known:
            return []
        self._known.add(source.key)
        batch.allocations += 1
        batch.tasks += [task for task in source.tasks if task not in batch.tasks]
        if not wanted or not source.alloc_id.startswith(request.alloc_prefix):
            return []
        if request.until_ns and first_ns > request.until_ns:
            return []
        readers = [
            _Reader(stream, final=True, complete=True)
            for stream in streams_of(source)
            if request.task in ("", stream.task)
        ]
        for reader in readers:
            self._push(first_ns, reader)
        return readers

    def _push(self, time_ns: int, reader: _Reader) -> None:
        heapq.heappush(self._heap, (time_ns, next(self._order), reader))

    def _read(self, reader: _Reader) -> bool:
        """Read the next block. Returns False if there is none."""
        stream = reader.stream
        if reader.cursor is None:
            reader.labels = self._labels(stream)
            reader.cursor = Cursor(
                self._files(stream.source),
                stream.name,
                position=self._request.resume.get(reader.key) or self._tail_start(stream),
                since_ns=self._request.since_ns,
                follow=self._request.follow,
                wanted=None if self._in_block is None else self._may_match,
            )
        cursor = reader.cursor
        where = f"{stream.name} of allocation {stream.source.alloc_id[:8]}"
        try:
            pieces = cursor.read(final=reader.final)
        except OSError as error:
            self._batch.warnings.append(f"cannot read {where}: {error.strerror or error}")
            return False
        if cursor.lost_files:
            self._batch.warnings.append(f"part of {where} is missing: {cursor.problem}")
            cursor.lost_files = 0
        if pieces is None and not reader.complete:
            self._at_end.append(reader)
        reader.pieces.extend(pieces or ())
        return pieces is not None

    def _tail_start(self, stream: Stream) -> LogPosition | None:
        if self._request.tail <= 0 or self._caught_up:
            return None
        try:
            return tail_position(self._files(stream.source), stream.name, self._request.tail)
        except OSError:  # The cursor reports the problem.
            return None

    def _may_match(self, block: bytes) -> bool:
        assert self._in_block is not None
        return self._in_block.search(as_text(block))

    def _emit(self, reader: _Reader, piece: Piece) -> int:
        lines = piece.lines()
        if self._pattern is not None:
            lines = list(filter(self._pattern.search, lines))
        if not lines:
            return 0
        head = b'{"Time":"%b",%b,%b%b"Message":' % (
            timestamp(piece.time_ns).encode(),
            reader.labels,
            b'"Approximate":true,' if piece.approximate else b"",
            b'"Partial":true,' if piece.partial else b"",
        )
        record = head + (b"}\n" + head).join(map(_encode, lines)) + b"}\n"
        batch = self._batch
        batch.times.append(piece.time_ns)
        batch.records.append(record)
        batch.positions[reader.key] = piece.end
        return len(record)

    def _labels(self, stream: Stream) -> bytes:
        source = stream.source
        labels = {
            "Namespace": source.namespace,
            "JobID": source.job_id,
            "TaskGroup": source.group,
            "Task": stream.task,
            "AllocID": source.alloc_id,
            "NodeID": self._request.node_id,
            "NodeName": self._node_name,
            "Stream": stream.kind,
        }
        return _encode(labels)[1:-1]
