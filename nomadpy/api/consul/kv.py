"""/v1/kv/*: read, write, lock and delete keys."""

import re
from urllib.parse import unquote_to_bytes, urlencode

import msgspec

from nomadpy.api.consul.call import Call, ConsulRoute
from nomadpy.api.messages import Reply
from nomadpy.api.request import go_uint
from nomadpy.hcl.durations import go_quote
from nomadpy.models import calls
from nomadpy.models.consul.kv import MAX_VALUE_BYTES, KVOperation, KVPair, Verb
from nomadpy.rpc.methods import kv
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError

_SLASHES = re.compile("//+")
_decode_pairs = msgspec.json.Decoder(list[KVPair]).decode


async def get(call: Call) -> Reply:
    """GET /v1/kv/KEY."""
    query = call.request.query
    flags = {name: "" for name in ("recurse", "keys") if name in query}
    key = _key(call, is_prefix=bool(flags))
    if "keys" in flags:
        # Consul has always accepted this misspelling too.
        flags["separator"] = query.get("separator") or query.get("seperator", "")
    response = await call.read(kv.GET, key, flags)
    if response.body == b"[]" and (key or "keys" not in flags):
        return await call.reply_raw(b"", response, status=404)
    if "raw" in query and not flags:
        return await call.reply_raw(_decode_pairs(response.body)[0].value or b"", response)
    return await call.reply(response)


async def put(call: Call) -> Reply:
    """PUT /v1/kv/KEY: returns false if `cas`, `acquire` or `release` fails."""
    key, query = _key(call, is_prefix=False), call.request.query
    verb = _verb(call, "set", {"cas": "cas", "acquire": "lock", "release": "unlock"})
    value = await call.body()
    if len(value) > MAX_VALUE_BYTES:
        raise TooLargeError(
            f"Request body({len(value)} bytes) too large, max size: {MAX_VALUE_BYTES} bytes."
        )
    operation = KVOperation(
        verb=verb,
        key=key,
        value=value,
        flags=_number(call, "flags"),
        index=_number(call, "cas"),
        session=query.get("acquire") or query.get("release", ""),
    )
    return await _apply(call, operation)


async def delete(call: Call) -> Reply:
    """DELETE /v1/kv/KEY: returns false if `cas` fails."""
    verb = _verb(call, "delete", {"cas": "delete-cas", "recurse": "delete-tree"})
    key = _key(call, is_prefix=verb == "delete-tree")
    return await _apply(call, KVOperation(verb=verb, key=key, index=_number(call, "cas")))


async def _apply(call: Call, operation: KVOperation) -> Reply:
    request = calls.KVWrite(operation=operation, options=call.write_options())
    return await call.reply(await call.api.caller.call(kv.APPLY, request))


def _key(call: Call, *, is_prefix: bool) -> str:
    """Return the key in the path. Consul redirects to a path without repeated slashes; this skips the redirect."""
    try:
        unquote_to_bytes(call.request.rel_url.raw_path).decode()
    except UnicodeError:
        raise InvalidRequestError("keys must be valid UTF-8") from None
    key = _SLASHES.sub("/", call.name()).lstrip("/")
    if not key and (call.name() or not is_prefix):
        # In particular, DELETE /v1/kv/$UNSET/?recurse must not delete every key.
        if call.request.method == "GET" and is_prefix:
            return key
        raise InvalidRequestError("Missing key name")
    return key


def _verb(call: Call, default: Verb, by_parameter: dict[str, Verb]) -> Verb:
    query = call.request.query
    present = [name for name in by_parameter if name in query]
    if len(present) > 1:
        conflicting = urlencode([(name, query[name]) for name in sorted(present)])
        raise InvalidRequestError(f"Conflicting flags: {conflicting}")
    return by_parameter[present[0]] if present else default


def _number(call: Call, name: str) -> int:
    text = call.request.query.get(name, "0")
    number = go_uint(text)
    if number is None:
        raise InvalidRequestError(
            f"strconv.ParseUint: parsing {go_quote(text[:64])}: invalid syntax; "
            f"{name} must be an unsigned 64-bit integer",
            status=500,
        )
    return number


_PATH = "/v1/kv/{key:.*}"
ROUTES = (
    ConsulRoute("GET", _PATH, get, "kv:read", ("recurse", "keys", "separator", "seperator", "raw")),
    ConsulRoute("PUT", _PATH, put, "kv:write", ("flags", "cas", "acquire", "release")),
    ConsulRoute("DELETE", _PATH, delete, "kv:write", ("recurse", "cas")),
)
