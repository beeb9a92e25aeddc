"""Summaries of ingress requests, which can be added up across intervals and nodes."""

import heapq
import math

import msgspec

SLOW_MS = 2000
"""A request is slow if its response takes at least this long to start."""
MAX_FAILED_PATHS = 10
_BUCKET_RATIO = 1.05
"""The ratio between neighboring latency buckets. A percentile is within 5% of the true value."""

PathKey = tuple[str, str, str]
"""The method, the route's host name and the path group."""


class _AppendedCounts(msgspec.Struct, array_like=True, kw_only=True):
    """Keyword-only fields are encoded after those of all subclasses, where older versions ignore them.

    broken: the 4xx responses of pages that used to work.
    """

    broken: int = 0


class Counts(_AppendedCounts, array_like=True):
    """latencies: the number of requests in each logarithmic bucket."""

    requests: int = 0
    errors: int = 0
    slow: int = 0
    max_ms: int = 0
    latencies: dict[int, int] = {}

    def add(self, latency_ms: int, weight: int, *, failed: bool, is_broken: bool = False) -> None:
        """Count a request that stands for `weight` requests."""
        self.requests += weight
        if failed:
            self.errors += weight
        if is_broken:
            self.broken += weight
        if latency_ms >= SLOW_MS:
            self.slow += weight
        self.max_ms = max(self.max_ms, latency_ms)
        bucket = round(math.log(latency_ms + 1, _BUCKET_RATIO))
        self.latencies[bucket] = self.latencies.get(bucket, 0) + weight

    def merge(self, other: Counts) -> None:
        """Add other counts to these."""
        self.requests += other.requests
        self.errors += other.errors
        self.broken += other.broken
        self.slow += other.slow
        self.max_ms = max(self.max_ms, other.max_ms)
        for bucket, count in other.latencies.items():
            self.latencies[bucket] = self.latencies.get(bucket, 0) + count

    def percentile_ms(self, percent: int) -> int:
        """Return a latency percentile by the nearest-rank method, or 0 without requests."""
        remaining = math.ceil(self.requests * percent / 100)
        for bucket, count in sorted(self.latencies.items())[:-1]:
            remaining -= count
            if remaining <= 0:
                return round(_BUCKET_RATIO**bucket - 1)
        return self.max_ms


class PathCounts(Counts, array_like=True):
    """example: a path of the group that returned a 2xx status, or ""."""

    example: str = ""


class ClientCounts(msgspec.Struct, array_like=True):
    """failed_paths: up to MAX_FAILED_PATHS distinct path groups."""

    requests: int = 0
    errors: int = 0
    failed_paths: list[str] = []

    def merge(self, other: ClientCounts) -> None:
        """Add other counts to these."""
        self.requests += other.requests
        self.errors += other.errors
        if other.failed_paths:
            distinct = dict.fromkeys(self.failed_paths + other.failed_paths)
            self.failed_paths = list(distinct)[:MAX_FAILED_PATHS]


class Summary(msgspec.Struct, array_like=True):
    """One service's requests in some period. `total` includes the paths and clients that were trimmed."""

    total: Counts = msgspec.field(default_factory=Counts)
    paths: dict[PathKey, PathCounts] = {}
    clients: dict[str, ClientCounts] = {}
    sampled: bool = False

    def merge(self, other: Summary) -> None:
        """Add another summary to this one."""
        self.total.merge(other.total)
        self.sampled |= other.sampled
        for key, counts in other.paths.items():
            path = self.paths.setdefault(key, PathCounts())
            path.merge(counts)
            path.example = counts.example or path.example
        for client, client_counts in other.clients.items():
            self.clients.setdefault(client, ClientCounts()).merge(client_counts)

    def trim(self, limit: int) -> None:
        """Keep the top `limit` of each ranking, so that a scan of many paths cannot displace one that fails."""
        if len(self.paths) > limit:
            kept = (*self.failing(limit), *self.slowest(limit), *self.busiest(limit))
            self.paths = {key: self.paths[key] for key in kept}
        if len(self.clients) > limit:
            self.clients = {key: self.clients[key] for key in self.top_clients(limit)}

    def failing(self, limit: int) -> list[PathKey]:
        """Return the paths with the most errors and broken responses."""
        failures = {key: counts.errors + counts.broken for key, counts in self.paths.items()}
        failed = [key for key, count in failures.items() if count]
        return heapq.nlargest(limit, failed, key=lambda key: failures[key])

    def slowest(self, limit: int) -> list[PathKey]:
        """Return the paths with the most slow requests, and then those with the highest 95th percentile."""
        paths = self.paths
        return heapq.nlargest(
            limit, paths, key=lambda key: (paths[key].slow, paths[key].percentile_ms(95))
        )

    def busiest(self, limit: int) -> list[PathKey]:
        """Return the paths with the most requests."""
        return heapq.nlargest(limit, self.paths, key=lambda key: self.paths[key].requests)

    def top_clients(self, limit: int) -> list[str]:
        """Return the clients with the most errors, and then those with the most requests."""
        clients = self.clients
        return heapq.nlargest(
            limit, clients, key=lambda key: (clients[key].errors, clients[key].requests)
        )
