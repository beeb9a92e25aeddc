"""Keep a day of request summaries in bounded memory. Does no I/O."""

import collections
from collections.abc import Iterable

import msgspec

from nomadpy.agent.ingress.backends import backend_name
from nomadpy.agent.ingress.requests.broken_pages import BrokenPages
from nomadpy.agent.ingress.requests.grouping import client_key
from nomadpy.agent.ingress.requests.lines import Weighted
from nomadpy.models.network.request_paths import path_group
from nomadpy.models.network.request_summary import ClientCounts, Counts, PathCounts, Summary
from nomadpy.models.network.requests import (
    FINE_STEP_S,
    RETENTION_S,
    LoggedRequest,
    NodeFigures,
    NodeFiguresRequest,
    resolution_s,
)
from nomadpy.runtime.units import SECOND

MAX_BYTES = 16 << 20
TOP_PER_INTERVAL = 20
TOP_PER_REPLY = 30
MAX_EXAMPLE = 200
_COMPACT_S = 60
_INTERVAL_OVERHEAD_BYTES = 200

_decode = msgspec.msgpack.Decoder(Summary).decode


class _Intervals:
    """One service's summaries by their start and length. They are encoded, which takes a tenth of the memory."""

    def __init__(self) -> None:
        self.encoded: dict[tuple[int, int], bytes] = {}
        self.size_bytes = 0
        self.complete_since_s = 0

    def add(self, time_s: int, step_s: int, summary: Summary) -> None:
        key = (time_s - time_s % step_s, step_s)
        if key in self.encoded:
            summary.merge(_decode(self._pop(key)))
        summary.trim(TOP_PER_INTERVAL)
        self.encoded[key] = msgspec.msgpack.encode(summary)
        self.size_bytes += len(self.encoded[key]) + _INTERVAL_OVERHEAD_BYTES

    def compact(self, now_s: int) -> None:
        for key in list(self.encoded):
            start_s, step_s = key
            age_s = now_s - start_s - _COMPACT_S
            if age_s > RETENTION_S:
                self._pop(key)
            elif (coarser_s := resolution_s(age_s)) > step_s:
                self.add(start_s, coarser_s, _decode(self._pop(key)))

    def drop_oldest_quarter(self) -> None:
        for start_s, step_s in sorted(self.encoded)[: len(self.encoded) // 4 + 1]:
            self._pop((start_s, step_s))
            self.complete_since_s = max(self.complete_since_s, start_s + step_s)

    def _pop(self, key: tuple[int, int]) -> bytes:
        self.size_bytes -= len(self.encoded[key]) + _INTERVAL_OVERHEAD_BYTES
        return self.encoded.pop(key)


class RequestHistory:
    """One node's request figures. Requests before `complete_since_s` may be missing."""

    def __init__(self, max_bytes: int = MAX_BYTES) -> None:
        self.complete_since_s = 0
        self._max_bytes = max_bytes
        self._services: dict[str, _Intervals] = collections.defaultdict(_Intervals)
        self._compacted_s = 0
        self._pages = BrokenPages()

    @property
    def size_bytes(self) -> int:
        """The approximate memory in use."""
        return sum(intervals.size_bytes for intervals in self._services.values())

    def add(self, requests: Iterable[Weighted]) -> list[Weighted]:
        """Count requests, and return those to broken pages.

        If memory runs out, the service that uses the most loses its oldest intervals.
        """
        summaries: dict[tuple[str, str, int], Summary] = collections.defaultdict(Summary)
        broken = []
        # A sample is ordered by status, which would look like streaks of rejections.
        for request, weight in sorted(requests, key=lambda weighted: weighted[0].time):
            is_broken = self._pages.observe(request)
            if is_broken:
                broken.append((request, weight))
            start_s = request.time // SECOND // FINE_STEP_S * FINE_STEP_S
            summary = summaries[request.namespace, request.service, start_s]
            _count(summary, request, weight, is_broken=is_broken)
        for (namespace, service, start_s), summary in summaries.items():
            self._services[_key(namespace, service)].add(start_s, FINE_STEP_S, summary)
        if summaries:
            self._compact(max(start_s for _, _, start_s in summaries))
        while self.size_bytes > self._max_bytes:
            largest = max(self._services.values(), key=lambda intervals: intervals.size_bytes)
            largest.drop_oldest_quarter()
        return broken

    def query(self, request: NodeFiguresRequest) -> NodeFigures:
        """Add up the intervals that are entirely within the request's period."""
        services: dict[str, Summary] = {}
        history: dict[int, Counts] = {}
        complete_since_s = self.complete_since_s
        for service in request.services:
            intervals = self._services.get(_key(request.namespace, service))
            if intervals is None:
                continue
            complete_since_s = max(complete_since_s, intervals.complete_since_s)
            merged = services[service] = Summary()
            for (start_s, step_s), encoded in intervals.encoded.items():
                ends_later = request.until_s is not None and start_s + step_s > request.until_s
                if start_s < request.since_s or ends_later:
                    continue
                summary = _decode(encoded)
                merged.merge(summary)
                if request.step_s:
                    timestamp = start_s - (start_s - request.since_s) % request.step_s
                    history.setdefault(timestamp, Counts()).merge(summary.total)
            merged.trim(TOP_PER_REPLY)
        return NodeFigures(services=services, history=history, complete_since_s=complete_since_s)

    def _compact(self, now_s: int) -> None:
        if abs(now_s - self._compacted_s) < _COMPACT_S:
            return
        self._compacted_s = now_s
        for key, intervals in list(self._services.items()):
            intervals.compact(now_s)
            if not intervals.encoded:
                del self._services[key]


def _key(namespace: str, service: str) -> str:
    """The log has a digest in place of an unusual name."""
    return backend_name("route", namespace, service)


def _count(summary: Summary, request: LoggedRequest, weight: int, *, is_broken: bool) -> None:
    failed = request.failed
    summary.sampled |= weight > 1
    summary.total.add(request.latency_ms, weight, failed=failed, is_broken=is_broken)

    group = path_group(request.path)
    path = summary.paths.setdefault((request.method, request.host, group), PathCounts())
    path.add(request.latency_ms, weight, failed=failed, is_broken=is_broken)
    if 200 <= request.status < 300 and len(request.path) <= MAX_EXAMPLE:
        path.example = request.path

    client = summary.clients.setdefault(client_key(request.client), ClientCounts())
    client.merge(ClientCounts(weight, weight, [group]) if failed else ClientCounts(weight))
