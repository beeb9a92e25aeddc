"""/v1/acl/: policies, tokens and roles. These routes return 400 if ACLs are disabled."""

from __future__ import annotations

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.reads import read, write
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.models.access import acl_requests
from nomadpy.models.access.acl import Policy, Role
from nomadpy.rpc.methods import acl
from nomadpy.runtime.errors import InvalidRequestError

# -- policies -------------------------------------------------------------------------------------------


async def list_policies(api: Api, request: Request) -> Reply:
    """GET /v1/acl/policies, and /v1/acl/policy/self: the caller's own unless it is management."""
    return await read(api, request, acl.LIST_POLICIES)


async def read_policy(api: Api, request: Request) -> Reply:
    """GET /v1/acl/policy/:name."""
    return await read(api, request, acl.GET_POLICY, _name(request, "Missing Policy Name"))


async def write_policy(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/policy/:name."""
    name = _name(request, "Missing Policy Name")
    policy = await body_of(api, request, Policy)
    if policy.name != name:
        raise InvalidRequestError("ACL policy name does not match request path")
    call = acl_requests.PolicyWrite(policy=policy, options=write_options(api, request))
    return await write_response(request, await api.caller.call(acl.UPSERT_POLICY, call))


async def delete_policy(api: Api, request: Request) -> Reply:
    """DELETE /v1/acl/policy/:name."""
    return await write(api, request, acl.DELETE_POLICY, _name(request, "Missing Policy Name"))


# -- tokens ---------------------------------------------------------------------------------------------


async def bootstrap(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/bootstrap, with a body or without."""
    body = await body_of(api, request, acl_requests.BootstrapRequest, optional=True)
    call = acl_requests.BootstrapWrite(request=body, options=write_options(api, request))
    return await write_response(request, await api.caller.call(acl.BOOTSTRAP, call))


async def list_tokens(api: Api, request: Request) -> Reply:
    """GET /v1/acl/tokens."""
    return await read(api, request, acl.LIST_TOKENS, switches=("global",))


async def read_own_token(api: Api, request: Request) -> Reply:
    """GET /v1/acl/token/self."""
    return await read(api, request, acl.SELF)


async def read_token(api: Api, request: Request) -> Reply:
    """GET /v1/acl/token/:accessor."""
    return await read(api, request, acl.GET_TOKEN, _name(request, "Missing Token Accessor"))


async def create_token(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/token."""
    return await _write_token(api, request, "")


async def change_token(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/token/:accessor."""
    return await _write_token(api, request, _name(request, "Missing Token Accessor"))


async def _write_token(api: Api, request: Request, accessor_id: str) -> Reply:
    wanted = await body_of(api, request, acl_requests.ACLToken)
    if accessor_id and wanted.accessor_id != accessor_id:
        raise InvalidRequestError("ACL token accessor does not match request path")
    call = acl_requests.TokenWrite(wanted=wanted, options=write_options(api, request))
    return await write_response(request, await api.caller.call(acl.UPSERT_TOKEN, call))


async def delete_token(api: Api, request: Request) -> Reply:
    """DELETE /v1/acl/token/:accessor."""
    return await write(api, request, acl.DELETE_TOKEN, _name(request, "Missing Token Accessor"))


async def create_one_time_token(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/token/onetime."""
    return await write(api, request, acl.UPSERT_ONE_TIME_TOKEN)


async def exchange_one_time_token(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/token/onetime/exchange."""
    body = await body_of(api, request, acl_requests.OneTimeTokenExchangeRequest)
    call = acl_requests.OneTimeTokenExchange(request=body, options=write_options(api, request))
    return await write_response(request, await api.caller.call(acl.EXCHANGE_ONE_TIME_TOKEN, call))


# -- roles ----------------------------------------------------------------------------------------------


async def list_roles(api: Api, request: Request) -> Reply:
    """GET /v1/acl/roles."""
    return await read(api, request, acl.LIST_ROLES)


async def read_role(api: Api, request: Request) -> Reply:
    """GET /v1/acl/role/:id."""
    return await read(api, request, acl.GET_ROLE, _name(request, "missing ACL role ID"))


async def read_role_by_name(api: Api, request: Request) -> Reply:
    """GET /v1/acl/role/name/:name."""
    return await read(api, request, acl.GET_ROLE_BY_NAME, _name(request, "missing ACL role name"))


async def create_role(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/role."""
    return await _write_role(api, request, "")


async def change_role(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/role/:id."""
    return await _write_role(api, request, _name(request, "missing ACL role ID"))


async def _write_role(api: Api, request: Request, role_id: str) -> Reply:
    role = await body_of(api, request, Role)
    if role_id and role.id != role_id:
        raise InvalidRequestError("ACL role ID does not match request path")
    call = acl_requests.RoleWrite(role=role, options=write_options(api, request))
    return await write_response(request, await api.caller.call(acl.UPSERT_ROLE, call))


async def delete_role(api: Api, request: Request) -> Reply:
    """DELETE /v1/acl/role/:id."""
    return await write(api, request, acl.DELETE_ROLE, _name(request, "missing ACL role ID"))


# -- shared ---------------------------------------------------------------------------------------------


def _name(request: Request, missing: str) -> str:
    """What the path names. Raises InvalidRequestError with `missing` when it names nothing."""
    name = request.match_info["name"]
    if not name:
        raise InvalidRequestError(missing)
    return name


ROUTES = [
    Route("GET", "/v1/acl/policies", list_policies),
    Route("GET", "/v1/acl/policy/self", list_policies),
    Route("GET", "/v1/acl/policy/{name:.*}", read_policy),
    Route("PUT POST", "/v1/acl/policy/{name:.*}", write_policy),
    Route("DELETE", "/v1/acl/policy/{name:.*}", delete_policy),
    Route("PUT POST", "/v1/acl/bootstrap", bootstrap),
    Route("GET", "/v1/acl/tokens", list_tokens),
    Route("PUT POST", "/v1/acl/token", create_token),
    Route("GET", "/v1/acl/token/self", read_own_token),
    Route("PUT POST", "/v1/acl/token/onetime", create_one_time_token),
    Route("PUT POST", "/v1/acl/token/onetime/exchange", exchange_one_time_token),
    Route("GET", "/v1/acl/token/{name:.*}", read_token),
    Route("PUT POST", "/v1/acl/token/{name:.*}", change_token),
    Route("DELETE", "/v1/acl/token/{name:.*}", delete_token),
    Route("GET", "/v1/acl/roles", list_roles),
    Route("PUT POST", "/v1/acl/role", create_role),
    Route("GET", "/v1/acl/role/name/{name:.*}", read_role_by_name),
    Route("GET", "/v1/acl/role/{name:.*}", read_role),
    Route("PUT POST", "/v1/acl/role/{name:.*}", change_role),
    Route("DELETE", "/v1/acl/role/{name:.*}", delete_role),
]
