"""Register autoscaling and resource recommendations."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.scaling.autoscaling.autoscaler import Autoscaler
from nomadpy.server.scaling.autoscaling.node_pool_loop import NodeScaler
from nomadpy.server.scaling.autoscaling.policies import Scaling
from nomadpy.server.scaling.autoscaling.recommendations import Recommendations
from nomadpy.server.scaling.autoscaling.recommender import Recommender
from nomadpy.server.scaling.metric_sources.proxy_traffic import ProxyTraffic
from nomadpy.server.scaling.metric_sources.registry import all_sources
from nomadpy.server.workloads.deployments.watcher import DeploymentWatcher


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(Scaling, Recommendations)
    settings = server.settings.autoscaler
    if settings is None:
        return
    core = server.core
    reports = server.duties.of(DeploymentWatcher).traffic
    traffic = ProxyTraffic(reports, core.clock)
    sources = all_sources(settings, server.router, traffic, server.web, core.clock)
    autoscaler = server.duties.add(Autoscaler(core, settings, traffic, sources))
    reports.on_waiting = autoscaler.connections_wait
    server.duties.add(Recommender(core, settings, server.router))
    if settings.pools:
        server.duties.add(NodeScaler(core, settings.pools, server.long_work))
