"""The available metric sources, keyed by the name that checks use."""

from collections.abc import Mapping

from nomadpy.runtime.clock import Clock
from nomadpy.scheduler.scaling.queries import PROMETHEUS
from nomadpy.server.kernel.settings import AutoscalerSettings
from nomadpy.server.kernel.web import Web
from nomadpy.server.scaling.metric_sources.allocation_usage import AllocationUse, NodeCaller
from nomadpy.server.scaling.metric_sources.external import DocumentNumber, PrometheusQuery
from nomadpy.server.scaling.metric_sources.pending_jobs import pending_jobs
from nomadpy.server.scaling.metric_sources.proxy_traffic import ProxyTraffic
from nomadpy.server.scaling.metric_sources.source import Source


def all_sources(
    settings: AutoscalerSettings, nodes: NodeCaller, traffic: ProxyTraffic, web: Web, clock: Clock
) -> Mapping[str, Source]:
    """Return the built-in and configured sources."""
    sources: dict[str, Source] = {
        "nomad-apm": AllocationUse(nodes),
        "proxy": traffic,
        "dispatch": pending_jobs,
    }
    for name, apm in settings.apm.items():
        if apm.driver == PROMETHEUS:
            sources[name] = PrometheusQuery(apm, web, clock)
        else:
            sources[name] = DocumentNumber(apm, web)
    return sources
