"""Report the counters of the service proxy and the ingress for each service."""

from __future__ import annotations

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
        """Set those of all services."""
        figures = {(one.namespace, one.name): one for one in self._proxy.figures}
        routed = self._proxy.ingress_totals.services
        self._ingress.keep(routed)
        for key, total in routed.items():
            labels = {"namespace": total.namespace, "service": total.service}
            self._ingress.put(key, labels, [total.requests, total.errors, total.latency_ms / 1000])
            proxied = figures.get(key) or ServiceFigures(
                namespace=total.namespace, name=total.service
            )
            figures[key] = replace(proxied, requests=proxied.requests + total.requests)
        self._table.keep(figures)
        for key, one in figures.items():
            self._table.put(
                key,
                {"namespace": one.namespace, "service": one.name},
                [getattr(one, name) for name in _NAMES],
            )
