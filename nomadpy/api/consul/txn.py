"""/v1/txn: KV operations that succeed or fail together. Catalog operations are rejected."""

from __future__ import annotations

import base64
import binascii
from typing import Any, get_args

from nomadpy.api.consul.call import Call, ConsulRoute
from nomadpy.api.messages import Reply
from nomadpy.api.response import body_response
from nomadpy.hcl.durations import go_quote
from nomadpy.models import calls
from nomadpy.models.consul.kv import (
    MAX_TXN_OPERATIONS,
    MAX_UINT64,
    WRITING_VERBS,
    KVOperation,
    Verb,
)
from nomadpy.rpc.methods import kv
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError

_READ_HEADERS = {"X-Consul-Knownleader": "true", "X-Consul-Lastcontact": "0"}
"""The leader runs every transaction, even with ?stale."""


class _UnknownVerbError(Exception):
    """Consul reports this as a failed operation instead of a bad request."""


async def transaction(call: Call) -> Reply:
    """PUT /v1/txn: returns 409 with each operation's error if the transaction was rolled back."""
    items = await call.json() or []
    if not isinstance(items, list):
        raise _malformed("expected an array of operations")
    if len(items) > MAX_TXN_OPERATIONS:
        raise TooLargeError(
            f"Transaction contains too many operations ({len(items)} > {MAX_TXN_OPERATIONS})"
        )
    operations = []
    for position, item in enumerate(items):
        try:
            operations.append(_operation(item))
        except _UnknownVerbError as error:
            errors = [{"OpIndex": position, "What": str(error)}]
            return await call.reply({"Results": None, "Errors": errors}, status=409)
    writes = any(operation.verb in WRITING_VERBS for operation in operations)
    if writes:
        call.require("kv:write")
    request = calls.KVTransaction(operations=operations, options=call.write_options())
    reply = await call.api.caller.call(kv.TRANSACTION, request)
    headers = {} if writes else _READ_HEADERS
    return await body_response(
        call.request, reply.body, headers, status=409 if reply.failed else 200
    )


def _operation(item: Any) -> KVOperation:
    kinds = _fields(item)
    for kind in ("node", "service", "check"):
        if kind in kinds:
            raise InvalidRequestError(
                f"{kind.title()} operations are not supported in transactions; use /v1/catalog"
            )
    if "kv" not in kinds:
        raise _malformed('every operation needs a "KV" object')
    fields = _fields(kinds["kv"])
    if _text(fields, "namespace") not in ("", "default"):
        raise InvalidRequestError("Namespace is not supported in an operation; use ?ns=")
    verb: Any = _text(fields, "verb")
    if verb not in get_args(Verb):
        raise _UnknownVerbError(f"unknown KV verb {go_quote(verb[:64])}")
    try:
        value = base64.b64decode(_text(fields, "value").replace("\n", ""), validate=True)
    except (binascii.Error, ValueError):
        raise _malformed("illegal base64 data in Value") from None
    return KVOperation(
        verb=verb,
        key=_text(fields, "key"),
        value=value,
        flags=_number(fields, "flags"),
        index=_number(fields, "index"),
        session=_text(fields, "session"),
    )


def _fields(value: Any) -> dict[str, Any]:
    """Return an object's fields as Go reads them: case-insensitive, and null is absent."""
    if not isinstance(value, dict):
        raise _malformed("an operation must be an object")
    return {name.lower(): field for name, field in value.items() if field is not None}


def _text(fields: dict[str, Any], name: str) -> str:
    value = fields.get(name, "")
    if not isinstance(value, str):
        raise _malformed(f"{name.title()} must be a string")
    return value


def _number(fields: dict[str, Any], name: str) -> int:
    value = fields.get(name, 0)
    if type(value) is not int or not 0 <= value <= MAX_UINT64:
        raise _malformed(f"{name.title()} must be an unsigned 64-bit integer")
    return value


def _malformed(problem: str) -> InvalidRequestError:
    return InvalidRequestError(f"Failed to parse body: {problem}")


ROUTES = (ConsulRoute("PUT", "/v1/txn", transaction, "kv:read"),)
