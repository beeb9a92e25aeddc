"""/v1/releases, /v1/release/:id and /v1/stack/:name."""

from typing import Any

from nomadpy.api.bodies import (
    PromotionRequest,
    ReleaseJob,
    ReleaseRequest,
    ReleaseRollbackRequest,
    ReleaseScaleRequest,
    StackSecretsRequest,
)
from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import as_struct, body_of, raw_body, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import reader, writer
from nomadpy.models import calls
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.stacks.calls import (
    PromotionNote,
    ReleaseRollback,
    ReleaseScale,
    ReleaseSubmit,
    SecretsRequest,
)
from nomadpy.models.stacks.release import ReleaseOrigin
from nomadpy.rpc.methods import releases
from nomadpy.runtime.errors import InvalidRequestError


async def _submit(api: Api, request: Request) -> Reply:
    raw = await raw_body(api, request, ReleaseRequest)
    entries = raw.pop("Jobs", None) or ()
    body = as_struct(raw, ReleaseRequest)
    options = write_options(api, request)
    region = options.region or api.local.region
    call = ReleaseSubmit(
        stack=body.stack,
        jobs=tuple(_job_write(entry or {}, options.namespace, region) for entry in entries),
        update_groups=tuple(map(tuple, body.update_groups or ())),
        rollback_to=body.rollback_to,
        run_migrations=body.run_migrations,
        origin=body.origin or ReleaseOrigin(),
        ignore_requests=body.ignore_requests,
        dry_run=body.dry_run,
        removed=tuple(body.removed or ()),
        expected=body.expected,
        promoted_from=body.promoted_from,
        options=options,
    )
    return await write_response(request, await api.caller.call(releases.SUBMIT, call))


def _job_write(entry: dict[str, Any], namespace: str, region: str) -> calls.JobWrite:
    """The job stays undecoded, because the server applies defaults to the fields that it omits."""
    job = entry.pop("Job", None)
    if not (job and job.get("ID")):
        raise InvalidRequestError("each entry of Jobs must have a Job with an ID")
    if job.get("Region") not in (None, "", "global"):
        region = job["Region"]
    return calls.JobWrite(
        job=job | {"Namespace": namespace, "Region": region},
        submission=as_struct(entry, ReleaseJob).submission,
        options=WriteOptions(namespace=namespace),
    )


async def _scale(api: Api, request: Request) -> Reply:
    body = as_struct(await raw_body(api, request, ReleaseScaleRequest), ReleaseScaleRequest)
    changes = tuple(
        calls.JobScale(
            job_id=row.job_id,
            group=row.group,
            count=row.count,
            message="stack scale",
            share_volumes=body.share_volumes,
        )
        for row in body.counts or ()
    )
    call = ReleaseScale(
        stack=body.stack,
        changes=changes,
        origin=body.origin or ReleaseOrigin(),
        options=write_options(api, request),
    )
    return await write_response(request, await api.caller.call(releases.SCALE, call))


async def _roll_back(api: Api, request: Request) -> Reply:
    body = await body_of(api, request, ReleaseRollbackRequest)
    call = ReleaseRollback(
        stack=body.stack,
        rollback_to=body.rollback_to,
        versions=tuple((body.versions or {}).items()),
        update_groups=tuple(map(tuple, body.update_groups or ())),
        run_migrations=body.run_migrations,
        origin=body.origin or ReleaseOrigin(),
        dry_run=body.dry_run,
        options=write_options(api, request),
    )
    return await write_response(request, await api.caller.call(releases.ROLLBACK, call))


async def _note_promotion(api: Api, request: Request) -> Reply:
    body = await body_of(api, request, PromotionRequest)
    call = PromotionNote(
        stack=request.match_info["name"],
        release=body.release,
        target=body.target,
        options=write_options(api, request),
    )
    return await write_response(request, await api.caller.call(releases.NOTE_PROMOTION, call))


async def _secrets_request(api: Api, request: Request) -> SecretsRequest:
    body = await body_of(api, request, StackSecretsRequest)
    return SecretsRequest(
        path=body.path, items=body.items or {}, options=write_options(api, request)
    )


async def _match_secrets(api: Api, request: Request) -> Reply:
    answer = await api.caller.call(releases.MATCH_SECRETS, await _secrets_request(api, request))
    return await write_response(request, answer, index_header=False)


async def _store_secrets(api: Api, request: Request) -> Reply:
    answer = await api.caller.call(releases.STORE_SECRETS, await _secrets_request(api, request))
    return await write_response(request, answer)


ROUTES = [
    Route("PUT POST", "/v1/stacks/secrets/match", _match_secrets),
    Route("PUT POST", "/v1/stacks/secrets/store", _store_secrets),
    Route("GET", "/v1/stack/{name}", reader(releases.GET_STACK)),
    Route("DELETE", "/v1/stack/{name}", writer(releases.DELETE_STACK)),
    Route("GET", "/v1/stack/{name}/versions", reader(releases.STACK_VERSIONS)),
    Route("PUT POST", "/v1/stack/{name}/promotions", _note_promotion),
    Route("PUT POST", "/v1/releases/rollback", _roll_back),
    Route("GET", "/v1/releases", reader(releases.LIST, words=("stack",))),
    Route("PUT POST", "/v1/releases", _submit),
    Route("PUT POST", "/v1/releases/scale", _scale),
    Route("GET", "/v1/release/{id}", reader(releases.GET)),
    Route("GET", "/v1/release/{id}/evidence", reader(releases.EVIDENCE)),
]
