"""Report the traffic of the proxy and ingress to the servers, for autoscaling and canary analysis."""

from collections.abc import Callable, Mapping, Sequence
from typing import NoReturn

import msgspec

from nomadpy.agent.proxy.stats import ServiceFigures
from nomadpy.agent.proxy.table import ServiceKey
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.calls import ServiceTraffic, TrafficReport
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import scaling
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier

log = logs.get(__name__)

MIN_S = 1.0
"""The minimum interval for measuring a rate. Until it passes, the previous rate is kept."""
MAX_SERVICES = 1000
"""The maximum number of services per report. Services with waiting connections come first."""
_CALL_TIMEOUT_S = 5.0

Rates = Mapping[ServiceKey, float]
"""Requests per second."""


class TrafficReports:
    """Sends the latest traffic stats, dropping any that were superseded."""

    def __init__(self, caller: Caller, proof: Callable[[], NodeProof]) -> None:
        self._caller = caller
        self._proof = proof
        self._changes = ChangeNotifier()
        self._counted: tuple[float, dict[ServiceKey, int]] | None = None
        self._rates: Rates = {}
        self._proxied: list[ServiceTraffic] = []
        self._ingress: Sequence[ServiceTraffic] = ()
        self._traffic: list[ServiceTraffic] = []

    def put(self, figures: Sequence[ServiceFigures], now_s: float) -> None:
        """Record the proxy's counters as of the monotonic time `now_s`."""
        counts = {(stats.namespace, stats.name): stats.requests for stats in figures}
        if self._counted is None:
            self._counted = (now_s, counts)
        before_s, before = self._counted
        if now_s - before_s >= MIN_S:
            self._rates = rates(before, counts, now_s - before_s)
            self._counted = (now_s, counts)
        self._proxied = traffic(figures, self._rates)
        self._publish()

    def put_ingress(self, services: Sequence[ServiceTraffic]) -> None:
        """Record HAProxy's latest measurement."""
        self._ingress = services
        self._publish()

    def _publish(self) -> None:
        previous, self._traffic = self._traffic, merged(self._proxied, self._ingress)
        # Send one empty report when the traffic stops.
        if previous or self._traffic:
            self._changes.beat()

    async def run(self) -> NoReturn:
        """Report forever."""
        sent = self._traffic
        while True:
            upcoming = self._changes.upcoming
            if sent is self._traffic:
                await upcoming.wait()
            sent, proof = self._traffic, self._proof()
            report = TrafficReport(node_id=proof.node_id, secret_id=proof.secret_id, services=sent)
            try:
                await self._caller.call(scaling.REPORT_TRAFFIC, report, timeout_s=_CALL_TIMEOUT_S)
            except NomadError as error:
                # The next one follows within seconds.
                log.debug("failed to report traffic", error=error.message)


# -- pure -------------------------------------------------------------------------------------------------


def rates(
    before: Mapping[ServiceKey, int], now: Mapping[ServiceKey, int], elapsed_s: float
) -> Rates:
    """Compute each service's requests per second. A counter that decreased was reset."""
    return {key: max(count - before.get(key, count), 0) / elapsed_s for key, count in now.items()}


def traffic(figures: Sequence[ServiceFigures], known: Rates) -> list[ServiceTraffic]:
    """Build a report of the services that have traffic."""
    rows = [
        ServiceTraffic(
            namespace=stats.namespace,
            service=stats.name,
            requests_per_s=known.get((stats.namespace, stats.name), 0.0),
            connections=stats.open + stats.waiting,
            waiting=stats.waiting,
        )
        for stats in figures
    ]
    busy = [row for row in rows if row.requests_per_s or row.connections]
    return sorted(busy, key=lambda row: -row.waiting)[:MAX_SERVICES]


def merged(
    proxied: Sequence[ServiceTraffic], ingress: Sequence[ServiceTraffic]
) -> list[ServiceTraffic]:
    """Return one row per service, in the order of `proxied`."""
    rows = {(row.namespace, row.service): row for row in proxied}
    for ingress_row in ingress:
        other = rows.get((ingress_row.namespace, ingress_row.service)) or ServiceTraffic(
            namespace="", service=""
        )
        rows[ingress_row.namespace, ingress_row.service] = msgspec.structs.replace(
            ingress_row,
            requests_per_s=ingress_row.requests_per_s + other.requests_per_s,
            connections=ingress_row.connections + other.connections,
            waiting=other.waiting,
        )
    return list(rows.values())[:MAX_SERVICES]
