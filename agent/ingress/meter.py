"""Measure each service's ingress requests, errors and latency from HAProxy's statistics."""

import asyncio
import collections
import csv
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NoReturn

from nomadpy.agent.ingress.requests import stuck
from nomadpy.agent.ingress.requests.access_log import AccessLog
from nomadpy.agent.ingress.runtime_api import HaproxyError, NotRunningError, RuntimeApi
from nomadpy.agent.ingress.workers import Workers
from nomadpy.agent.proxy.stats import RouteCounts
from nomadpy.models.calls.services import CanaryTraffic, IngressTraffic, ServiceTraffic
from nomadpy.runtime import logs

log = logs.get(__name__)

SAMPLE_S = 5.0
CANARY_WINDOW = 200
"""A canary is judged by its newest samples that have at least this many requests."""
MAX_CANARIES = 10_000

# This clears only the peaks. Clearing the totals would lose the requests that end between the two commands, and it crashes
# HAProxy 3.3.0 and 3.4.0 to 3.4.3.
_READ = ("show stat -1 6 -1", "clear counters", stuck.COMMAND)
_RESPONSES = ("hrsp_1xx", "hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx", "hrsp_other")
_NO_RESPONSE = ("econ", "eresp", "wredis")
"""A server's failed connections, broken or late responses, and requests that were retried elsewhere."""
_TOTALS = ("bin", "bout", *_RESPONSES, *_NO_RESPONSE)
_COLUMNS = frozenset((*"pxname svname status qtime ctime rtime scur smax".split(), *_TOTALS))

Listener = Callable[[list[RouteCounts], list[ServiceTraffic]], None]
_CanaryKey = tuple[str, str, str]
_Row = dict[str, str]


class Meter:
    """Turns the totals of HAProxy's workers into counts for each interval."""

    def __init__(self, workers: Workers, access_log: AccessLog | None = None) -> None:
        self._workers = workers
        self._access_log = access_log
        self._earlier: dict[int, str] = {}

    async def sample(self) -> list[RouteCounts]:
        """Return the counts since the last call. Raises HaproxyError."""
        workers = await self._workers.run(*_READ)
        texts = {worker.pid: worker.outputs[0] for worker in workers}
        pairs = [(text, self._earlier.get(pid, "")) for pid, text in texts.items()]
        services = await asyncio.to_thread(counts_since, pairs)
        self._earlier = texts
        for worker in workers:
            if worker.is_finished:
                await self._workers.release(worker.pid)
        if self._access_log is not None and any(counts.requests for counts in services):
            await _use_logged_latencies(self._access_log, services)
            broken = await self._access_log.take_broken_counts()
            for counts in services:
                counts.broken = broken.get((counts.namespace, counts.service), 0)
        if self._access_log is not None:
            waiting = await self._access_log.note_stuck([worker.outputs[2] for worker in workers])
            for counts in services:
                rows = waiting.get((counts.namespace, counts.service), ())
                counts.stuck = sum(row.requests for row in rows)
        return services


async def _use_logged_latencies(access_log: AccessLog, services: list[RouteCounts]) -> None:
    """HAProxy's statistics have only a moving average of several hundred requests, which may span many intervals."""
    try:
        means_ms = await access_log.take_mean_latencies()
    except OSError as error:
        log.warning("failed to read latencies from the access log", error=str(error))
        return
    for counts in services:
        if (mean_ms := means_ms.get((counts.namespace, counts.service))) is not None:
            counts.latency_ms = round(mean_ms * counts.requests)


async def measure(
    api: RuntimeApi, has_routes: asyncio.Event, listener: Listener, meter: Meter | None = None
) -> NoReturn:
    """Pass each interval's counts and rates to `listener`, while the node has routes.

    meter: by default, one that reads only the current worker.
    """
    meter = meter or Meter(Workers(api))
    loop, rates = asyncio.get_running_loop(), Rates()
    since_s: float | None = None
    while True:
        if not has_routes.is_set():
            listener([], [])
            await has_routes.wait()
        try:
            counts = await meter.sample()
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


def counts_since(outputs: list[tuple[str, str]]) -> list[RouteCounts]:
    """Add up each worker's `show stat` output, less its previous one, by service. Raises HaproxyError.

    See backends.py for the names.
    """
    try:
        return _counts_by_service(row for pair in outputs for row in _increases(*pair))
    except (KeyError, TypeError, ValueError, csv.Error) as error:
        raise HaproxyError(f"HAProxy's statistics are malformed: {error!r}") from error


def _increases(text: str, earlier_text: str) -> Iterator[_Row]:
    earlier = {(row["pxname"], row["svname"]): row for row in _rows(earlier_text)}
    for row in _rows(text):
        before = earlier.get((row["pxname"], row["svname"]), {})
        increases = {name: _sum(row, name) - _sum(before, name) for name in _TOTALS}
        # Totals go down if someone else has cleared them.
        if min(increases.values()) >= 0:
            row.update((name, str(increase)) for name, increase in increases.items())
        yield row


def _rows(text: str) -> Iterator[_Row]:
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
    for fields in csv.reader(routes):
        yield {name: fields[number] for name, number in columns.items() if number < len(fields)}


def _counts_by_service(rows: Iterable[_Row]) -> list[RouteCounts]:
    services: dict[tuple[str, str], RouteCounts] = {}
    for row in rows:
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


def _is_retired(row: _Row) -> bool:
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
            broken_per_s=counts.broken / elapsed_s,
            latency_ms=counts.latency_ms / (counts.requests or 1),
            canaries=canaries,
            stuck=counts.stuck,
        ),
    )


def _sum(row: _Row, *columns: str) -> int:
    return sum(int(row.get(name) or 0) for name in columns)
