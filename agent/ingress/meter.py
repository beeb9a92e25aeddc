"""Measure each service's ingress requests, errors and latency from HAProxy's statistics."""

from __future__ import annotations

import asyncio
import collections
import csv
from collections.abc import Callable, Sequence
from typing import NoReturn

from nomadpy.agent.ingress.runtime_api import HaproxyError, NotRunningError, RuntimeApi
from nomadpy.agent.proxy.stats import RouteCounts
from nomadpy.models.calls.services import CanaryTraffic, IngressTraffic, ServiceTraffic
from nomadpy.runtime import logs

log = logs.get(__name__)

SAMPLE_S = 5.0
CANARY_WINDOW = 200
"""A canary is judged by its newest samples that have at least this many requests."""
MAX_CANARIES = 10_000

# HAProxy reports latency only as a mean of the last 1,024 requests. Clearing it keeps older intervals out of that mean.
_READ_AND_CLEAR = "show stat -1 6 -1; clear counters all"
_RESPONSES = ("hrsp_1xx", "hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx", "hrsp_other")
_NO_RESPONSE = ("econ", "eresp", "wredis")
"""A server's failed connections, broken or late responses, and requests that were retried elsewhere."""
_COLUMNS = frozenset(
    (
        *"pxname svname status qtime ctime rtime bin bout scur smax".split(),
        *_RESPONSES,
        *_NO_RESPONSE,
    )
)

Listener = Callable[[list[RouteCounts], list[ServiceTraffic]], None]
_CanaryKey = tuple[str, str, str]


async def measure(api: RuntimeApi, has_routes: asyncio.Event, listener: Listener) -> NoReturn:
    """Pass each interval's counts and rates to `listener`, while the node has routes."""
    loop, rates = asyncio.get_running_loop(), Rates()
    since_s: float | None = None
    while True:
        if not has_routes.is_set():
            listener([], [])
            await has_routes.wait()
        try:
            counts = await asyncio.to_thread(parse_stats, await api.command(_READ_AND_CLEAR))
        except HaproxyError as error:
            log.debug("failed to read HAProxy's statistics", error=error.message)
            listener([], [])
            if isinstance(error, NotRunningError):
                since_s = loop.time()
        else:
            # HAProxy outlives the agent, so its first counts may cover an unknown period.
            if since_s is not None:
                listener(counts, rates.of(counts, loop.time() - since_s))
            since_s = loop.time()
        await asyncio.sleep(SAMPLE_S)


def parse_stats(text: str) -> list[RouteCounts]:
    """Add up the output of `show stat` by service. See backends.py for the names. Raises HaproxyError."""
    try:
        return _counts_by_service(text)
    except (KeyError, TypeError, ValueError, csv.Error) as error:
        raise HaproxyError(f"HAProxy's statistics are malformed: {error!r}") from error


def _counts_by_service(text: str) -> list[RouteCounts]:
    header, *lines = text.splitlines() or [""]
    routes = (
        line
        for line in lines
        if line.startswith("route:") and (",BACKEND," in line or ":canary:" in line)
    )
    columns = {
        name: number
        for number, name in enumerate(header.removeprefix("# ").split(","))
        if name in _COLUMNS
    }
    services: dict[tuple[str, str], RouteCounts] = {}
    for fields in csv.reader(routes):
        row = {name: fields[number] for name, number in columns.items() if number < len(fields)}
        _, namespace, service, _ = row["pxname"].split(":")
        counts = services.setdefault(
            (namespace, service), RouteCounts(namespace=namespace, service=service)
        )
        if row["svname"] == "BACKEND":
            requests = _sum(row, *_RESPONSES)
            counts.requests += requests
            counts.errors += _sum(row, "hrsp_5xx")
            counts.latency_ms += requests * _sum(row, "qtime", "ctime", "rtime")
            counts.bytes_in += _sum(row, "bin")
            counts.bytes_out += _sum(row, "bout")
            counts.concurrency += max(_sum(row, "scur"), _sum(row, "smax"))
        elif ":canary:" in row["svname"] and not _is_retired(row):
            alloc_id = row["svname"].partition(":")[0]
            requests, errors = counts.canaries.get(alloc_id, (0, 0))
            counts.canaries[alloc_id] = (
                requests + _sum(row, *_RESPONSES, *_NO_RESPONSE),
                errors + _sum(row, "hrsp_5xx", *_NO_RESPONSE),
            )
    return list(services.values())


def _is_retired(row: dict[str, str]) -> bool:
    """Whether a server was removed and has finished its requests. It stays in the statistics until a reload."""
    return row.get("status") == "MAINT" and not _sum(row, "scur", *_RESPONSES, *_NO_RESPONSE)


class Rates:
    """Turns counts into reports for the servers, and keeps each canary's recent samples."""

    def __init__(self) -> None:
        self._windows: dict[_CanaryKey, collections.deque[tuple[int, int]]] = {}

    def of(self, services: Sequence[RouteCounts], elapsed_s: float) -> list[ServiceTraffic]:
        """Return the services that have traffic or a canary that had some."""
        before, self._windows = self._windows, {}
        reports = []
        for counts in services:
            canaries = []
            for alloc_id, sample in counts.canaries.items():
                key = (counts.namespace, counts.service, alloc_id)
                window = before.get(key) or collections.deque()
                _slide(window, sample)
                if window and len(self._windows) < MAX_CANARIES:
                    self._windows[key] = window
                    requests, errors = map(sum, zip(*window, strict=True))
                    canaries.append(
                        CanaryTraffic(alloc_id=alloc_id, requests=requests, errors=errors)
                    )
            if counts.requests or counts.concurrency or canaries:
                reports.append(_traffic(counts, elapsed_s, tuple(canaries)))
        return reports


def _slide(window: collections.deque[tuple[int, int]], sample: tuple[int, int]) -> None:
    if sample[0]:
        window.append(sample)
        requests = sum(count for count, _ in window)
        while requests - window[0][0] >= CANARY_WINDOW:
            requests -= window.popleft()[0]


def _traffic(
    counts: RouteCounts, elapsed_s: float, canaries: tuple[CanaryTraffic, ...]
) -> ServiceTraffic:
    return ServiceTraffic(
        namespace=counts.namespace,
        service=counts.service,
        requests_per_s=counts.requests / elapsed_s,
        connections=counts.concurrency,
        ingress=IngressTraffic(
            requests_per_s=counts.requests / elapsed_s,
            errors_per_s=counts.errors / elapsed_s,
            latency_ms=counts.latency_ms / (counts.requests or 1),
            canaries=canaries,
        ),
    )


def _sum(row: dict[str, str], *columns: str) -> int:
    return sum(int(row.get(name) or 0) for name in columns)
