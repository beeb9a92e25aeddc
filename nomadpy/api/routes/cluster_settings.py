"""/v1/cluster/settings and /v1/grants."""

from nomadpy.api.context import Route
from nomadpy.api.rpc_handlers import reader, upserter, writer
from nomadpy.models.cluster.settings import ClusterSettingsChange, SettingsWrite
from nomadpy.rpc.methods import cluster_settings

_update = upserter(
    cluster_settings.UPDATE,
    ClusterSettingsChange,
    lambda body, options: SettingsWrite(change=body, options=options),
    key="",
    mismatch="",
    conditional=True,
)

ROUTES = [
    Route("GET", "/v1/cluster/settings", reader(cluster_settings.READ)),
    Route("PUT POST", "/v1/cluster/settings", _update),
    Route("GET", "/v1/grants", reader(cluster_settings.LIST_GRANTS)),
    Route("PUT POST", "/v1/grant/{id:.+}", writer(cluster_settings.GRANT)),
    Route("DELETE", "/v1/grant/{id:.+}", writer(cluster_settings.REVOKE)),
]
