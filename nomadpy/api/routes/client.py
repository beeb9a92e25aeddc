"""/v1/client/*: requests about one client and its allocations. The Caller routes them to that client."""

from typing import Any

import msgspec
from aiohttp import web

from nomadpy.api import bodies
from nomadpy.api.context import Api, Route, StreamRoute
from nomadpy.api.errors import text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, go_bool, go_int, query_options, token_of
from nomadpy.api.response import JSON, read_response, stream_response, write_response
from nomadpy.api.routes.exec import exec_, port_forward, relay
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import client
from nomadpy.runtime.errors import InvalidRequestError

_STREAMED = "text/plain; charset=utf-8"


async def stats(api: Api, request: Request) -> Reply:
    """GET /v1/client/stats?node_id=; with allocations=true also what each running allocation uses."""
    requested = go_bool(request.query.get("allocations") or "false", "allocations")
    return await _node(api, request, client.STATS, {"allocations": "true"} if requested else {})


async def metadata(api: Api, request: Request) -> Reply:
    """GET /v1/client/metadata?node_id=."""
    return await _node(api, request, client.META)


async def set_metadata(api: Api, request: Request) -> Reply:
    """POST /v1/client/metadata; the body's NodeID wins over the query's."""
    query_options(api, request)
    body = await body_of(api, request, bodies.NodeMetaApplyRequest)
    for key, value in (body.meta or {}).items():
        if not isinstance(value, str | None):
            raise InvalidRequestError(
                f"json: the value of Meta.{key} must be a string, or null to remove it"
            )
    call = calls.ClientMetaApply(
        node_id=body.node_id or node_id_of(api, request),
        token=token_of(request),
        meta=body.meta or {},
    )
    return await read_response(request, await api.caller.call(client.META_APPLY, call))


async def collect_garbage(api: Api, request: Request) -> Reply:
    """Any method on /v1/client/gc?node_id=."""
    return await _node(api, request, client.GARBAGE_COLLECT)


async def alloc_stats(api: Api, request: Request) -> Reply:
    """GET /v1/client/allocation/:id/stats?task=."""
    task = request.query.get("task")
    return await _alloc(api, request, client.ALLOC_STATS, {"task": task} if task else {})


async def alloc_checks(api: Api, request: Request) -> Reply:
    """GET /v1/client/allocation/:id/checks and /v1/allocation/:id/checks."""
    return await _alloc(api, request, client.ALLOC_CHECKS, {})


async def alloc_written_files(api: Api, request: Request) -> Reply:
    """GET /v1/client/allocation/:id/written-files."""
    return await _alloc(api, request, client.ALLOC_WRITTEN_FILES, {})


async def alloc_gc(api: Api, request: Request) -> Reply:
    """Any method on /v1/client/allocation/:id/gc."""
    return await _alloc(api, request, client.ALLOC_GARBAGE_COLLECT, {})


async def alloc_restart(api: Api, request: Request) -> Reply:
    """Any method on /v1/client/allocation/:id/restart; an empty body restarts the running tasks."""
    query_options(api, request)
    body = await body_of(api, request, bodies.AllocationRestartRequest, optional=True)
    if body.all_tasks and body.task_name:
        raise InvalidRequestError(
            "cannot set both TaskName and AllTasks; name a task or restart all of them"
        )
    call = calls.AllocRestart(
        alloc_id=request.match_info["id"],
        task=body.task_name,
        all_tasks=body.all_tasks,
        **_caller(request),
    )
    response = await api.caller.call(client.ALLOC_RESTART, call)
    return await write_response(request, response, index_header=False)


