"""Report the service proxy's counters for each service."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nomadpy.agent.proxy.stats import ServiceStats
from nomadpy.runtime.metrics import Registry

if TYPE_CHECKING:
    from nomadpy.agent.proxy.controller.node_proxy import NodeProxy

_NAMES = ServiceStats.__struct_fields__


class ProxyGauges:
    """Gauges `nomad.client.proxy.*` with the labels `service` and `namespace`."""

    def __init__(self, proxy: NodeProxy, registry: Registry) -> None:
        self._proxy = proxy
        self._table = registry.table(*(f"nomad.client.proxy.{name}" for name in _NAMES))

    def collect(self, _registry: Registry) -> None:
        """Set those of all services."""
        figures = {(one.namespace, one.name): one for one in self._proxy.figures}
        self._table.keep(figures)
        for key, one in figures.items():
            self._table.put(
                key,
                {"namespace": one.namespace, "service": one.name},
                [getattr(one, name) for name in _NAMES],
            )
