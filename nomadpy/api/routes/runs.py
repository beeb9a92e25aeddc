"""/v1/job/:id/runs and /v1/run/:id. Unlike Nomad's routes, these reject unknown fields and parameters."""

import asyncio
import codecs
import contextlib
import math
from typing import Any

import msgspec
from msgspec.structs import replace

from nomadpy.api.context import Api, Route
from nomadpy.api.listener.extra_connections import release
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_bytes, flags, query_options, write_options
from nomadpy.api.response import read_response, write_response
from nomadpy.api.rpc_handlers import path_name, read, write, writer
from nomadpy.api.runs.submissions import (
    MAX_BODY_BYTES,
    SOURCES_FIELD,
    Form,
    is_plain_form,
    parse_request,
    parse_sources,
    reject_unknown,
)
from nomadpy.models import calls
from nomadpy.models.base import Wire
from nomadpy.models.calls.runs import OutputsRequest, RunRetry, RunSubmit
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.models.jobs.run_outputs import RunOutput, inputs_problem
from nomadpy.rpc.methods import runs
from nomadpy.rpc.methods.run_files import FIND_OUTPUTS
from nomadpy.runtime.errors import InvalidRequestError, NomadError, TooLargeError
from nomadpy.runtime.units import SECOND

MAX_WAIT_S = 3600
_POLL_S = 60.0
"""The longest single call to a server, so that a wait moves on from one that has been cut off."""
_RETRY_S = 0.5
_PARAMETERS = ("wait", "namespace", "region", "pretty")
_READ_PARAMETERS = (*_PARAMETERS, "index", "stale")
_LIST_PARAMETERS = (*_READ_PARAMETERS, "key", "state", "per_page", "next_token", "reverse")
_KEY_PARAMETERS = (*_READ_PARAMETERS, "key", "state", "per_page")


class _Progress(Wire, frozen=True):
    id: str
    finished: bool


_PROGRESS = msgspec.json.Decoder(_Progress)
_OBJECT = msgspec.json.Decoder(dict[str, Any])


async def submit(api: Api, request: Request, job_id: str) -> Reply:
    """PUT or POST /v1/job/:id/runs, with JSON or a URL-encoded form."""
    body = await _small_body(api, request)
    if not body.startswith(b"{") and is_plain_form(request.headers, body):
        form = Form.from_urlencoded(body)
        settings = form.request()
        sources = form.sources
    else:
        fields = _json_object(body)
        sources = parse_sources(fields.pop(SOURCES_FIELD)) if SOURCES_FIELD in fields else ()
        settings = parse_request(fields)
    inputs = await with_outputs(api, request, (), sources) if sources else ()
    if request.content_length is None:
        # A chunked body has turned out to be small.
        release(request)
    return await start(api, request, job_id, settings, inputs)


async def with_outputs(
    api: Api, request: Request, uploads: tuple[RunFile, ...], sources: tuple[RunOutput, ...]
) -> tuple[RunFile, ...]:
    """Return a run's inputs: its uploads, and the outputs of earlier runs that the caller can read."""
    if not sources:
        return uploads
    options = replace(query_options(api, request), min_index=0, wait_ns=0, allow_stale=False)
    found = await api.caller.call(FIND_OUTPUTS, OutputsRequest(sources=sources, options=options))
    inputs = (*uploads, *found.files)
    if problem := inputs_problem(inputs):
        raise InvalidRequestError(problem)
    return inputs


def submission(
    api: Api, request: Request, job_id: str, body: RunRequest, inputs: tuple[RunFile, ...] = ()
) -> RunSubmit:
    """Return the call for a request. Raises InvalidRequestError for a bad parameter or header."""
    wait_ns = check_query(api, request, _PARAMETERS).wait_ns
    return RunSubmit(
        job_id=job_id,
        request=body,
        inputs=inputs,
        idempotency_key=_idempotency_key(request),
        will_wait=wait_ns > 0,
        wait_ns=wait_ns,
        options=write_options(api, request),
    )


async def start(
    api: Api, request: Request, job_id: str, body: RunRequest, inputs: tuple[RunFile, ...] = ()
) -> Reply:
    """Submit a run whose inputs are stored, and wait as long as the request asks."""
    answer = await api.caller.call(runs.SUBMIT, submission(api, request, job_id, body, inputs))
    return await _written(api, request, answer)


async def list_runs(api: Api, request: Request, job_id: str) -> Reply:
    """GET /v1/job/:id/runs."""
    if "key" not in request.query:
        check_query(api, request, _LIST_PARAMETERS)
        return await read(api, request, runs.LIST, job_id, words=("state",))
    check_query(api, request, _KEY_PARAMETERS)
    # The key was stored from a header, whose value HTTP trims.
    key = request.query["key"].strip(" ")
    if not (key and key.isascii() and key.isprintable()):
        raise InvalidRequestError("key must be printable ASCII, and not empty")
    options = query_options(api, request)
    call = calls.Read(
        id=job_id, options=options, flags=flags(request, words=("state",)) | {"key": key}
    )
    return await read_response(request, await api.caller.call(runs.LIST, call))


