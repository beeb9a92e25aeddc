"""Parse a request's query, headers and body into call options and structs.

Booleans, numbers and durations are parsed as in Go, and error messages match those observed from Nomad.
"""

import asyncio
import base64
import functools
import hashlib
import re
from collections.abc import Iterable
from typing import Any

import msgspec
from aiohttp import hdrs, web
from multidict import istr

from nomadpy.api.context import MEBIBYTE, Api
from nomadpy.api.listener.request_parser import WholeRequest
from nomadpy.api.messages import Request
from nomadpy.hcl.durations import duration_or_none
from nomadpy.jobspec.parsing.decode import decode_body
from nomadpy.models.envelope import DEFAULT_NAMESPACE, QueryOptions, WriteOptions
from nomadpy.rpc.authorization import Capability
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError

LARGE_BODY_BYTES = 64 << 10
"""A larger body is decoded in a thread: a job of this size takes about 10 ms."""

MESOS_PATH = "/api/v1/scheduler"
"""Mesos clients can send a token only as a password."""

_TRUE = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE = frozenset({"0", "f", "F", "FALSE", "false", "False"})
IDEMPOTENCY = "idempotency_token"
_COMMON_WRITE_PARAMETERS = frozenset({IDEMPOTENCY, "namespace", "region", "pretty"})
_BODY_DIGEST = web.RequestKey("body_digest", str)
_MAX_UINT64 = (1 << 64) - 1
_MAX_INT32 = (1 << 31) - 1


def query_options(api: Api, request: Request) -> QueryOptions:
    """Parse a read's options. Raises InvalidRequestError (400)."""
    token = _token(request)
    if not request.rel_url.raw_query_string:
        # The common case: nothing but a path.
        return QueryOptions(token=token) if token else _PLAIN_READ
    query = request.query
    region = api.other_region or query.get("region", "")
    return QueryOptions(
        region=region,
        namespace=query.get("namespace") or DEFAULT_NAMESPACE,
        token=token,
        min_index=_index(query.get("index")),
        wait_ns=_wait(query.get("wait")),
        allow_stale=_switch(query.get("stale"), "stale"),
        prefix=query.get("prefix", ""),
        filter=query.get("filter", ""),
        per_page=_per_page(query.get("per_page")),
        next_token=query.get("next_token", ""),
        reverse=_switch(query.get("reverse"), "reverse"),
    )


def write_options(
    api: Api,
    request: Request,
    *,
    body_namespace: str = "",
    body_region: str = "",
    conditional: bool = False,
) -> WriteOptions:
    """Parse a write's options. The query string overrides the body. conditional: the route supports `cas`."""
    query = request.query
    region = api.other_region or query.get("region") or body_region
    namespace = query.get("namespace") or body_namespace or DEFAULT_NAMESPACE
    return WriteOptions(
        region=region,
        namespace=namespace,
        token=_token(request),
        request_id=_request_id(request, namespace),
        cas=cas_of(request) if conditional else None,
    )


def cas_of(request: Request) -> int | None:
    """Return the index for a check-and-set, if there is one. Raises InvalidRequestError."""
    text = request.query.get("cas")
    if text is None:
        return None
    cas = go_uint(text)
    if cas is None:
        raise InvalidRequestError(
            f'Error parsing cas value: strconv.ParseUint: parsing "{text}": invalid syntax'
        )
    return cas


def _request_id(request: Request, namespace: str) -> str:
    """Return an ID that retries share, or "" without an idempotency token.

    A different write with the same token needs a different ID, or it would be skipped as a duplicate.
    """
    token = request.query.get(IDEMPOTENCY)
    if not token:
        return ""
    body = request.get(_BODY_DIGEST, "") if isinstance(request, web.BaseRequest) else ""
    parameters = sorted(
        pair for pair in request.query.items() if pair[0] not in _COMMON_WRITE_PARAMETERS
    )
    identity = (request.method, request.rel_url.raw_path, namespace, body, token, *parameters)
    return hashlib.sha256(msgspec.msgpack.encode(identity)).hexdigest()[:32]


def token_of(request: Request) -> str:
    """X-Nomad-Token, else the bearer token of Authorization, else ""."""
    return _token(request)


def basic_credentials(request: Request) -> tuple[str, str]:
    """Return the user and password of HTTP basic authentication, or empty strings."""
    scheme, _, value = request.headers.get(hdrs.AUTHORIZATION, "").partition(" ")
    try:
        text = base64.b64decode(value).decode() if scheme.lower() == "basic" else ""
    except ValueError:
        return "", ""
    user, _, password = text.partition(":")
    return user, password


def target_of(
    api: Api, request: Request, *, both: str = "Cannot target node and server simultaneously"
) -> tuple[str, str]:
    """Parse ?node_id= and ?server_id=. The default is the local server, or else the local client.

    both: the error message if both are set.
    """
    node_id, server_id = request.query.get("node_id", ""), request.query.get("server_id", "")
    if node_id and server_id:
        raise InvalidRequestError(both)
    if not server_id and not api.local.is_server and not api.other_region:
        node_id = node_id or api.local.node_id
    return node_id, server_id


async def require(api: Api, request: Request, *needs: Capability, place: str = "") -> None:
    """Raise PermissionDeniedError unless the request's token has one of the capabilities. For routes without an rpc method."""
    if api.guard is not None:
        await api.guard.require(_token(request), *needs, place=place)


def flags(
    request: Request, *, switches: Iterable[str] = (), words: Iterable[str] = ()
) -> dict[str, str]:
    """The method's own query parameters that are present: switches as "true" or "false", words as they are."""
    if not request.rel_url.raw_query_string:
        return {}
    query = request.query
    values: dict[str, str] = {}
    for name in switches:
        if name in query:
            values[name] = "true" if go_bool(query[name], name) else "false"
    for name in words:
        if name in query:
            values[name] = query[name]
    return values


