"""/v1/frameworks, /v1/framework/:id, /v1/framework-roles and /v1/executor: two-level scheduling."""

from typing import Any, get_type_hints

from aiohttp import web

from nomadpy.api.context import AnyRoute, Api, Handler, Route, StreamHandler, StreamRoute
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import MESOS_PATH, body_of, query_options, raw_body, write_options
from nomadpy.api.response import write_response
from nomadpy.api.routes.events import SERVER_SENT
from nomadpy.api.rpc_handlers import read, write
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.frameworks.framework import Framework
from nomadpy.models.frameworks.framework_api import OfferAccept
from nomadpy.models.frameworks.framework_calls import AcceptCall, RegisterCall
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.rpc.methods import frameworks
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
lazy from nomadpy.api.mesos import scheduler

log = logs.get(__name__)


async def register(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/frameworks."""
    body = await body_of(api, request, Framework)
    call = RegisterCall(
        body=body, options=write_options(api, request, body_namespace=body.namespace)
    )
    return await write_response(request, await api.caller.call(frameworks.REGISTER, call))


async def accept(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/framework/:id/accept."""
    body = await raw_body(api, request, OfferAccept)
    call = AcceptCall(
        id=_id(request),
        offer_ids=body.get("OfferIDs", []),
        tasks=body.get("Tasks", []),
        options=write_options(api, request),
    )
    return await write_response(request, await api.caller.call(frameworks.ACCEPT, call))


def _id(request: Request) -> str:
    return request.match_info.get("id", "")


def _read(method: Method[calls.Read, Answer]) -> Handler:
    async def handle(api: Api, request: Request) -> Reply:
        return await read(api, request, method, _id(request))

    return handle


def _write(method: Method[calls.Write, Answer]) -> Handler:
    async def handle(api: Api, request: Request) -> Reply:
        return await write(api, request, method, _id(request))

    return handle


def _with_body(method: Method[Any, Answer], *, optional: bool = False) -> Handler:
    """The handler of a method whose request has a `body` (models/frameworks/framework_calls.py)."""
    kind = get_type_hints(method.request)["body"]

    async def handle(api: Api, request: Request) -> Reply:
        body = await body_of(api, request, kind, optional=optional)
        call = method.request(id=_id(request), body=body, options=write_options(api, request))
        return await write_response(request, await api.caller.call(method, call))

    return handle


def _stream(method: StreamMethod[calls.Read]) -> StreamHandler:
    async def handle(api: Api, request: web.Request) -> web.StreamResponse:
        call = calls.Read(id=_id(request), options=query_options(api, request))
        async with api.caller.open(method, call) as opened:
            # A rejected request fails here, with its own status.
            chunk = await opened.receive()
            response = web.StreamResponse(
                headers={"Content-Type": SERVER_SENT, "Cache-Control": "no-cache"}
            )
            await response.prepare(request)
            try:
                while chunk is not None:
                    await response.write(chunk)
                    chunk = await opened.receive()
            except (NomadError, ConnectionError) as error:
                # The client resubscribes, and gets the error's status if it persists.
                log.debug("framework stream failed", error=str(error))
        # aiohttp ends the body, and expects a client that has left after an ERROR event.
        return response

    return handle


async def mesos_scheduler(api: Api, request: web.Request) -> web.StreamResponse:
    """POST /api/v1/scheduler."""
    return await scheduler.handle(api, request)


ROUTES: list[AnyRoute] = [
    StreamRoute("POST", MESOS_PATH, mesos_scheduler),
    Route("GET", "/v1/frameworks", _read(frameworks.LIST)),
    Route("PUT POST", "/v1/frameworks", register),
    Route("GET", "/v1/framework/{id}", _read(frameworks.GET)),
    Route("DELETE", "/v1/framework/{id}", _write(frameworks.TEARDOWN)),
    StreamRoute("GET", "/v1/framework/{id}/stream", _stream(frameworks.STREAM)),
    Route("PUT POST", "/v1/framework/{id}/accept", accept),
    Route("PUT POST", "/v1/framework/{id}/decline", _with_body(frameworks.DECLINE)),
    Route("PUT POST", "/v1/framework/{id}/revive", _write(frameworks.REVIVE)),
    Route("PUT POST", "/v1/framework/{id}/suppress", _write(frameworks.SUPPRESS)),
    Route("PUT POST", "/v1/framework/{id}/kill", _with_body(frameworks.KILL)),
    Route("PUT POST", "/v1/framework/{id}/acknowledge", _with_body(frameworks.ACKNOWLEDGE)),
    Route(
        "PUT POST", "/v1/framework/{id}/reconcile", _with_body(frameworks.RECONCILE, optional=True)
    ),
    Route("PUT POST", "/v1/framework/{id}/launch", _with_body(frameworks.LAUNCH)),
    Route("PUT POST", "/v1/framework/{id}/message", _with_body(frameworks.MESSAGE)),
    Route("GET", "/v1/framework-roles", _read(frameworks.LIST_ROLES)),
    Route("PUT POST", "/v1/framework-role/{id}", _with_body(frameworks.UPSERT_ROLE)),
    Route("DELETE", "/v1/framework-role/{id}", _write(frameworks.DELETE_ROLE)),
    StreamRoute("GET", "/v1/executor/stream", _stream(frameworks.EXECUTOR_STREAM)),
    Route("PUT POST", "/v1/executor/update", _with_body(frameworks.EXECUTOR_UPDATE)),
    Route("PUT POST", "/v1/executor/message", _with_body(frameworks.EXECUTOR_MESSAGE)),
]
