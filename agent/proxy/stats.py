"""The per-service counters of the proxy and ingress."""

import msgspec


class ServiceStats(msgspec.Struct, kw_only=True):
    """Totals since the service first appeared on this node, preserved across process handovers.

    connections: reached an instance. failures: failed attempts to connect to an instance. refused: timed out
    waiting for an instance. denied: rejected by the service's access rule. bytes_in: received from clients.
    requests: how many times a client sent data after the service responded, which equals the number of HTTP/1
    requests unless they are pipelined. open, waiting: current connection counts.
    """

    connections: int = 0
    failures: int = 0
    refused: int = 0
    denied: int = 0
    requests: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    open: int = 0
    waiting: int = 0


class ServiceFigures(ServiceStats, kw_only=True):
    """A service's stats together with its key."""

    namespace: str
    name: str


class RouteCounts(msgspec.Struct, kw_only=True):
    """A service's ingress traffic in one interval.

    errors: 5xx responses. latency_ms: the sum over all requests. concurrency: the peak number of
    concurrent requests. canaries: requests and errors by allocation ID. broken: the 4xx responses of
    pages that used to work.
    """

    namespace: str
    service: str
    requests: int = 0
    errors: int = 0
    broken: int = 0
    stuck: int = 0
    """The requests that have waited unusually long for a response."""
    latency_ms: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    concurrency: int = 0
    canaries: dict[str, tuple[int, int]] = {}


class _RouteTotals:
    """Each routed service's ingress traffic since the agent started."""

    def __init__(self) -> None:
        self.services: dict[tuple[str, str], RouteCounts] = {}

    def add(self, interval: list[RouteCounts]) -> None:
        """Add an interval, and forget the services that it lacks. An empty one may only mean that HAProxy did not respond."""
        if not interval:
            return
        before, self.services = self.services, {}
        for counts in interval:
            key = (counts.namespace, counts.service)
            total = self.services[key] = before.get(key) or RouteCounts(
                namespace=key[0], service=key[1]
            )
            total.requests += counts.requests
            total.errors += counts.errors
            total.latency_ms += counts.latency_ms
