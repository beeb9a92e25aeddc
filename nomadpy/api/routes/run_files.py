"""Start a run from a form with input files, and download a run's outputs. Files are streamed in both directions."""

import contextlib
import re
from urllib.parse import quote

import msgspec
from aiohttp import web
from msgspec.structs import replace

from nomadpy.api import multipart
from nomadpy.api.context import Api, StreamRoute
from nomadpy.api.listener.extra_connections import release
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import go_int, query_options, write_options
from nomadpy.api.response import UNTRUSTED_HEADERS
from nomadpy.api.routes import runs
from nomadpy.api.rpc_handlers import path_name
from nomadpy.api.runs import conditional
from nomadpy.api.runs.submissions import FILE_FIELD, MAX_FIELDS, Form
from nomadpy.models.calls.runs import END_OF_FILE, DownloadRequest, UploadRequest
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run_files import MAX_BYTES, RunFile, clashes, name_problem
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.methods import run_files
from nomadpy.rpc.methods.runs import SUBMIT
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, TooLargeError

_FRAMING_BYTES = 16 << 20
_CONDITIONS = ("Range", "If-Match", "If-None-Match")
_CACHE_HEADERS = ("Cache-Control", "ETag")
_SELECTORS = ("index", "group", "alloc", "offset", "namespace", "region")


async def submit(api: Api, request: Request, job_id: str) -> Reply:
    """PUT or POST /v1/job/:id/runs, with a form or with JSON."""
    if not multipart.is_form(request.headers):
        return await runs.submit(api, request, job_id)
    if (request.content_length or 0) > MAX_BYTES + _FRAMING_BYTES:
        raise TooLargeError(f"a run's inputs are limited to {MAX_BYTES >> 30} GiB")
    form = Form()
    inputs: list[RunFile] = []
    upload: Stream | None = None
    empty_parts = 0
    # Parsing a large form takes seconds of CPU time, so only a caller with access gets that far.
    await _check_early(api, request, job_id, form)
    parts = multipart.parts(request, api.config.body_timeout_s)
    async with contextlib.aclosing(parts), contextlib.AsyncExitStack() as stack:
        async for part in parts:
            if part.name != FILE_FIELD or part.filename is None:
                await form.add_part(part)
            elif not part.filename and not await part.read():
                # A browser sends an empty part if no file is chosen.
                empty_parts += 1
                if empty_parts > MAX_FIELDS:
                    raise TooLargeError(f"the form has more than {MAX_FIELDS} empty file fields")
            else:
                _check_name(part.filename, inputs)
                if upload is None:
                    if form.values:
                        await _check_early(api, request, job_id, form)
                    call = UploadRequest(
                        job_id=job_id,
                        node_id=api.local.node_id,
                        options=write_options(api, request),
                    )
                    upload = await stack.enter_async_context(
                        api.caller.open(run_files.UPLOAD, call)
                    )
                    await upload.receive()
                inputs.append(await _send(part, part.filename, upload))
        files = await runs.with_outputs(api, request, tuple(inputs), form.sources)
        if upload is not None:
            submission = runs.submission(api, request, job_id, form.request(), files)
            await api.caller.call(SUBMIT, replace(submission, check_only=True))
            await upload.finish()
            await upload.receive()
    release(request)
    return await runs.start(api, request, job_id, form.request(), files)


async def _check_early(api: Api, request: Request, job_id: str, form: Form) -> None:
    """Reject a hopeless request before its upload. Unless Meta came first, required fields may still follow."""
    submission = runs.submission(api, request, job_id, form.request())
    await runs.with_outputs(api, request, (), form.sources)
    try:
        await api.caller.call(SUBMIT, replace(submission, check_only=True))
    except InvalidRequestError:
        if "Meta" in form.values:
            raise


def _check_name(name: str, inputs: list[RunFile]) -> None:
    if problem := name_problem(name):
        raise InvalidRequestError(f"invalid file name {name[:100]!r}: {problem}")
    if clashes(name, (file.name for file in inputs)):
        raise InvalidRequestError(f"file name {name!r} conflicts with another input; rename one")


