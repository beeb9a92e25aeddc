"""/v1/kv/*: the KV store and its sessions, for the CLI and the web UI.

Bodies are Consul's. Keys are query parameters, because browsers and proxies rewrite paths such as
`a/../b`. Every write is a transaction.
"""

import msgspec

from nomadpy.api.bodies import SessionRequest
from nomadpy.api.context import Api, Route
from nomadpy.api.kv_requests import operations_of, session_call
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_bytes, body_of, go_bool, query_options, write_options
from nomadpy.api.response import body_response, read_response, write_response
from nomadpy.api.rpc_handlers import reader, writer
from nomadpy.jobspec.parsing.decode import load_json
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.methods import kv
from nomadpy.runtime.errors import NotFoundError


async def list_keys(api: Api, request: Request) -> Reply:
    """GET /v1/kv/keys: the names with `prefix`, each truncated after `separator`."""
    separator = request.query.get("separator", "")
    response = await _get(api, request, "prefix", keys="", separator=separator)
    return await read_response(request, response)


async def read_entries(api: Api, request: Request) -> Reply:
    """GET /v1/kv/entries: the entries with `prefix`."""
    return await read_response(request, await _get(api, request, "prefix", recurse=""))


async def read_entry(api: Api, request: Request) -> Reply:
    """GET /v1/kv/entry: the entry `key`."""
    response = await _get(api, request, "key")
    if response.body == b"[]":
        raise NotFoundError(
            "key not found",
            index=response.index,
            last_contact_ms=response.last_contact_ms,
            known_leader=response.known_leader,
        )
    return await read_response(request, msgspec.structs.replace(response, body=response.body[1:-1]))


async def transaction(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/kv/txn: returns 409 with each operation's error if it was rolled back."""
    operations = operations_of(load_json(await body_bytes(api, request)))
    call = calls.KVTransaction(operations=operations, options=write_options(api, request))
    reply = await api.caller.call(kv.TRANSACTION, call)
    headers = {"X-Nomad-Index": str(reply.index)}
    return await body_response(request, reply.body, headers, status=409 if reply.failed else 200)


async def create_session(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/kv/sessions."""
    body = await body_of(api, request, SessionRequest, optional=True)
    call = session_call(body, api.local.config()["NodeName"], write_options(api, request))
    return await write_response(request, await api.caller.call(kv.CREATE_SESSION, call))


async def _get(api: Api, request: Request, parameter: str, **flags: str) -> Answer:
    """`local` leaves out the keys of shared namespaces."""
    query = request.query
    if "local" in query and go_bool(query["local"], "local", empty=True):
        flags["local"] = ""
    call = calls.Read(id=query.get(parameter, ""), options=query_options(api, request), flags=flags)
    return await api.caller.call(kv.GET, call)


ROUTES = [
    Route("GET", "/v1/kv/keys", list_keys),
    Route("GET", "/v1/kv/entries", read_entries),
    Route("GET", "/v1/kv/entry", read_entry),
    Route("PUT POST", "/v1/kv/txn", transaction),
    Route("GET", "/v1/kv/sessions", reader(kv.LIST_SESSIONS)),
    Route("PUT POST", "/v1/kv/sessions", create_session),
    Route("PUT POST", "/v1/kv/session/{id}", writer(kv.RENEW_SESSION)),
    Route("DELETE", "/v1/kv/session/{id}", writer(kv.DESTROY_SESSION)),
]