async def alloc_signal(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/client/allocation/:id/signal."""
    query_options(api, request)
    try:
        body = await body_of(api, request, bodies.AllocSignalRequest)
    except InvalidRequestError as cause:
        raise InvalidRequestError(
            f"Failed to decode body: {cause.message}", status=cause.status
        ) from cause
    call = calls.AllocSignal(
        alloc_id=request.match_info["id"],
        signal=body.signal,
        task=body.task,
        **_caller(request),
    )
    response = await api.caller.call(client.ALLOC_SIGNAL, call)
    return await write_response(request, response, index_header=False)


async def files_list(api: Api, request: Request) -> Reply:
    """GET /v1/client/fs/ls/:alloc?path=."""
    call = _file(api, request, path=request.query.get("path") or "/")
    return await read_response(request, await api.caller.call(client.LIST_FILES, call))


async def files_stat(api: Api, request: Request) -> Reply:
    """GET /v1/client/fs/stat/:alloc?path=."""
    call = _file(api, request, path=_path(request))
    return await read_response(request, await api.caller.call(client.STAT_FILE, call))


async def files_cat(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/client/fs/cat/:alloc?path=: the raw bytes.

    A missing file is a 404 here; Nomad answers 200 with the error as the body, which no client can tell from a file.
    """
    call = _file(api, request, path=_path(request), plain=True)
    async with api.caller.open(client.CAT_FILE, call) as stream:
        return await stream_response(request, stream)


async def files_read_at(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/client/fs/readat/:alloc?path=&offset=&limit=: raw bytes of a part."""
    offset, limit = request.query.get("offset", ""), request.query.get("limit", "")
    call = _file(
        api,
        request,
        path=_path(request),
        offset=_position(offset, "offset"),
        # Nomad's command line sends -1 for "to the end".
        limit=max(go_int(limit, "limit"), 0) if limit else 0,
        plain=True,
    )
    async with api.caller.open(client.READ_FILE_AT, call) as stream:
        return await stream_response(request, stream)


async def files_stream(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/client/fs/stream/:alloc?path=&offset=&origin=&follow=: frames; follows unless told not to."""
    query = request.query
    call = _file(
        api,
        request,
        path=_path(request),
        offset=_position(query.get("offset") or "0", "offset"),
        origin=_origin(request),
        follow=_follow(request, default=True),
    )
    async with api.caller.open(client.STREAM_FILE, call) as stream:
        return await stream_response(request, stream, content_type=_STREAMED)


async def logs(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/client/fs/logs/:alloc?task=&type=&offset=&origin=&follow=&plain=."""
    query_options(api, request)
    query = request.query
    task, kind = query.get("task", ""), query.get("type", "")
    if not task:
        raise InvalidRequestError("must provide task name")
    if kind not in ("stdout", "stderr"):
        raise InvalidRequestError("must provide log type (stdout/stderr)")
    plain = go_bool(query.get("plain", ""), "plain")
    call = calls.LogsRead(
        alloc_id=request.match_info["id"],
        task=task,
        type=kind,
        offset=_position(query.get("offset") or "0", "offset"),
        origin=_origin(request),
        follow=_follow(request, default=False),
        plain=plain,
        **_caller(request),
    )
    async with api.caller.open(client.LOGS, call) as stream:
        return await stream_response(request, stream, content_type="text/plain" if plain else JSON)


async def no_alloc(_api: Api, _request: Request) -> Reply:
    """A file route without an allocation."""
    return text_response(400, "must provide a valid alloc id")


async def _node(
    api: Api,
    request: Request,
    method: Method[calls.NodeRead, Answer],
    flags: dict[str, str] | None = None,
) -> Reply:
    query_options(api, request)
    node_id = node_id_of(api, request)
    call = calls.NodeRead(node_id=node_id, token=token_of(request), flags=flags or {})
    return await read_response(request, await api.caller.call(method, call))


async def _alloc(
    api: Api, request: Request, method: Method[calls.NodeRead, Answer], flags: dict[str, str]
) -> Reply:
    query_options(api, request)
    call = calls.NodeRead(alloc_id=request.match_info["id"], flags=flags, **_caller(request))
    return await read_response(request, await api.caller.call(method, call))


def _caller(request: Request) -> dict[str, Any]:
    """Return the caller's token and namespace."""
    return {"token": token_of(request), "namespace": request.query.get("namespace", "")}


def node_id_of(api: Api, request: Request) -> str:
    """Return the node ID in the query, or the local node's."""
    node_id = request.query.get("node_id") or api.local.node_id
    if not node_id:
        raise InvalidRequestError("this agent is not a client; select a node with ?node_id=")
    return node_id


def _file(api: Api, request: Request, *, path: str, **kwargs: Any) -> calls.FileRead:
    query_options(api, request)
    call = calls.FileRead(alloc_id=request.match_info["id"], path=path, **_caller(request))
    return msgspec.structs.replace(call, **kwargs)


def _path(request: Request) -> str:
    path = request.query.get("path", "")
    if not path:
        raise InvalidRequestError("must provide a file name")
    return path


def _position(text: str, name: str) -> int:
    position = go_int(text, name)
    if position < 0:
        raise InvalidRequestError(f"{name} must not be negative")
    return position


def _origin(request: Request) -> str:
    origin = request.query.get("origin") or "start"
    if origin not in ("start", "end"):
        raise InvalidRequestError("origin must be start or end")
    return origin


def _follow(request: Request, *, default: bool) -> bool:
    text = request.query.get("follow", "")
    return go_bool(text, "follow") if text else default


ROUTES = [
    Route("GET", "/v1/client/stats", stats),
    Route("GET", "/v1/client/metadata", metadata),
    Route("POST", "/v1/client/metadata", set_metadata),
    Route("*", "/v1/client/gc", collect_garbage),
    Route("GET", "/v1/client/allocation/{id}/stats", alloc_stats),
    Route("GET", "/v1/client/allocation/{id}/checks", alloc_checks),
    Route("GET", "/v1/allocation/{id}/checks", alloc_checks),
    Route("GET", "/v1/client/allocation/{id}/written-files", alloc_written_files),
    Route("*", "/v1/client/allocation/{id}/gc", alloc_gc),
    Route("*", "/v1/client/allocation/{id}/restart", alloc_restart),
    Route("PUT POST", "/v1/client/allocation/{id}/signal", alloc_signal),
    StreamRoute("GET", "/v1/client/allocation/{id}/exec", exec_),
    StreamRoute("GET", "/v1/client/allocation/{id}/port-forward", port_forward),
    StreamRoute("GET", "/v1/client/allocation/{id}/relay", relay),
    Route("GET", "/v1/client/fs/ls/{id}", files_list),
    Route("GET", "/v1/client/fs/stat/{id}", files_stat),
    StreamRoute("GET", "/v1/client/fs/cat/{id}", files_cat),
    StreamRoute("GET", "/v1/client/fs/readat/{id}", files_read_at),
    StreamRoute("GET", "/v1/client/fs/stream/{id}", files_stream),
    StreamRoute("GET", "/v1/client/fs/logs/{id}", logs),
    *(
        Route("GET", f"/v1/client/fs/{operation}/", no_alloc)
        for operation in ("ls", "stat", "cat", "readat", "stream", "logs")
    ),
]