async def cancel_all(api: Api, request: Request, job_id: str) -> Reply:
    """PUT or POST /v1/job/:id/runs/cancel."""
    await _check_action(api, request, ("state", "namespace", "region", "pretty"))
    if request.query.get("state") == "":
        raise InvalidRequestError('state must be "queued", or omitted to cancel every run')
    return await write(api, request, runs.CANCEL_ALL, job_id, words=("state",))


async def delete_all(api: Api, request: Request, job_id: str) -> Reply:
    """PUT or POST /v1/job/:id/runs/delete."""
    await _check_action(api, request, ("older_than", "state", "namespace", "region", "pretty"))
    if request.query.get("state") == "":
        raise InvalidRequestError("state must be that of a result, or omitted to delete any")
    return await write(api, request, runs.DELETE_ALL, job_id, words=("older_than", "state"))


async def _get(api: Api, request: Request) -> Reply:
    check_query(api, request, _READ_PARAMETERS)
    options = query_options(api, request)
    if options.min_index:
        return await read(api, request, runs.GET, path_name(request))
    call = calls.Read(id=path_name(request), options=replace(options, wait_ns=0))
    answer = await api.caller.call(runs.GET, call)
    return await read_response(request, await _wait(api, request, answer))


async def _cancel(api: Api, request: Request) -> Reply:
    await _check_action(api, request, (*_PARAMETERS, "state"))
    options = write_options(api, request)
    call = calls.Write(
        id=path_name(request), options=options, flags=flags(request, words=("state",))
    )
    return await _written(api, request, await api.caller.call(runs.CANCEL, call))


async def _retry(api: Api, request: Request) -> Reply:
    await _check_action(api, request)
    call = RunRetry(
        id=path_name(request),
        idempotency_key=_idempotency_key(request),
        options=write_options(api, request),
    )
    return await _written(api, request, await api.caller.call(runs.RETRY, call))


async def _written(api: Api, request: Request, answer: Answer) -> Reply:
    # The write happened, so the caller must get the run's ID even if it can no longer be read.
    with contextlib.suppress(NomadError):
        answer = await _wait(api, request, answer)
    return await write_response(request, answer)


async def _wait(api: Api, request: Request, answer: Answer) -> Answer:
    """Return the finished run, or its last known state when the wait time is over. Outlasts elections and lost servers."""
    progress = _PROGRESS.decode(answer.body)
    if progress.finished:
        return answer
    options = query_options(api, request)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + options.wait_ns / SECOND
    while not progress.finished and (remaining_s := deadline - loop.time()) > 0:
        wait_ns = math.ceil(min(remaining_s, _POLL_S) * SECOND)
        call = calls.Read(id=progress.id, options=replace(options, wait_ns=wait_ns))
        try:
            answer = await api.caller.call(runs.GET, call)
            progress = _PROGRESS.decode(answer.body)
        except NomadError as error:
            if error.status < 500:
                raise
            await asyncio.sleep(_RETRY_S)
    return answer


async def _small_body(api: Api, request: Request) -> bytes:
    body = (await body_bytes(api, request)).removeprefix(codecs.BOM_UTF8)
    if len(body) > MAX_BODY_BYTES:
        raise TooLargeError(f"the body exceeds {MAX_BODY_BYTES} bytes; send data as input files")
    return body


def _json_object(body: bytes) -> dict[str, Any]:
    try:
        return _OBJECT.decode(body.strip() or b"{}")
    except (ValueError, RecursionError) as error:
        raise InvalidRequestError(
            f'the body must be a JSON object such as {{"Meta": {{"name": "value"}}}}: {error}'
        ) from error


async def _check_action(api: Api, request: Request, known: tuple[str, ...] = _PARAMETERS) -> None:
    check_query(api, request, known)
    if _json_object(await _small_body(api, request)):
        raise InvalidRequestError("this request takes no fields; send an empty body")


def check_query(api: Api, request: Request, known: tuple[str, ...]) -> QueryOptions:
    """Return a request's options. Raises InvalidRequestError for an unknown parameter, or a wait that is too long."""
    reject_unknown("query parameter", request.query, known)
    options = query_options(api, request)
    if options.wait_ns > MAX_WAIT_S * SECOND:
        raise InvalidRequestError("wait must be at most 1h; read the run again to wait longer")
    return options


def _idempotency_key(request: Request) -> str:
    key = request.headers.get("Idempotency-Key")
    if key is not None and not (key and key.isascii() and key.isprintable()):
        raise InvalidRequestError("Idempotency-Key must be printable ASCII, and not empty")
    return key or ""


ROUTES = [
    Route("GET", "/v1/run/{id}", _get),
    Route("DELETE", "/v1/run/{id}", writer(runs.DELETE)),
    Route("PUT POST", "/v1/run/{id}/cancel", _cancel),
    Route("PUT POST", "/v1/run/{id}/retry", _retry),
]
