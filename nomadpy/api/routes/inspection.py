"""/v1/agent/host, /v1/agent/doctor, /v1/agent/pprof/* and /debug/pprof/*: debug information about any agent."""

from nomadpy.api.context import Api, Route
from nomadpy.api.errors import TEXT, text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import target_of, token_of
from nomadpy.api.response import body_response
from nomadpy.models.calls import Inspect
from nomadpy.rpc.methods import inspection

_PROFILES = ("cmdline", "goroutine")


async def host(api: Api, request: Request) -> Reply:
    """GET /v1/agent/host?server_id= or ?node_id=: describe an agent's host."""
    node_id, server_id = target_of(
        api, request, both="Can only forward to either client node or server"
    )
    call = Inspect(node_id=node_id, server_id=server_id, token=token_of(request))
    method = inspection.NODE_HOST if node_id else inspection.HOST
    return await body_response(request, (await api.caller.call(method, call)).body, {})


async def doctor(api: Api, request: Request) -> Reply:
    """GET /v1/agent/doctor?server_id= or ?node_id=: run the checks of `nomadpy doctor` on an agent."""
    node_id, server_id = target_of(api, request)
    call = Inspect(node_id=node_id, server_id=server_id, token=token_of(request))
    method = inspection.NODE_DOCTOR if node_id else inspection.DOCTOR
    response = await api.caller.call(method, call)
    return await body_response(request, response.body, {})


async def profile(api: Api, request: Request) -> Reply:
    """GET /v1/agent/pprof/:name?server_id= or ?node_id=; as text, whatever `debug` says."""
    node_id, server_id = target_of(api, request)
    name = request.match_info["name"]
    call = Inspect(node_id=node_id, server_id=server_id, profile=name, token=token_of(request))
    method = inspection.NODE_PROFILE if node_id else inspection.PROFILE
    body = (await api.caller.call(method, call)).body
    return await body_response(request, body, _NOSNIFF, content_type=TEXT, is_json=False)


async def own_profile(api: Api, request: Request) -> Reply:
    """GET /debug/pprof/:name: a local profile, without authentication. Requires enable_debug."""
    if not api.local.debug:
        return text_response(404, "")
    body = api.local.profile(request.match_info["name"])
    return await body_response(request, body, _NOSNIFF, content_type=TEXT, is_json=False)


async def own_profiles(api: Api, _request: Request) -> Reply:
    """GET /debug/pprof/: the names of the profiles."""
    if not api.local.debug:
        return text_response(404, "")
    return text_response(200, "".join(f"{name}\n" for name in _PROFILES))


_NOSNIFF = {"X-Content-Type-Options": "nosniff"}


ROUTES = [
    Route("GET", "/v1/agent/host", host),
    Route("GET", "/v1/agent/doctor", doctor),
    Route("GET", "/v1/agent/pprof/{name}", profile),
    Route("GET", "/debug/pprof/", own_profiles),
    Route("GET", "/debug/pprof/{name}", own_profile),
]
