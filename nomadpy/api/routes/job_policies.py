"""/v1/sentinel/policies and /v1/sentinel/policy/:name."""

from nomadpy.api.context import Route
from nomadpy.api.rpc_handlers import reader, upserter, writer
from nomadpy.models import calls
from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.rpc.methods import job_policies

_upsert = upserter(
    job_policies.UPSERT,
    SentinelPolicy,
    lambda body, options: calls.JobPolicyWrite(policy=body, options=options),
    key="name",
    mismatch="the Name in the request body does not match the name in the path",
    conditional=True,
)

ROUTES = [
    Route("GET", "/v1/sentinel/policies", reader(job_policies.LIST)),
    Route("GET", "/v1/sentinel/policy/{name}", reader(job_policies.GET)),
    Route("PUT POST", "/v1/sentinel/policy/{name}", _upsert),
    Route("DELETE", "/v1/sentinel/policy/{name}", writer(job_policies.DELETE, conditional=True)),
]
