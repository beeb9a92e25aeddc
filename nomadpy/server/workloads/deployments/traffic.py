"""Per-service request and connection counts from the nodes' proxies. Only the leader's copy is
current.
"""

import math
from collections.abc import Callable, Sequence

import msgspec

from nomadpy.models.calls.services import IngressTraffic, ServiceTraffic
from nomadpy.runtime.errors import InvalidRequestError

REPORT_INTERVAL_S = 5.0
"""How often a node reports while one of its services has traffic."""
KEPT_S = 3 * REPORT_INTERVAL_S
"""How long a report is valid. A node that is silent for longer counts as having no traffic."""
MAX_SERVICES = 1000
"""The limit per report."""
MAX_ROWS = 200_000
"""The limit across all nodes."""
MAX_CANARIES = 10_000
"""The limit per report."""
MAX_NAME = 256
_MAX_VALUE = 1e15
"""Keeps sums and products finite."""

ServiceKey = tuple[str, str]
"""Namespace and name of a service."""


class _Report(msgspec.Struct, frozen=True):
    services: list[ServiceTraffic]
    at_s: float


class Traffic:
    """The latest report from each node. `now_s` is monotonic time."""

    def __init__(self) -> None:
        self._reports: dict[str, _Report] = {}
        self._by_service: dict[ServiceKey, dict[str, ServiceTraffic]] = {}
        self._rows = 0
        self.on_waiting: Callable[[list[ServiceKey]], None] = lambda _services: None
        """Called with the services of a report for which connections wait."""
        self.on_canary_errors: Callable[[list[str]], None] = lambda _alloc_ids: None
        """Called with the canaries of a report that have failed requests."""

    def report(self, node_id: str, services: list[ServiceTraffic], *, now_s: float) -> None:
        """Replace the node's previous report. Raises InvalidRequestError if the report is too large or invalid."""
        _check(services)
        self._drop_old(now_s)
        self._drop(node_id)
        if self._rows + len(services) > MAX_ROWS:
            raise InvalidRequestError(
                f"nodes reported traffic for more than {MAX_ROWS} services in total; omit idle "
                "services"
            )
        if services:
            # The newest report is the last one, so the oldest are found at the front.
            self._reports[node_id] = _Report(services, now_s)
            self._rows += len(services)
        for service in services:
            self._by_service.setdefault((service.namespace, service.service), {})[node_id] = service
        if waited := [
            (service.namespace, service.service) for service in services if service.waiting
        ]:
            self.on_waiting(waited)
        canaries = (canary for service in services for canary in service.ingress.canaries)
        if failing := [canary.alloc_id for canary in canaries if canary.errors]:
            self.on_canary_errors(failing)

    def total(self, key: ServiceKey, *, now_s: float) -> ServiceTraffic:
        """Return a service's traffic across all nodes."""
        self._drop_old(now_s)
        reports = self._by_service.get(key, {}).values()
        return ServiceTraffic(
            namespace=key[0],
            service=key[1],
            requests_per_s=math.fsum(report.requests_per_s for report in reports),
            connections=sum(report.connections for report in reports),
            waiting=sum(report.waiting for report in reports),
            ingress=combined([report.ingress for report in reports]),
        )

    def with_errors(self, *, now_s: float) -> list[ServiceTraffic]:
        """Return the totals of the services that have failed ingress requests."""
        self._drop_old(now_s)
        keys = [
            key
            for key, nodes in self._by_service.items()
            if any(
                report.ingress.errors_per_s or report.ingress.broken_per_s
                for report in nodes.values()
            )
        ]
        return [self.total(key, now_s=now_s) for key in keys]

    def slower_than(self, latency_ms: float, *, now_s: float) -> list[ServiceKey]:
        """Return the services that have at least this mean ingress latency, or stuck requests, on some node."""
        self._drop_old(now_s)
        return [
            key
            for key, nodes in self._by_service.items()
            if any(
                report.ingress.latency_ms >= latency_ms or report.ingress.stuck
                for report in nodes.values()
            )
        ]

    def _drop_old(self, now_s: float) -> None:
        while self._reports:
            node_id, oldest = next(iter(self._reports.items()))
            if now_s - oldest.at_s <= KEPT_S:
                return
            self._drop(node_id)

    def _drop(self, node_id: str) -> None:
        report = self._reports.pop(node_id, None)
        if report is None:
            return
        self._rows -= len(report.services)
        for service in report.services:
            key = (service.namespace, service.service)
            nodes = self._by_service.get(key, {})
            nodes.pop(node_id, None)
            if not nodes:
                self._by_service.pop(key, None)


def combined(parts: Sequence[IngressTraffic]) -> IngressTraffic:
    """Add up ingress traffic. A canary is listed once for each part that has it."""
    requests_per_s = math.fsum(part.requests_per_s for part in parts)
    weighted_ms = math.fsum(part.latency_ms * part.requests_per_s for part in parts)
    return IngressTraffic(
        requests_per_s=requests_per_s,
        errors_per_s=math.fsum(part.errors_per_s for part in parts),
        broken_per_s=math.fsum(part.broken_per_s for part in parts),
        latency_ms=weighted_ms / requests_per_s if requests_per_s else 0.0,
        canaries=tuple(canary for part in parts for canary in part.canaries),
    )


def _check(services: list[ServiceTraffic]) -> None:
    if len(services) > MAX_SERVICES:
        raise InvalidRequestError(
            f"the traffic report has {len(services)} services, but the limit is {MAX_SERVICES}; "
            "omit idle services"
        )
    if sum(len(service.ingress.canaries) for service in services) > MAX_CANARIES:
        raise InvalidRequestError(f"the traffic report has more than {MAX_CANARIES} canaries")
    for service in services:
        if not service.service or max(len(service.service), len(service.namespace)) > MAX_NAME:
            raise InvalidRequestError(
                f"service names in a traffic report must be 1 to {MAX_NAME} characters: "
                f"{service.service[:80]!r}"
            )
        web = service.ingress
        values = [service.requests_per_s, service.connections, service.waiting]
        values += [web.requests_per_s, web.errors_per_s, web.broken_per_s, web.latency_ms]
        values += [count for canary in web.canaries for count in (canary.requests, canary.errors)]
        if not all(0 <= value <= _MAX_VALUE for value in values):
            raise InvalidRequestError(
                f"traffic values for service {service.service!r} must be non-negative numbers"
            )
