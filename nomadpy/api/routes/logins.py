"""/v1/acl/: auth methods, binding rules and logins. These routes return 400 if ACLs are disabled."""

import asyncio

import msgspec
from aiohttp import web

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, flags, query_options, write_options
from nomadpy.api.response import read_response, write_response
from nomadpy.api.rpc_handlers import path_name, reader, upserter, writer
from nomadpy.models import calls
from nomadpy.models.access import login
from nomadpy.models.access.auth_method import AuthMethod, BindingRule
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import logins
from nomadpy.runtime.errors import InvalidRequestError

ANSWER_S = 60.0
"""Allows for finding the leader, and for its requests to identity providers."""


async def list_methods(api: Api, request: Request) -> Reply:
    """GET /v1/acl/auth-methods, without authentication, so that an expired token does not prevent a login."""
    options = msgspec.structs.replace(query_options(api, request), token="")
    call = calls.Read(options=options, flags=flags(request))
    return await read_response(request, await api.caller.call(logins.LIST_METHODS, call))


async def write_rule(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/binding-rule and /v1/acl/binding-rule/:id. The body may omit the ID."""
    rule_id = path_name(request, "missing ACL binding rule ID")
    rule = await body_of(api, request, BindingRule)
    if rule_id and not rule.id:
        rule = msgspec.structs.replace(rule, id=rule_id)
    if rule_id and rule.id != rule_id:
        raise InvalidRequestError("ACL binding rule ID does not match request path")
    call = login.BindingRuleWrite(rule=rule, options=write_options(api, request, conditional=True))
    return await write_response(request, await api.caller.call(logins.UPSERT_RULE, call))


async def log_in(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/login."""
    _rate_limit(api, request)
    body = await body_of(api, request, login.LoginRequest)
    call = login.Login(request=body, options=_anonymous(api, request))
    response = await api.caller.call(logins.LOGIN, call, timeout_s=ANSWER_S)
    return await write_response(request, response)


async def begin_oidc(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/oidc/auth-url."""
    _rate_limit(api, request)
    body = await body_of(api, request, login.AuthURLRequest)
    call = login.AuthURL(request=body, options=_anonymous(api, request))
    response = await api.caller.call(logins.AUTH_URL, call, timeout_s=ANSWER_S)
    return await write_response(request, response, index_header=False)


async def complete_oidc(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/oidc/complete-auth."""
    _rate_limit(api, request)
    body = await body_of(api, request, login.CompleteAuthRequest)
    call = login.CompleteAuth(request=body, options=_anonymous(api, request))
    response = await api.caller.call(logins.COMPLETE_AUTH, call, timeout_s=ANSWER_S)
    return await write_response(request, response)


def _rate_limit(api: Api, request: Request) -> None:
    """Raise TooManyRequestsError above the login rate limit. Logins are unauthenticated and expensive."""
    address = request.remote if isinstance(request, web.BaseRequest) else None
    api.logins.take(address, asyncio.get_running_loop().time())


def _anonymous(api: Api, request: Request) -> WriteOptions:
    """Omit the caller's token, which may be the expired one that is being replaced."""
    return msgspec.structs.replace(write_options(api, request), token="")


_upsert_method = upserter(
    logins.UPSERT_METHOD,
    AuthMethod,
    lambda body, options: login.AuthMethodWrite(method=body, options=options),
    key="name",
    mismatch="ACL auth-method name does not match request path",
    missing="missing ACL auth-method name",
    conditional=True,
)

ROUTES = [
    Route("GET", "/v1/acl/auth-methods", list_methods),
    Route("PUT POST", "/v1/acl/auth-method", _upsert_method),
    Route(
        "GET",
        "/v1/acl/auth-method/{name:.*}",
        reader(logins.GET_METHOD, missing="missing ACL auth-method name"),
    ),
    Route("PUT POST", "/v1/acl/auth-method/{name:.*}", _upsert_method),
    Route(
        "DELETE",
        "/v1/acl/auth-method/{name:.*}",
        writer(logins.DELETE_METHOD, missing="missing ACL auth-method name", conditional=True),
    ),
    Route("GET", "/v1/acl/binding-rules", reader(logins.LIST_RULES)),
    Route("PUT POST", "/v1/acl/binding-rule", write_rule),
    Route(
        "GET",
        "/v1/acl/binding-rule/{name:.*}",
        reader(logins.GET_RULE, missing="missing ACL binding rule ID"),
    ),
    Route("PUT POST", "/v1/acl/binding-rule/{name:.*}", write_rule),
    Route(
        "DELETE",
        "/v1/acl/binding-rule/{name:.*}",
        writer(logins.DELETE_RULE, missing="missing ACL binding rule ID", conditional=True),
    ),
    Route("PUT POST", "/v1/acl/login", log_in),
    Route("PUT POST", "/v1/acl/oidc/auth-url", begin_oidc),
    Route("PUT POST", "/v1/acl/oidc/complete-auth", complete_oidc),
]
