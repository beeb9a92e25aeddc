"""Report the counters of the service proxy and the ingress for each service."""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from nomadpy.agent.proxy.stats import ServiceFigures, ServiceStats
from nomadpy.runtime.metrics import Registry

if TYPE_CHECKING:
    from nomadpy.agent.proxy.controller.node_proxy import NodeProxy

_NAMES = ServiceStats.__struct_fields__
_INGRESS = [f"nomad.client.ingress.{name}" for name in ("requests", "errors", "latency_seconds")]


class ProxyGauges:
    """Gauges `nomad.client.proxy.*` and counters `nomad.client.ingress.*`, with the labels `service` and `namespace`."""

    def __init__(self, proxy: NodeProxy, registry: Registry) -> None:
        self._proxy = proxy
        self._table = registry.table(*(f"nomad.client.proxy.{name}" for name in _NAMES))
        self._ingress = registry.table(*_INGRESS, totals=_INGRESS)

    def collect(self, _registry: Registry) -> None:
        """Set the gauges for all services."""
        by_service = {(stats.namespace, stats.name): stats for stats in self._proxy.figures}
        routed = self._proxy.ingress_totals.services
        self._ingress.keep(routed)
        for key, total in routed.items():
            labels = {"namespace": total.namespace, "service": total.service}
            self._ingress.put(key, labels, [total.requests, total.errors, total.latency_ms / 1000])
            proxied = by_service.get(key) or ServiceFigures(
                namespace=total.namespace, name=total.service
            )
            by_service[key] = replace(proxied, requests=proxied.requests + total.requests)
        self._table.keep(by_service)
        for key, stats in by_service.items():
            self._table.put(
                key,
                {"namespace": stats.namespace, "service": stats.name},
                [getattr(stats, name) for name in _NAMES],
            )
