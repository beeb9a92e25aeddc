"""/v1/txn: KV operations that succeed or fail together. Catalog operations are rejected."""

from nomadpy.api.consul.call import Call, ConsulRoute
from nomadpy.api.kv_requests import UnknownVerbError, operations_of
from nomadpy.api.messages import Reply
from nomadpy.api.response import body_response
from nomadpy.models import calls
from nomadpy.models.consul.kv import (
    WRITING_VERBS,
)
from nomadpy.rpc.methods import kv

_READ_HEADERS = {"X-Consul-Knownleader": "true", "X-Consul-Lastcontact": "0"}
"""The leader runs every transaction, even with ?stale."""


async def transaction(call: Call) -> Reply:
    """PUT /v1/txn: returns 409 with each operation's error if the transaction was rolled back."""
    try:
        operations = operations_of(await call.json() or [])
    except UnknownVerbError as error:
        errors = [{"OpIndex": error.details["position"], "What": error.message}]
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


ROUTES = (ConsulRoute("PUT", "/v1/txn", transaction, "kv:read"),)
