"""/v1/images and /v1/image/:image, where an image is `NAME@DIGEST`."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_bytes, body_of, go_int, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import reader, writer
from nomadpy.models.calls.images import (
    ImageChunk,
    ImageLookupRequest,
    ImagePushRequest,
    ImageResolveRequest,
)
from nomadpy.models.image_pins import TagQueries
from nomadpy.models.images import CHUNK_BYTES, ImageManifest, ImageQuery
from nomadpy.rpc.methods import images
from nomadpy.runtime.errors import TooLargeError


async def push(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/images: start, resume or finish an upload, and return the blobs that are missing."""
    manifest = await body_of(api, request, ImageManifest)
    call = ImagePushRequest(manifest=manifest, options=write_options(api, request))
    return await write_response(request, await api.caller.call(images.PUSH, call))


async def lookup(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/images/lookup: return what the namespace already has, and what its nodes can run."""
    query = await body_of(api, request, ImageQuery)
    call = ImageLookupRequest(digests=query.digests, options=write_options(api, request))
    return await write_response(
        request, await api.caller.call(images.LOOKUP, call), index_header=False
    )


async def resolve(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/images/resolve: return the digest of each tag."""
    queries = await body_of(api, request, TagQueries)
    call = ImageResolveRequest(tags=queries.tags, options=write_options(api, request))
    return await write_response(
        request, await api.caller.call(images.RESOLVE, call), index_header=False
    )


async def upload(api: Api, request: Request) -> Reply:
    """PUT /v1/image/:image/blob/:digest: append the body at `offset`, and return the next offset."""
    payload = await body_bytes(api, request)
    if len(payload) > CHUNK_BYTES:
        raise TooLargeError(f"a chunk can have at most {CHUNK_BYTES} bytes, not {len(payload)}")
    call = ImageChunk(
        image=request.match_info["image"],
        digest=request.match_info["digest"],
        offset=go_int(request.query.get("offset", "0"), "offset"),
        payload=payload,
        options=write_options(api, request),
    )
    response = await api.caller.call(images.UPLOAD, call)
    return await write_response(request, response, index_header=False)


async def download(api: Api, request: Request) -> Reply:
    """GET /v1/image/:image/blob/:digest: return the chunk that starts at `offset`."""
    call = ImageChunk(
        image=request.match_info["image"],
        digest=request.match_info["digest"],
        offset=go_int(request.query.get("offset", "0"), "offset"),
        options=write_options(api, request),
    )
    chunk = await api.caller.call(images.DOWNLOAD, call)
    return Reply(200, {"Content-Type": "application/octet-stream"}, chunk.payload)


ROUTES = [
    Route("GET", "/v1/images", reader(images.LIST)),
    Route("PUT POST", "/v1/images", push),
    Route("PUT POST", "/v1/images/lookup", lookup),
    Route("PUT POST", "/v1/images/resolve", resolve),
    Route("GET", "/v1/images/stack/{name}", reader(images.OF_STACK, switches=("check",))),
    Route("PUT", "/v1/image/{image}/blob/{digest}", upload),
    Route("GET", "/v1/image/{image}/blob/{digest}", download),
    Route("GET", "/v1/image/{image}", reader(images.MANIFEST)),
    Route("DELETE", "/v1/image/{image}", writer(images.DELETE)),
]
