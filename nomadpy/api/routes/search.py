"""/v1/search (ID prefixes) and /v1/search/fuzzy (name substrings)."""

from nomadpy.api import bodies
from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, query_options
from nomadpy.api.response import read_response
from nomadpy.models import calls
from nomadpy.rpc.methods import search


async def prefix(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/search; the Read's id is the prefix, flags: context."""
    body = await body_of(api, request, bodies.SearchRequest)
    call = calls.Read(
        id=body.prefix,
        options=query_options(api, request),
        flags={"context": body.context},
    )
    return await read_response(request, await api.caller.call(search.PREFIX, call))


async def fuzzy(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/search/fuzzy; the Read's id is the text, flags: context."""
    body = await body_of(api, request, bodies.FuzzySearchRequest)
    call = calls.Read(
        id=body.text,
        options=query_options(api, request),
        flags={"context": body.context},
    )
    return await read_response(request, await api.caller.call(search.FUZZY, call))


ROUTES = [
    Route("PUT POST", "/v1/search", prefix),
    Route("PUT POST", "/v1/search/fuzzy", fuzzy),
]
