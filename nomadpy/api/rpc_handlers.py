"""Handlers for routes that make a single RPC and return its result."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from nomadpy.api.context import Api, Handler
from nomadpy.api.extensions import body_and_omissions
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import flags, query_options, write_options
from nomadpy.api.response import read_response, write_response
from nomadpy.models import calls
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.rpc.method import Method
from nomadpy.runtime.errors import InvalidRequestError


async def read(
    api: Api,
    request: Request,
    method: Method[calls.Read, Answer],
    name: str = "",
    *,
    switches: tuple[str, ...] = (),
    words: tuple[str, ...] = (),
) -> Reply:
    """Call a read method with the query's options. switches, words: its own parameters (see request.flags)."""
    call = calls.Read(
        id=name,
        options=query_options(api, request),
        flags=flags(request, switches=switches, words=words),
    )
    return await read_response(request, await api.caller.call(method, call))


async def write(
    api: Api,
    request: Request,
    method: Method[calls.Write, Answer],
    name: str = "",
    *,
    switches: tuple[str, ...] = (),
    words: tuple[str, ...] = (),
    index_header: bool = True,
    conditional: bool = False,
) -> Reply:
    """Call a write method that needs nothing but a name and flags."""
    call = calls.Write(
        id=name,
        options=write_options(api, request, conditional=conditional),
        flags=flags(request, switches=switches, words=words),
    )
    response = await api.caller.call(method, call)
    return await write_response(request, response, index_header=index_header)


def reader(
    method: Method[calls.Read, Answer],
    *,
    missing: str = "",
    switches: tuple[str, ...] = (),
    words: tuple[str, ...] = (),
) -> Handler:
    """Return a handler that lists objects, or reads the one that the path names. See `path_name` for `missing`."""
    return lambda api, request: read(
        api, request, method, path_name(request, missing), switches=switches, words=words
    )


def writer(
    method: Method[calls.Write, Answer],
    *,
    missing: str = "",
    switches: tuple[str, ...] = (),
    words: tuple[str, ...] = (),
    index_header: bool = True,
    conditional: bool = False,
) -> Handler:
    """Like `reader`, for a write without a body, such as a delete."""

    async def handle(api: Api, request: Request) -> Reply:
        name = path_name(request, missing)
        return await write(
            api,
            request,
            method,
            name,
            switches=switches,
            words=words,
            index_header=index_header,
            conditional=conditional,
        )

    return handle


def upserter[Body: msgspec.Struct](
    method: Method[Any, Answer],
    body_type: type[Body],
    build_call: Callable[[Body, WriteOptions], msgspec.Struct],
    *,
    key: str,
    mismatch: str,
    missing: str = "",
    extensions: Mapping[str, str] | None = None,
    conditional: bool = False,
) -> Handler:
    """Return a handler that creates or replaces the object in the request body.

    If the path names an object, the body's field `key` must name the same one, or the error is `mismatch`.
    The call's `keep` names the `extensions` that the body omits; see `body_and_omissions`.
    conditional: the method supports the `cas` parameter.
    """

    async def handle(api: Api, request: Request) -> Reply:
        name = path_name(request, missing)
        body, keep = await body_and_omissions(api, request, body_type, extensions or {})
        if name and getattr(body, key) != name:
            raise InvalidRequestError(mismatch)
        call = build_call(body, write_options(api, request, conditional=conditional))
        if keep:
            call = msgspec.structs.replace(call, keep=keep)
        return await write_response(request, await api.caller.call(method, call))

    return handle


def path_name(request: Request, missing: str = "") -> str:
    """Return the route's only path parameter, or "" if it has none. If `missing` is set, it is the error for an empty one."""
    (name,) = request.match_info.values() or (None,)
    if name == "" and missing:
        raise InvalidRequestError(missing)
    return name or ""
