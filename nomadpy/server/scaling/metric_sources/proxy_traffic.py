"""`proxy`: the requests, connections, latency and errors of a group's services, as nodes report them."""

from collections.abc import Iterable

from nomadpy.models.calls import ServiceTraffic
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.scheduler.scaling.decide import Use
from nomadpy.scheduler.scaling.policy import Check
from nomadpy.scheduler.scaling.queries import PER_REQUEST, Query, per_allocation
from nomadpy.scheduler.scaling.strategies import Measurement
from nomadpy.server.scaling.metric_sources.source import Group, services_of
from nomadpy.server.workloads.deployments.traffic import REPORT_INTERVAL_S, Traffic, combined


class ProxyTraffic:
    """A Source (source.py). `began` is called at the start of a leadership term, before reports
    have arrived.
    """

    def __init__(self, traffic: Traffic, clock: Clock) -> None:
        self._traffic = traffic
        self._clock = clock
        self._since_s = 0.0

    def began(self) -> None:
        """Start waiting for the nodes' first reports."""
        self._since_s = self._clock.monotonic()

    async def __call__(self, group: Group, check: Check, query: Query) -> Measurement:  # noqa: ARG002
        """See Source."""
        names = group.services()
        if query.name and query.name not in names:
            raise InvalidRequestError(f'the group has no service "{query.name}"')
        if not names:
            raise InvalidRequestError("the group has no service with measurable traffic")
        if not self._complete:
            return Measurement(points=())
        totals = self._totals(group.job.namespace, [query.name] if query.name else names)
        if query.metric in PER_REQUEST:
            web = combined([total.ingress for total in totals])
            percent = 100 * web.errors_per_s / web.requests_per_s if web.requests_per_s else 0.0
            value = web.latency_ms if query.metric == "latency" else percent
            return Measurement(points=(value,), of=len(group.running) or None)
        total = sum(
            total.requests_per_s if query.metric == "requests" else total.connections
            for total in totals
        )
        return per_allocation(query, float(total), len(group.running))

    def use(self, namespace: str, group: TaskGroup) -> Use:
        """Return the connections to the group's services, or 1 if unknown, so that nothing in use
        is stopped.
        """
        totals = self._totals(namespace, services_of(group))
        connections = sum(total.connections for total in totals)
        waiting = sum(total.waiting for total in totals)
        if totals and not self._complete:
            connections = max(1, connections)
        return Use(connections, waiting)

    def _totals(self, namespace: str, names: Iterable[str]) -> list[ServiceTraffic]:
        now_s = self._clock.monotonic()
        return [self._traffic.total((namespace, name), now_s=now_s) for name in names]

    @property
    def _complete(self) -> bool:
        return self._clock.monotonic() - self._since_s > 2 * REPORT_INTERVAL_S
