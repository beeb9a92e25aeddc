"""Follow and rotate HAProxy's access log, and serve the servers' queries about it."""

import asyncio
import collections
import threading
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from nomadpy.agent.ingress.backends import backend_name
from nomadpy.agent.ingress.haproxy import ACCESS_LOG, KEPT_LOGS, Haproxy
from nomadpy.agent.ingress.log_rotation import text_start
from nomadpy.agent.ingress.requests.files import read_forward, size_of
from nomadpy.agent.ingress.requests.history import RequestHistory
from nomadpy.agent.ingress.requests.lines import sample, time_ns
from nomadpy.agent.ingress.requests.search import search
from nomadpy.agent.ingress.requests.stuck import StuckByService, is_usual, parse_stuck
from nomadpy.agent.ingress.runtime_api import Worker
from nomadpy.models.network.requests import (
    FINE_STEP_S,
    STUCK_S,
    NodeFigures,
    NodeFiguresRequest,
    NodeMatches,
    NodeSearchRequest,
)
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import DefiniteError
from nomadpy.runtime.units import SECOND

REPLAY_BYTES = 8 << 20
"""How much of the log a restarted agent reads: about 45,000 requests."""
_USUAL_S = 20 * 60
"""The period that shows how long a path normally takes."""
UNREAD_BYTES = 1 << 18
"""How much may accumulate before it is read without a query."""


