"""Routes under /v1/job/:id/ that launch the children of parameterized and periodic jobs."""

from typing import Any

import msgspec

from nomadpy.api import bodies
from nomadpy.api.context import Api
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_bytes, body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import write
from nomadpy.models import calls
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import InvalidRequestError


async def dispatch(api: Api, request: Request, job_id: str) -> Reply:
    """PUT or POST /v1/job/:id/dispatch."""
    body = await body_of(api, request, bodies.JobDispatchRequest)
    if body.job_id and body.job_id != job_id:
        raise InvalidRequestError("Job ID does not match")
    call = calls.JobDispatch(
        job_id=job_id,
        payload=body.payload,
        meta=body.meta or {},
        id_prefix=body.id_prefix_template,
        priority=body.priority,
        **_options(api, request),
    )
    return await write_response(request, await api.caller.call(jobs.DISPATCH, call))


async def dispatch_payload(api: Api, request: Request, job_id: str) -> Reply:
    """PUT or POST /v1/job/:id/dispatch/payload: the body is the payload."""
    payload = await body_bytes(api, request)
    call = calls.JobDispatch(job_id=job_id, payload=payload, **_options(api, request))
    return await write_response(request, await api.caller.call(jobs.DISPATCH, call))


def _options(api: Api, request: Request) -> dict[str, Any]:
    # The token names the dispatch for as long as its job exists, not only one request.
    options = msgspec.structs.replace(write_options(api, request), request_id="")
    return {"options": options, "idempotency_token": request.query.get("idempotency_token", "")}


async def force(api: Api, request: Request, job_id: str) -> Reply:
    """PUT or POST /v1/job/:id/periodic/force."""
    return await write(api, request, jobs.PERIODIC_FORCE, job_id)
