"""/v1/quotas, /v1/quota-usages, /v1/quota, /v1/quota/:name and /v1/quota/usage/:name."""

from nomadpy.api.context import Route
from nomadpy.api.rpc_handlers import reader, upserter, writer
from nomadpy.models import calls
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.rpc.methods import quotas

_EXTENSIONS = {
    "allocations": "Limits.RegionLimit.Allocations",
    "external_services": "Limits.RegionLimit.ExternalServices",
    "host_names": "Limits.RegionLimit.HostNames",
    "csi_volumes_mb": "Limits.RegionLimit.Storage.CSIVolumesMB",
}

_upsert = upserter(
    quotas.UPSERT,
    QuotaSpec,
    lambda body, options: calls.QuotaWrite(quota=body, options=options),
    key="name",
    mismatch="Quota name does not match request path",
    extensions=_EXTENSIONS,
    conditional=True,
)

ROUTES = [
    Route("GET", "/v1/quotas", reader(quotas.LIST)),
    Route("GET", "/v1/quota-usages", reader(quotas.LIST_USAGES)),
    Route("PUT POST", "/v1/quota", _upsert),
    Route("GET", "/v1/quota/usage/{name}", reader(quotas.GET_USAGE)),
    Route("GET", "/v1/quota/{name}", reader(quotas.GET)),
    Route("PUT POST", "/v1/quota/{name}", _upsert),
    Route("DELETE", "/v1/quota/{name}", writer(quotas.DELETE, conditional=True)),
]