class AccessLog:
    """Has no task of its own: it reads when it is queried, or when the controller finds that enough is unread."""

    def __init__(self, haproxy: Haproxy, clock: Clock, *, is_enabled: bool) -> None:
        self._haproxy = haproxy
        self._clock = clock
        self._is_enabled = is_enabled
        self._path = haproxy.directory / ACCESS_LOG
        self._rotated = [Path(f"{self._path}.{number}") for number in range(1, KEPT_LOGS + 1)]
        self._history = RequestHistory()
        self._offset: int | None = None
        self._has_gap = False
        self._started_ns = clock.now_ns()
        self._latencies: dict[tuple[str, str], tuple[int, int]] = {}
        """Each service's requests and their total latency in milliseconds, since they were last taken."""
        self._broken: collections.Counter[tuple[str, str]] = collections.Counter()
        self._stuck: StuckByService = {}
        self._stuck_noted_s = 0
        self._lock = threading.Lock()
        """A thread keeps running after its caller is canceled."""
        self._figures_queue = asyncio.Lock()
        self._search_queue = asyncio.Lock()

    async def keep_up(self) -> None:
        """Count the new requests if there are many. Raises OSError."""
        if not 0 <= size_of(self._path) - (self._offset or 0) < UNREAD_BYTES:
            await self._in_thread(self._read_new)

    async def rotate(self) -> None:
        """Rotate a full log without losing its unread requests. Raises OSError and HaproxyError."""
        worker = await self._haproxy.api.worker()
        await self._in_thread(lambda: self._rotate(worker))

    async def take_mean_latencies(self) -> dict[tuple[str, str], float]:
        """Return the mean in milliseconds since the last call, by namespace and service. Raises OSError."""

        def take() -> dict[tuple[str, str], float]:
            self._read_new()
            latencies, self._latencies = self._latencies, {}
            return {key: total_ms / count for key, (count, total_ms) in latencies.items()}

        return await self._in_thread(take) if self._is_enabled else {}

    async def take_broken_counts(self) -> dict[tuple[str, str], int]:
        """Return the requests to broken pages that were read since the last call, by namespace and service."""

        def take() -> dict[tuple[str, str], int]:
            broken = dict(self._broken)
            self._broken.clear()
            return broken

        return await self._in_thread(take) if self._broken else {}

    async def note_stuck(self, outputs: list[str]) -> StuckByService:
        """Remember and return the requests that are stuck now. outputs: each HAProxy worker's table."""
        now_s = self._clock.now_ns() // SECOND

        def find() -> StuckByService:
            services = parse_stuck(outputs, now_s)
            for (namespace, service), rows in services.items():
                query = NodeFiguresRequest(
                    namespace=namespace, services=(service,), since_s=now_s - _USUAL_S
                )
                if recent := self._history.query(query).services.get(service):
                    rows[:] = [row for row in rows if not is_usual(row, recent)]
            return services

        has_entries = any("key=" in output for output in outputs)
        self._stuck = await self._in_thread(find) if has_entries else {}
        self._stuck_noted_s = now_s
        return self._stuck

    async def figures(self, _: object, request: NodeFiguresRequest) -> NodeFigures:
        """Client.RequestFigures: the figures up to the present."""

        def read() -> NodeFigures:
            self._read_new()
            if request.until_s is not None:
                return self._history.query(request)
            # What was logged while the clock was ahead must not count as current.
            now_s = self._clock.now_ns() // SECOND
            figures = self._history.query(replace(request, until_s=now_s + FINE_STEP_S))
            # The log has a digest in place of an unusual name, and so does the table.
            names = {
                backend_name("route", request.namespace, name): name for name in request.services
            }
            stuck = {
                names[route]: rows
                for key, rows in self._stuck.items()
                if (route := backend_name("route", *key)) in names
            }
            return replace(figures, stuck=stuck if now_s - self._stuck_noted_s <= STUCK_S else {})

        return await self._query(self._figures_queue, read)

    async def search(self, _: object, request: NodeSearchRequest) -> NodeMatches:
        """Client.SearchRequests: the newest matching requests."""
        now_ns = self._clock.now_ns()
        paths = [self._path, *self._rotated]
        matches = await self._query(self._search_queue, lambda: search(paths, request))
        return replace(matches, now_ns=now_ns)

    async def _query[T](self, queue: asyncio.Lock, read: Callable[[], T]) -> T:
        """Searches have their own queue, so that many of them cannot starve the leader's queries."""
        if not self._is_enabled:
            raise DefiniteError('its client option "ingress.access_log" is false')
        try:
            async with queue:
                return await self._in_thread(read)
        except OSError as error:
            raise DefiniteError(f"failed to read the access log: {without_errno(error)}") from error

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        def locked() -> T:
            with self._lock:
                return work()

        return await asyncio.to_thread(locked)

    def _rotate(self, worker: Worker | None) -> None:
        if not self._haproxy.is_log_full:
            return
        offset = max(self._read_new() - text_start(self._path), 0)
        self._haproxy.rotate_log(worker)
        self._offset = 0
        for lines, _ in read_forward(self._rotated[0], offset):
            self._count(lines)

    def _read_new(self) -> int:
        if self._offset is None:
            self._offset = self._replay_rotated()
        elif size_of(self._path) < self._offset:
            self._offset = 0
        for lines, offset in read_forward(self._path, self._offset):
            self._count(lines)
            self._offset = offset
        return self._offset

    def _replay_rotated(self) -> int:
        """Count the rotated part of the last REPLAY_BYTES, and return where the rest starts in the current file."""
        start = size_of(self._path) - REPLAY_BYTES
        rotated_start = size_of(self._rotated[0]) + start - text_start(self._path)
        self._has_gap = rotated_start > 0
        for lines, _ in read_forward(self._rotated[0], max(rotated_start, 0)):
            self._count(lines)
        return max(start, 0)

    def _count(self, lines: list[bytes]) -> None:
        if self._has_gap and (first_ns := next(filter(None, map(time_ns, lines[1:])), 0)):
            self._history.complete_since_s = first_ns // SECOND + 1
            self._has_gap = False
        sampled = list(sample(lines))
        for request, weight in self._history.add(sampled):
            if request.time >= self._started_ns:
                self._broken[request.namespace, request.service] += weight
        for request, weight in sampled:
            if request.time >= self._started_ns:
                key = (request.namespace, request.service)
                count, total_ms = self._latencies.get(key, (0, 0))
                self._latencies[key] = (count + weight, total_ms + weight * request.latency_ms)
