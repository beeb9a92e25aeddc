"""Start a run from a form with input files, and download a run's outputs. Files are streamed in both directions."""

from __future__ import annotations

import contextlib
import re
from typing import Any
from urllib.parse import quote

import msgspec
from aiohttp import web
from msgspec.structs import replace

from nomadpy.api import multipart
from nomadpy.api.context import Api, StreamRoute
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import go_int, query_options, write_options
from nomadpy.api.response import UNTRUSTED_HEADERS
from nomadpy.api.routes import runs
from nomadpy.api.rpc_handlers import path_name
from nomadpy.models.calls.runs import END_OF_FILE, DownloadRequest, UploadRequest
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.jobs.run_files import MAX_BYTES, RunFile, clashes, name_problem
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.methods import run_files
from nomadpy.rpc.methods.runs import SUBMIT
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError

FILE_FIELD = "input"
MAX_FIELDS = 256
_FRAMING_BYTES = 16 << 20
_TEXT_SETTINGS = ("Payload", "TimeLimit")
_SELECTORS = ("index", "group", "alloc", "offset", "namespace", "region")


class _Form:
    """A form's text fields. Those named like the fields of the JSON body are settings, and the rest are metadata."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        self._size = 0

    async def add(self, part: multipart.Part) -> None:
        label = repr(part.name[:64])
        # Generated clients send an object as a file.
        if part.filename is not None and part.name != "Meta":
            raise InvalidRequestError(f'field {label} has a file; send each file as "{FILE_FIELD}"')
        if part.name in self.values:
            raise InvalidRequestError(f"field {label} appears twice")
        if len(self.values) == MAX_FIELDS:
            raise TooLargeError(f"the form has more than {MAX_FIELDS} text fields")
        data = bytearray()
        while chunk := await part.read():
            data += chunk
            self._size += len(chunk)
            if self._size > runs.MAX_BODY_BYTES:
                raise TooLargeError(
                    f"the text fields exceed {runs.MAX_BODY_BYTES} bytes; send {label} as a file, with a file name"
                )
        try:
            self.values[part.name] = data.decode()
        except UnicodeDecodeError as cause:
            raise InvalidRequestError(
                f"field {label} is not UTF-8; send it as a file, with a file name"
            ) from cause

    def request(self) -> RunRequest:
        known = RunRequest.__struct_encode_fields__
        settings = {
            name: _setting(name, text) for name, text in self.values.items() if name in known
        }
        meta = {name: text for name, text in self.values.items() if name not in known}
        if meta and "Meta" in settings:
            raise InvalidRequestError(
                f"field {min(meta)[:64]!r} must be part of Meta, since the form has that field"
            )
        return runs.parse_request({"Meta": meta} | settings)


def _setting(name: str, text: str) -> Any:
    if name in _TEXT_SETTINGS:
        return text
    try:
        return msgspec.json.decode(text)
    except (ValueError, RecursionError) as cause:
        expected = "a JSON object" if name == "Meta" else "a number"
        raise InvalidRequestError(f"{name} must be {expected}") from cause


async def submit(api: Api, request: Request, job_id: str) -> Reply:
    """PUT or POST /v1/job/:id/runs, with a form or with JSON."""
    if not multipart.is_form(request.headers):
        return await runs.submit(api, request, job_id)
    if (request.content_length or 0) > MAX_BYTES + _FRAMING_BYTES:
        raise TooLargeError(f"a run's inputs are limited to {MAX_BYTES >> 30} GiB")
    form = _Form()
    inputs: list[RunFile] = []
    upload: Stream | None = None
    empty_parts = 0
    # Parsing a large form takes seconds of CPU time, so only a caller with access gets that far.
    await _check_early(api, request, job_id, form)
    parts = multipart.parts(request, api.config.body_timeout_s)
    async with contextlib.aclosing(parts), contextlib.AsyncExitStack() as stack:
        async for part in parts:
            if part.name != FILE_FIELD or part.filename is None:
                await form.add(part)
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
        if upload is not None:
            submission = runs.submission(api, request, job_id, form.request(), tuple(inputs))
            await api.caller.call(SUBMIT, replace(submission, check_only=True))
            await upload.finish()
            await upload.receive()
    return await runs.start(api, request, job_id, form.request(), tuple(inputs))


async def _check_early(api: Api, request: Request, job_id: str, form: _Form) -> None:
    """Reject a hopeless request before its upload. Unless Meta came first, required fields may still follow."""
    submission = runs.submission(api, request, job_id, form.request())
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
    async with api.caller.open(run_files.DOWNLOAD, call) as stream:
        file = msgspec.json.decode(await stream.receive() or b"", type=RunFile)
        # An unavailable file gets its own status. A later failure leaves the body short of its length.
        chunk = await stream.receive()
        response = web.StreamResponse(headers=_headers(file))
        response.content_length = file.size - call.offset
        await response.prepare(request)
        while chunk is not None:
            await response.write(chunk)
            chunk = await stream.receive()
    await response.write_eof()
    return response


def _headers(file: RunFile) -> dict[str, str]:
    name = file.name.rpartition("/")[2]
    plain = re.sub(r"[^A-Za-z0-9._-]", "_", name)
    return UNTRUSTED_HEADERS | {
        "Content-Type": "application/octet-stream",
        "Content-Disposition": f"attachment; filename=\"{plain}\"; filename*=UTF-8''{quote(name)}",
        "Cache-Control": "no-store",
        "ETag": f'"{file.digest}"',
    }


ROUTES = [
    StreamRoute("GET", "/v1/run/{id}/output", _output),
    StreamRoute("GET", "/v1/run/{id}/stdout", _stdout),
]
