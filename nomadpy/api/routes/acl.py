"""/v1/acl/: policies, tokens and roles. These routes return 400 if ACLs are disabled."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import read, reader, upserter, writer
from nomadpy.models.access import acl_requests
from nomadpy.models.access.acl import Policy, Role
from nomadpy.rpc.methods import acl


async def list_policies(api: Api, request: Request) -> Reply:
    """GET /v1/acl/policies, and /v1/acl/policy/self: the caller's own unless it is management."""
    return await read(api, request, acl.LIST_POLICIES)


async def bootstrap(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/bootstrap, with a body or without."""
    body = await body_of(api, request, acl_requests.BootstrapRequest, optional=True)
    call = acl_requests.BootstrapWrite(request=body, options=write_options(api, request))
    return await write_response(request, await api.caller.call(acl.BOOTSTRAP, call))


async def exchange_one_time_token(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/token/onetime/exchange."""
    body = await body_of(api, request, acl_requests.OneTimeTokenExchangeRequest)
    call = acl_requests.OneTimeTokenExchange(request=body, options=write_options(api, request))
    return await write_response(request, await api.caller.call(acl.EXCHANGE_ONE_TIME_TOKEN, call))


_upsert_policy = upserter(
    acl.UPSERT_POLICY,
    Policy,
    lambda body, options: acl_requests.PolicyWrite(policy=body, options=options),
    key="name",
    mismatch="ACL policy name does not match request path",
    missing="Missing Policy Name",
    conditional=True,
)

_upsert_token = upserter(
    acl.UPSERT_TOKEN,
    acl_requests.ACLToken,
    lambda body, options: acl_requests.TokenWrite(wanted=body, options=options),
    key="accessor_id",
    mismatch="ACL token accessor does not match request path",
    missing="Missing Token Accessor",
    conditional=True,
)

_upsert_role = upserter(
    acl.UPSERT_ROLE,
    Role,
    lambda body, options: acl_requests.RoleWrite(role=body, options=options),
    key="id",
    mismatch="ACL role ID does not match request path",
    missing="missing ACL role ID",
    conditional=True,
)

ROUTES = [
    Route("GET", "/v1/acl/policies", list_policies),
    Route("GET", "/v1/acl/policy/self", list_policies),
    Route("GET", "/v1/acl/policy/{name:.*}", reader(acl.GET_POLICY, missing="Missing Policy Name")),
    Route("PUT POST", "/v1/acl/policy/{name:.*}", _upsert_policy),
    Route(
        "DELETE",
        "/v1/acl/policy/{name:.*}",
        writer(acl.DELETE_POLICY, missing="Missing Policy Name", conditional=True),
    ),
    Route("PUT POST", "/v1/acl/bootstrap", bootstrap),
    Route("GET", "/v1/acl/tokens", reader(acl.LIST_TOKENS, switches=("global",))),
    Route("PUT POST", "/v1/acl/token", _upsert_token),
    Route("GET", "/v1/acl/token/self", reader(acl.SELF)),
    Route("PUT POST", "/v1/acl/token/onetime", writer(acl.UPSERT_ONE_TIME_TOKEN)),
    Route("PUT POST", "/v1/acl/token/onetime/exchange", exchange_one_time_token),
    Route(
        "GET", "/v1/acl/token/{name:.*}", reader(acl.GET_TOKEN, missing="Missing Token Accessor")
    ),
    Route("PUT POST", "/v1/acl/token/{name:.*}", _upsert_token),
    Route(
        "DELETE",
        "/v1/acl/token/{name:.*}",
        writer(acl.DELETE_TOKEN, missing="Missing Token Accessor", conditional=True),
    ),
    Route("GET", "/v1/acl/roles", reader(acl.LIST_ROLES)),
    Route("PUT POST", "/v1/acl/role", _upsert_role),
    Route(
        "GET",
        "/v1/acl/role/name/{name:.*}",
        reader(acl.GET_ROLE_BY_NAME, missing="missing ACL role name"),
    ),
    Route("GET", "/v1/acl/role/{name:.*}", reader(acl.GET_ROLE, missing="missing ACL role ID")),
    Route("PUT POST", "/v1/acl/role/{name:.*}", _upsert_role),
    Route(
        "DELETE",
        "/v1/acl/role/{name:.*}",
        writer(acl.DELETE_ROLE, missing="missing ACL role ID", conditional=True),
    ),
]