async def _send(part: multipart.Part, name: str, upload: Stream) -> RunFile:
    while chunk := await part.read():
        await upload.send(chunk)
    await upload.send(END_OF_FILE)
    blob = msgspec.json.decode(await upload.receive() or b"", type=Blob)
    return RunFile(name=name, size=blob.size, digest=blob.digest)


async def _output(api: Api, request: web.Request) -> web.StreamResponse:
    runs.check_query(api, request, ("name", *_SELECTORS))
    if not request.query.get("name"):
        raise InvalidRequestError("name is required; the run's Instances list their Outputs")
    return await _download(api, request)


async def _stdout(api: Api, request: web.Request) -> web.StreamResponse:
    runs.check_query(api, request, ("task", *_SELECTORS))
    return await _download(api, request)


async def _download(api: Api, request: web.Request) -> web.StreamResponse:
    query = request.query
    call = DownloadRequest(
        run_id=path_name(request),
        name=query.get("name", ""),
        group=query.get("group", ""),
        index=go_int(query["index"], "index") if "index" in query else None,
        alloc=query.get("alloc", ""),
        task=query.get("task", ""),
        offset=go_int(query.get("offset", "0"), "offset"),
        options=replace(query_options(api, request), min_index=0),
    )
    if request.method == "GET" and not any(name in request.headers for name in _CONDITIONS):
        return await _send_file(api, request, call)
    async with api.caller.open(run_files.DOWNLOAD, replace(call, length=0)) as stream:
        file = await _receive_file(stream)
    headers = _headers(file)
    # With an offset, the rest of the file is the resource.
    size = file.size - call.offset
    status, start, length = conditional.select(request, headers["ETag"], size)
    if status == 304:
        return web.Response(status=304, headers={name: headers[name] for name in _CACHE_HEADERS})
    if status == 412:
        raise ConflictError(
            f"If-Match does not list the file's ETag, {headers['ETag']}", status=412
        )
    if status == 416:
        return web.Response(
            status=416,
            headers={"Content-Range": f"bytes */{size}"},
            text=f"the range is outside the file, which has {size} bytes",
        )
    if request.method == "HEAD":
        return web.Response(headers=headers | {"Content-Length": str(size)})
    content_range = f"bytes {start}-{start + length - 1}/{size}" if status == 206 else ""
    call = replace(call, offset=call.offset + start, length=length)
    return await _send_file(api, request, call, file, content_range)


async def _send_file(
    api: Api,
    request: web.Request,
    call: DownloadRequest,
    expected: RunFile | None = None,
    content_range: str = "",
) -> web.StreamResponse:
    async with api.caller.open(run_files.DOWNLOAD, call) as stream:
        file = await _receive_file(stream)
        if expected not in (None, file):
            raise ConflictError("the job has a newer run; repeat the request, or use a run's ID")
        # An unavailable file gets its own status. A later failure leaves the body short of its length.
        chunk = await stream.receive()
        response = web.StreamResponse(headers=_headers(file))
        if content_range:
            response.set_status(206)
            response.headers["Content-Range"] = content_range
        remaining = file.size - call.offset if call.length is None else call.length
        response.content_length = remaining
        await response.prepare(request)
        while chunk is not None:
            await response.write(chunk[:remaining])
            remaining -= len(chunk)
            chunk = await stream.receive() if remaining > 0 else None
    await response.write_eof()
    return response


async def _receive_file(stream: Stream) -> RunFile:
    return msgspec.json.decode(await stream.receive() or b"", type=RunFile)


def _headers(file: RunFile) -> dict[str, str]:
    name = file.name.rpartition("/")[2]
    plain = re.sub(r"[^A-Za-z0-9._-]", "_", name)
    return UNTRUSTED_HEADERS | {
        "Content-Type": "application/octet-stream",
        "Content-Disposition": f"attachment; filename=\"{plain}\"; filename*=UTF-8''{quote(name)}",
        "Accept-Ranges": "bytes",
        "Cache-Control": "no-store",
        "ETag": f'"{file.digest}"',
    }


ROUTES = [
    StreamRoute("GET HEAD", "/v1/run/{id}/output", _output),
    StreamRoute("GET HEAD", "/v1/run/{id}/stdout", _stdout),
]