def go_bool(text: str, name: str, *, empty: bool = False) -> bool:
    """A boolean as Go's strconv reads it. Raises InvalidRequestError naming the parameter."""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    if text == "":
        return empty
    raise InvalidRequestError(
        f'Failed to parse value of "{name}" ("{text}") as a bool: strconv.ParseBool: parsing "{text}": invalid syntax'
    )


def go_int(text: str, name: str) -> int:
    """A signed 64-bit number. Raises InvalidRequestError naming the parameter."""
    if not re.fullmatch(r"[+-]?[0-9]{1,19}", text) or not -(1 << 63) <= int(text) < 1 << 63:
        raise InvalidRequestError(
            f'error parsing {name}: strconv.ParseInt: parsing "{text}": invalid syntax'
        )
    return int(text)


def go_uint(text: str) -> int | None:
    """Parse an unsigned 64-bit integer like Go's strconv. Return None if it is invalid."""
    if not re.fullmatch(r"[0-9]{1,20}", text):
        return None
    value = int(text)
    return value if value <= _MAX_UINT64 else None


async def body_bytes(api: Api, request: Request) -> bytes:
    """The whole body. Raises TooLargeError above the limit, InvalidRequestError when it does not arrive in time."""
    if isinstance(request, WholeRequest):
        return request.body
    limit = api.config.max_body_bytes
    if request.content_length is not None and request.content_length > limit:
        raise _too_large(limit)
    if not request.body_exists:
        return b""
    chunks: list[bytes] = []
    size = 0
    try:
        async with asyncio.timeout(api.config.body_timeout_s):
            async for chunk in request.content.iter_any():
                size += len(chunk)
                if size > limit:
                    raise _too_large(limit)
                chunks.append(chunk)
    except TimeoutError as cause:
        raise InvalidRequestError(
            f"the request body was not received within {api.config.body_timeout_s:g} seconds",
            status=408,
        ) from cause
    except (web.RequestPayloadError, ConnectionError) as cause:
        raise InvalidRequestError(f"the request body could not be read: {cause}") from cause
    body = await asyncio.to_thread(b"".join, chunks) if size > MEBIBYTE else b"".join(chunks)
    if IDEMPOTENCY in request.query and isinstance(request, web.BaseRequest):
        request[_BODY_DIGEST] = hashlib.sha256(body).hexdigest()
    return body


async def body_of[T: msgspec.Struct](
    api: Api, request: Request, kind: type[T], *, optional: bool = False
) -> T:
    """The body as a struct, by Go's rules (keys in any case, unknown ones ignored, null is the default).

    Raises InvalidRequestError with Nomad's text; `optional` takes an empty body for the struct's defaults.
    """
    raw = await raw_body(api, request, kind, optional=optional)
    return as_struct(raw, kind)


async def raw_body(
    api: Api, request: Request, kind: type[msgspec.Struct], *, optional: bool = False
) -> dict[str, Any]:
    """The body as a dict in wire case with `kind`'s keys only."""
    data = await body_bytes(api, request)
    if not data.strip():
        if optional:
            return {}
        raise InvalidRequestError("Request body is empty")
    try:
        if len(data) > LARGE_BODY_BYTES:
            return await asyncio.to_thread(decode_body, data, kind)
        return decode_body(data, kind)
    except RecursionError as cause:
        raise InvalidRequestError("the request body's JSON is nested too deeply") from cause


def as_struct[T: msgspec.Struct](raw: dict[str, Any], kind: type[T]) -> T:
    """A decoded dict as its struct. Raises InvalidRequestError naming the field."""
    try:
        return msgspec.convert(raw, kind)
    except msgspec.ValidationError as cause:
        raise InvalidRequestError(f"json: {cause}") from cause


_PLAIN_READ = QueryOptions()
_NOMAD_TOKEN = istr("X-Nomad-Token")  # found faster than a plain string


def _token(request: Request) -> str:
    headers = request.headers
    token = headers.get(_NOMAD_TOKEN)
    if token:
        return _sendable(token.strip())
    authorization = headers.get(hdrs.AUTHORIZATION)
    if not authorization:
        return ""
    if request.rel_url.raw_path == MESOS_PATH and (secret := basic_credentials(request)[1]):
        return _sendable(secret)
    scheme, _, value = authorization.partition(" ")
    return _sendable(value.strip()) if scheme.lower() == "bearer" else ""


def _sendable(token: str) -> str:
    """Escape undecodable bytes, which no valid token has, so that the token can be sent to other agents."""
    return token if token.isascii() else token.encode(errors="backslashreplace").decode()


def _index(text: str | None) -> int:
    if not text:
        return 0
    index = go_uint(text)
    if index is None:
        raise InvalidRequestError("Invalid index")
    return index


@functools.lru_cache(maxsize=16)
def _wait(text: str | None) -> int:
    if not text:
        return 0
    wait = duration_or_none(text)
    if wait is None:
        raise InvalidRequestError("Invalid wait time")
    return max(wait, 0)


def _per_page(text: str | None) -> int:
    if not text:
        return 0
    if not re.fullmatch(r"[+-]?[0-9]{1,10}", text) or abs(int(text)) > _MAX_INT32:
        raise InvalidRequestError("Expect a number for `per_page` query string parameter")
    return max(int(text), 0)


def _switch(text: str | None, name: str) -> bool:
    if text is None:
        return False
    if text == "" or text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise InvalidRequestError(f"Expect `true` or `false` for `{name}` query string parameter")


def _too_large(limit: int) -> TooLargeError:
    return TooLargeError(
        f"the request body exceeds the limit of {limit} bytes; use an artifact for large files"
    )
