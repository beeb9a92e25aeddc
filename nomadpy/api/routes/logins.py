"""/v1/acl/: auth methods, binding rules and logins. These routes return 400 if ACLs are disabled."""

from __future__ import annotations

import asyncio

import msgspec
from aiohttp import web

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.reads import read, write
from nomadpy.api.request import body_of, flags, query_options, write_options
from nomadpy.api.response import read_response, write_response
from nomadpy.models import calls
from nomadpy.models.access import login
from nomadpy.models.access.auth_method import AuthMethod, BindingRule
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import logins
from nomadpy.runtime.errors import InvalidRequestError

ANSWER_S = 60.0
"""The leader asks identity providers, and may have to be found first."""

# -- auth methods -----------------------------------------------------------------------------------------


async def list_methods(api: Api, request: Request) -> Reply:
    """GET /v1/acl/auth-methods, for everybody: an expired token must not keep its owner from a new one."""
    options = msgspec.structs.replace(query_options(api, request), token="")
    call = calls.Read(options=options, flags=flags(request))
    return await read_response(request, await api.caller.call(logins.LIST_METHODS, call))


async def read_method(api: Api, request: Request) -> Reply:
    """GET /v1/acl/auth-method/:name."""
    return await read(api, request, logins.GET_METHOD, _name(request, "auth-method name"))


async def create_method(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/auth-method."""
    return await _write_method(api, request, "")


async def change_method(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/auth-method/:name."""
    return await _write_method(api, request, _name(request, "auth-method name"))


async def _write_method(api: Api, request: Request, name: str) -> Reply:
    method = await body_of(api, request, AuthMethod)
    if name and method.name != name:
        raise InvalidRequestError("ACL auth-method name does not match request path")
    call = login.AuthMethodWrite(method=method, options=write_options(api, request))
    return await write_response(request, await api.caller.call(logins.UPSERT_METHOD, call))


async def delete_method(api: Api, request: Request) -> Reply:
    """DELETE /v1/acl/auth-method/:name."""
    return await write(api, request, logins.DELETE_METHOD, _name(request, "auth-method name"))


# -- binding rules ------------------------------------------------------------------------------------------


async def list_rules(api: Api, request: Request) -> Reply:
    """GET /v1/acl/binding-rules."""
    return await read(api, request, logins.LIST_RULES)


async def read_rule(api: Api, request: Request) -> Reply:
    """GET /v1/acl/binding-rule/:id."""
    return await read(api, request, logins.GET_RULE, _name(request, "binding rule ID"))


async def create_rule(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/binding-rule."""
    return await _write_rule(api, request, "")


async def change_rule(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/binding-rule/:id."""
    return await _write_rule(api, request, _name(request, "binding rule ID"))


async def _write_rule(api: Api, request: Request, rule_id: str) -> Reply:
    rule = await body_of(api, request, BindingRule)
    if rule_id and not rule.id:
        rule = msgspec.structs.replace(rule, id=rule_id)
    if rule_id and rule.id != rule_id:
        raise InvalidRequestError("ACL binding rule ID does not match request path")
    call = login.BindingRuleWrite(rule=rule, options=write_options(api, request))
    return await write_response(request, await api.caller.call(logins.UPSERT_RULE, call))


async def delete_rule(api: Api, request: Request) -> Reply:
    """DELETE /v1/acl/binding-rule/:id."""
    return await write(api, request, logins.DELETE_RULE, _name(request, "binding rule ID"))


# -- logins -------------------------------------------------------------------------------------------------


async def log_in(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/login."""
    _count(api, request)
    body = await body_of(api, request, login.LoginRequest)
    call = login.Login(request=body, options=_anonymous(api, request))
    answer = await api.caller.call(logins.LOGIN, call, timeout_s=ANSWER_S)
    return await write_response(request, answer)


async def begin_oidc(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/oidc/auth-url."""
    _count(api, request)
    body = await body_of(api, request, login.AuthURLRequest)
    call = login.AuthURL(request=body, options=_anonymous(api, request))
    answer = await api.caller.call(logins.AUTH_URL, call, timeout_s=ANSWER_S)
    return await write_response(request, answer, index_header=False)


async def complete_oidc(api: Api, request: Request) -> Reply:
    """PUT /v1/acl/oidc/complete-auth."""
    _count(api, request)
    body = await body_of(api, request, login.CompleteAuthRequest)
    call = login.CompleteAuth(request=body, options=_anonymous(api, request))
    answer = await api.caller.call(logins.COMPLETE_AUTH, call, timeout_s=ANSWER_S)
    return await write_response(request, answer)


def _count(api: Api, request: Request) -> None:
    """Raise TooManyRequestsError for an address that logs in too often: everybody may ask, and a server has work with it."""
    address = request.remote if isinstance(request, web.BaseRequest) else None
    api.logins.take(address, asyncio.get_running_loop().time())


def _anonymous(api: Api, request: Request) -> WriteOptions:
    """Without the token of the environment: it may be the expired one that is to be replaced."""
    return msgspec.structs.replace(write_options(api, request), token="")


def _name(request: Request, what: str) -> str:
    name = request.match_info["name"]
    if not name:
        raise InvalidRequestError(f"missing ACL {what}")
    return name


ROUTES = [
    Route("GET", "/v1/acl/auth-methods", list_methods),
    Route("PUT POST", "/v1/acl/auth-method", create_method),
    Route("GET", "/v1/acl/auth-method/{name:.*}", read_method),
    Route("PUT POST", "/v1/acl/auth-method/{name:.*}", change_method),
    Route("DELETE", "/v1/acl/auth-method/{name:.*}", delete_method),
    Route("GET", "/v1/acl/binding-rules", list_rules),
    Route("PUT POST", "/v1/acl/binding-rule", create_rule),
    Route("GET", "/v1/acl/binding-rule/{name:.*}", read_rule),
    Route("PUT POST", "/v1/acl/binding-rule/{name:.*}", change_rule),
    Route("DELETE", "/v1/acl/binding-rule/{name:.*}", delete_rule),
    Route("PUT POST", "/v1/acl/login", log_in),
    Route("PUT POST", "/v1/acl/oidc/auth-url", begin_oidc),
    Route("PUT POST", "/v1/acl/oidc/complete-auth", complete_oidc),
]
