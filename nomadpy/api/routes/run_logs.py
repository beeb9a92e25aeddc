"""/v1/run/:id/logs: what a run has printed so far.

This is not part of /v1/run/:id/stdout, whose callers rely on getting a complete result or an error.
"""

import asyncio

from aiohttp import web
from msgspec.structs import replace

from nomadpy.api.context import Api, Route, StreamRoute
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import go_bool, go_int, query_options
from nomadpy.api.response import UNTRUSTED_HEADERS, json_response
from nomadpy.api.routes.runs import check_query
from nomadpy.api.rpc_handlers import path_name
from nomadpy.models.calls.runs import LogRead
from nomadpy.models.jobs.run_outputs import FOLLOW_PAUSE_S, RunLog
from nomadpy.rpc.methods import run_files
from nomadpy.runtime.errors import NomadError, UnsupportedError
from nomadpy.runtime.units import SECOND

_SELECTORS = ("index", "group", "task", "namespace", "region")
_WAIT_NS = 30 * SECOND
_PATIENCE_S = 60.0
"""How long a stream outlasts elections and lost servers."""
_RETRY_S = 0.5
_HEADERS = UNTRUSTED_HEADERS | {
    "Content-Type": "text/plain; charset=utf-8",
    "Cache-Control": "no-store",
    # Otherwise nginx holds the output back until its buffer is full.
    "X-Accel-Buffering": "no",
}


async def _next_piece(api: Api, request: Request) -> Reply:
    check_query(api, request, ("cursor", "wait", "pretty", *_SELECTORS))
    call = _call(api, request, query_options(api, request).wait_ns)
    reply = await json_response(request, await api.caller.call(run_files.READ_LOG, call))
    reply.headers["Cache-Control"] = "no-store"
    return reply


async def _stream(api: Api, request: web.Request) -> web.StreamResponse:
    """An error after the headers closes the connection, so that the body cannot look complete."""
    check_query(api, request, ("follow", *_SELECTORS))
    follows = go_bool(request.query.get("follow", "false"), "follow", empty=True)
    # The first call returns at once, so that the headers do not wait for output.
    log = await api.caller.call(run_files.READ_LOG, _call(api, request, 1 if follows else 0))
    call = _call(api, request, _WAIT_NS if follows else 0)
    response = web.StreamResponse(headers=_HEADERS)
    await response.prepare(request)
    while True:
        await response.write(log.data)
        if log.problem:
            await response.write(f"\n[stdout is not exact: {log.problem}]\n".encode())
        if log.finished or not (follows or log.has_more):
            break
        if not log.has_more:
            await asyncio.sleep(FOLLOW_PAUSE_S)
        log = await _read_patiently(api, replace(call, run_id=log.run_id, cursor=log.cursor))
    await response.write_eof()
    return response


async def _read_patiently(api: Api, call: LogRead) -> RunLog:
    loop = asyncio.get_running_loop()
    deadline = None
    while True:
        try:
            return await api.caller.call(run_files.READ_LOG, call)
        except NomadError as error:
            deadline = deadline or loop.time() + _PATIENCE_S
            is_temporary = error.status >= 500 or isinstance(error, UnsupportedError)
            if not is_temporary or loop.time() > deadline:
                raise
        await asyncio.sleep(_RETRY_S)


def _call(api: Api, request: Request, wait_ns: int) -> LogRead:
    query = request.query
    return LogRead(
        run_id=path_name(request),
        group=query.get("group", ""),
        index=go_int(query["index"], "index") if "index" in query else None,
        task=query.get("task", ""),
        cursor=query.get("cursor", ""),
        options=replace(query_options(api, request), min_index=0, wait_ns=wait_ns),
    )


ROUTES = [
    StreamRoute("GET", "/v1/run/{id}/logs", _stream),
    Route("GET", "/v1/run/{id}/logs/next", _next_piece),
]
