"""The HTTP server behind `serve`. It implements the worker's side of agent/workers/request.py and response.py."""

import asyncio
import contextlib
import hmac
import json
import os
import signal
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

import aiohttp
from aiohttp import web

from nomadpy.models.jobs import workers as protocol
from nomadpy.models.jobs.run_files import name_problem
from nomadpy.runtime.errors import ValidationError
from nomadpy.runtime.network.content_disposition import parameter_of
from nomadpy.sdk._work import Work, outputs_of, remove_abandoned_files, remove_files

_CHUNK_BYTES = 1 << 18


def serve_forever(function: Callable[[Work], object]) -> None:
    """See `serve`. Raises ValidationError outside a worker's task."""
    if protocol.TOKEN_VARIABLE not in os.environ:
        raise ValidationError(
            "serve() works only in the task of a job with a workers block. To try the function, call it with a Work."
        )
    remove_abandoned_files()
    asyncio.run(_listen(Handler(function, os.environ[protocol.TOKEN_VARIABLE])))


async def _listen(handler: Handler) -> None:
    runner = web.ServerRunner(web.Server(handler.handle, access_log=None))
    await runner.setup()
    host = os.environ[protocol.HOST_VARIABLE]
    await web.TCPSite(runner, host, int(os.environ[protocol.PORT_VARIABLE])).start()
    # The node waits for the runs in progress before it sends a signal, so there is nothing to shut down.
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, _exit)
    await asyncio.Event().wait()


def _exit() -> None:
    """Exit without waiting for the thread of a run that must stop."""
    remove_abandoned_files()
    sys.stdout.flush()
    os._exit(0)


class Handler:
    """Serves the requests of the worker's node, and nobody else's."""

    def __init__(self, function: Callable[[Work], object], token: str) -> None:
        self._function = function
        self._token = token.encode()
        self._threads = ThreadPoolExecutor(protocol.MAX_CONCURRENCY)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Execute a run, or respond to a probe."""
        token = request.headers.get(protocol.TOKEN_HEADER, "").encode(errors="replace")
        if not hmac.compare_digest(token, self._token):
            return web.Response(
                status=403, text="Start a run with POST /v1/job/JOB/runs instead.\n"
            )
        if request.method != "POST":
            return web.Response()
        work = Work(request.headers.get(protocol.RUN_HEADER, ""))
        try:
            await _read(request, work)
            try:
                loop = asyncio.get_running_loop()
                stdout = _encoded(await loop.run_in_executor(self._threads, self._function, work))
                outputs = outputs_of(work)
            except ValidationError as error:
                return web.Response(status=422, text=f"{error}\n")
            except Exception, SystemExit:  # noqa: BLE001 - the function's failure is the run's result
                text = traceback.format_exc()
                sys.stderr.write(f"Run {work.run_id} failed:\n{text}")
                return web.Response(status=500, body=text.encode(errors="replace"))
            if outputs:
                return await _send_files(request, work, stdout, outputs)
            return web.Response(body=stdout)
        finally:
            remove_files(work)


async def _read(request: web.BaseRequest, work: Work) -> None:
    if protocol.PAYLOAD_HEADER in request.headers:
        work.meta = dict(request.query)
        work.payload = await request.read()
    elif request.content_type == "multipart/form-data":
        await _read_form(await request.multipart(), work)
    else:
        work.meta = json.loads(await request.read())


async def _read_form(reader: aiohttp.MultipartReader, work: Work) -> None:
    meta = {}
    while isinstance(part := await reader.next(), aiohttp.BodyPartReader):
        disposition = part.headers["Content-Disposition"]
        field = parameter_of(disposition, "name") or ""
        file_name = parameter_of(disposition, "filename")
        if file_name is None:
            meta[field] = (await part.read()).decode()
        elif field == protocol.PAYLOAD_FIELD:
            work.payload = bytes(await part.read())
        elif problem := name_problem(file_name):
            raise web.HTTPBadRequest(text=f"Invalid file name: {problem}")
        else:
            path = work.input_dir / file_name
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("wb") as file:
                while not part.at_eof():
                    file.write(await part.read_chunk(_CHUNK_BYTES))
    work.meta = meta


def _encoded(value: object) -> bytes:
    if value is None:
        return b""
    if isinstance(value, bytes):
        return value
    return (value if isinstance(value, str) else json.dumps(value)).encode()


async def _send_files(
    request: web.BaseRequest, work: Work, stdout: bytes, outputs: dict[str, Path]
) -> web.StreamResponse:
    """Send a multipart response. The files are opened and deleted first, because its end lets the next run start."""
    with contextlib.ExitStack() as stack:
        writer = aiohttp.MultipartWriter("mixed")
        writer.append(stdout)
        for name, path in outputs.items():
            disposition = f"attachment; filename*=UTF-8''{quote(name, safe='')}"
            part = writer.append(stack.enter_context(path.open("rb")))
            part.headers["Content-Disposition"] = disposition
        remove_files(work)
        response = web.Response(body=writer)
        await response.prepare(request)
        await response.write_eof()
    return response
