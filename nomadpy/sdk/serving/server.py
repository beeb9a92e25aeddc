"""The HTTP server behind `serve`. It implements the worker's side of agent/workers/request.py and response.py.

It keeps each result until the node has had it recorded, so that an agent that restarts can fetch it again.
"""

import asyncio
import base64
import hmac
import os
import socket
from collections.abc import Sequence
from urllib.parse import quote

import aiohttp
import msgspec
from aiohttp import web

from nomadpy.models.jobs import workers as protocol
from nomadpy.models.jobs.run_files import name_problem
from nomadpy.models.jobs.workers import BatchedResult, BatchedRun, execution_key
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.event_loop.notifier import ChangeNotifier
from nomadpy.runtime.network.content_disposition import parameter_of
from nomadpy.sdk._work import Work, remove_files
from nomadpy.sdk.serving.calls import Call, Caller
from nomadpy.sdk.serving.results import FAILED, OK, Output, Result

INTERRUPT_AFTER_S = 1.5
"""How long a function gets to finish a run that must stop. It is within the node's grace period."""
_CHUNK_BYTES = 1 << 18
_MAX_BODY_BYTES = 64 << 20
_MAX_HEADER_BYTES = 64 << 10
_MAX_KEPT = 4 * protocol.MAX_CAPACITY
"""An agent that restarts leaves a few results that nobody tells the worker to forget."""


class _Execution:
    """One execution of a run."""

    def __init__(self, work: Work) -> None:
        self.work = work
        self.call: Call | None = None
        self.output = bytearray()
        self.result: Result | None = None
        self.is_stopped = False
        self.changes = ChangeNotifier()

    async def finished(self) -> Result:
        """Wait for the result."""
        while self.result is None:
            await self.changes.upcoming.wait()
        return self.result


def serve_http(listener: socket.socket, caller: Caller, token: str) -> None:
    """Serve requests forever."""

    async def listen() -> None:
        handler = Handler(caller, token)
        server = web.Server(handler.handle, access_log=None, max_field_size=_MAX_HEADER_BYTES)
        runner = web.ServerRunner(server)
        await runner.setup()
        await web.SockSite(runner, listener).start()
        await asyncio.Event().wait()

    asyncio.run(listen())


class Handler:
    """Serves the requests of the worker's node, and nobody else's."""

    def __init__(self, caller: Caller, token: str) -> None:
        self._caller = caller
        self._token = token.encode()
        self._loop = asyncio.get_running_loop()
        self._executions: dict[str, _Execution] = {}
        self._headers: dict[str, str] = {}
        """For every result. Once the worker has asked for a restart, it keeps asking."""

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Execute runs, stop one, return a result, or respond to a probe."""
        headers = request.headers
        token = headers.get(protocol.TOKEN_HEADER, "").encode(errors="replace")
        if not hmac.compare_digest(token, self._token):
            return web.Response(
                status=403, text="Start a run with POST /v1/job/JOB/runs instead.\n"
            )
        for key in headers.get(protocol.FORGET_HEADER, "").split(","):
            self._forget(key)
        if protocol.BATCH_HEADER in headers:
            return await self._serve_batch(request)
        if protocol.RUN_HEADER not in headers:
            return web.Response(headers={protocol.KEEPS_RESULTS_HEADER: "true"})
        run_id = headers[protocol.RUN_HEADER]
        # An agent of the previous release names no execution, and never asks for a result again.
        key = execution_key(run_id, int(headers.get(protocol.EXECUTION_HEADER, 0)))
        if request.method == "POST":
            try:
                return await self._serve_run(request, key, Work(run_id))
            finally:
                if protocol.EXECUTION_HEADER not in headers:
                    self._forget(key)
        execution = self._executions.get(key)
        if execution is None:
            return web.Response(status=FAILED, text="This worker has no such execution.\n")
        if request.method == "DELETE":
            self._stop(execution)
            return web.Response()
        return await self._respond(request, await execution.finished())

    async def _serve_run(
        self, request: web.BaseRequest, key: str, work: Work
    ) -> web.StreamResponse:
        try:
            await _read_run(request, work)
        except BaseException:
            remove_files(work)
            raise
        execution, is_new = self._add(key, work)
        if is_new:
            self._start([execution])
        can_stream = protocol.EXECUTION_HEADER in request.headers
        while execution.result is None:
            if execution.output and can_stream:
                return await _stream(request, execution)
            await execution.changes.upcoming.wait()
        return await self._respond(request, execution.result)

    async def _serve_batch(self, request: web.BaseRequest) -> web.StreamResponse:
        added = [self._add(key, work) for key, work in await _read_batch(request)]
        new = [execution for execution, is_new in added if is_new]
        # After an agent restart, a batch can have runs that are in progress.
        earlier = [execution for execution, is_new in added if not is_new]
        for execution in earlier:
            await execution.finished()
        if new:
            self._start(new)
        results = [await execution.finished() for execution, _ in added]
        for execution, _ in added:
            if execution.call is not None and execution.call.has_exited:
                return await self._respond(request, Result(FAILED, results[-1].body))
        outputs = tuple(
            output._replace(name=f"{position}/{output.name}")
            for position, result in enumerate(results)
            for output in result.outputs
        )
        body = msgspec.json.encode([_batched(result) for result in results])
        return await self._respond(request, Result(OK, body, outputs))

    def _add(self, key: str, work: Work) -> tuple[_Execution, bool]:
        """Return an execution, and whether it is new."""
        if known := self._executions.get(key):
            remove_files(work)
            return known, False
        if len(self._executions) >= _MAX_KEPT:
            self._forget(next(key for key, kept in self._executions.items() if kept.result))
        execution = self._executions[key] = _Execution(work)
        return execution, True

    def _forget(self, key: str) -> None:
        if (execution := self._executions.pop(key, None)) and execution.result:
            execution.result.close()

    def _start(self, executions: list[_Execution]) -> None:
        def add_output(data: bytes) -> None:
            executions[0].output += data
            executions[0].changes.beat()

        def finish(results: list[Result]) -> None:
            for execution, result in zip(executions, results, strict=True):
                if execution.work.wants_restart:
                    self._headers[protocol.RESTART_HEADER] = "true"
                execution.result = result
                execution.changes.beat()

        def on_output(data: bytes) -> None:
            if len(executions) == 1:
                self._loop.call_soon_threadsafe(add_output, data)

        def on_results(results: list[Result]) -> None:
            self._loop.call_soon_threadsafe(finish, results)

        call = Call([execution.work for execution in executions], on_output, on_results)
        for execution in executions:
            execution.call = call
        self._caller.start(call)

    def _stop(self, execution: _Execution) -> None:
        """Stop a call once none of its runs is wanted."""
        execution.is_stopped = True
        call = execution.call
        others = (other for other in self._executions.values() if other.call is call)
        if (
            call is not None
            and execution.result is None
            and all(other.is_stopped for other in others)
        ):
            call.stop()
            self._loop.call_later(INTERRUPT_AFTER_S, call.interrupt)

    async def _respond(self, request: web.BaseRequest, result: Result) -> web.StreamResponse:
        if result.outputs:
            return await _send_files(request, self._headers, result.body, result.outputs)
        return web.Response(status=result.status, body=result.body, headers=self._headers)


async def _read_run(request: web.BaseRequest, work: Work) -> None:
    if protocol.PAYLOAD_HEADER in request.headers:
        work.meta = dict(request.query)
        work.payload = await request.content.read()
    elif request.content_type == "multipart/form-data":
        reader = await request.multipart()
        meta = {}
        while isinstance(part := await reader.next(), aiohttp.BodyPartReader):
            field, file_name = _names_of(part)
            if file_name is None:
                meta[field] = (await part.read()).decode()
            elif field == protocol.PAYLOAD_FIELD:
                work.payload = bytes(await part.read())
            else:
                await _save_input(part, work, file_name)
        work.meta = meta
    else:
        work.meta = msgspec.json.decode(await request.content.read())


async def _read_batch(request: web.BaseRequest) -> list[tuple[str, Work]]:
    """Return the runs of a batch, each with the key of its execution."""
    if request.content_type != "multipart/form-data":
        return _works_in(await request.content.read())
    reader = await request.clone(client_max_size=_MAX_BODY_BYTES).multipart()
    works: list[tuple[str, Work]] = []
    try:
        while isinstance(part := await reader.next(), aiohttp.BodyPartReader):
            _, file_name = _names_of(part)
            if file_name is None:
                works = _works_in(bytes(await part.read()))
            else:
                position, _, name = file_name.partition("/")
                await _save_input(part, works[int(position)][1], name)
    except BaseException:
        for _, work in works:
            remove_files(work)
        raise
    return works


def _works_in(data: bytes) -> list[tuple[str, Work]]:
    return [
        (execution_key(run.run_id, run.execution), Work(run.run_id, run.meta, run.payload))
        for run in msgspec.json.decode(data, type=list[BatchedRun])
    ]


def _names_of(part: aiohttp.BodyPartReader) -> tuple[str, str | None]:
    """Return the name of a form's field, and that of its file, if it has one."""
    disposition = part.headers["Content-Disposition"]
    return parameter_of(disposition, "name") or "", parameter_of(disposition, "filename")


async def _save_input(part: aiohttp.BodyPartReader, work: Work, name: str) -> None:
    if problem := name_problem(name):
        raise web.HTTPBadRequest(text=f"Invalid file name: {problem}")
    path = work.input_dir / name
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        while not part.at_eof():
            file.write(await part.read_chunk(_CHUNK_BYTES))


def _batched(result: Result) -> BatchedResult:
    try:
        return BatchedResult(status=result.status, body=result.body.decode())
    except UnicodeDecodeError:
        return BatchedResult(
            status=result.status, body=base64.b64encode(result.body).decode(), base64=True
        )


async def _stream(request: web.BaseRequest, execution: _Execution) -> web.StreamResponse:
    response = web.StreamResponse(headers={protocol.RESULT_FOLLOWS_HEADER: "true"})
    await response.prepare(request)
    sent = 0
    while sent < len(execution.output) or execution.result is None:
        if data := bytes(execution.output[sent:]):
            sent += len(data)
            await response.write(data)
        else:
            await execution.changes.upcoming.wait()
    await response.write_eof()
    return response


async def _send_files(
    request: web.BaseRequest, headers: dict[str, str], stdout: bytes, outputs: Sequence[Output]
) -> web.StreamResponse:
    """Send a multipart response. The files stay open, in case the node asks again."""
    boundary = SystemEntropy().uuid()
    response = web.StreamResponse(
        headers=headers | {"Content-Type": f"multipart/mixed; boundary={boundary}"}
    )
    await response.prepare(request)
    await response.write(f"--{boundary}\r\nContent-Length: {len(stdout)}\r\n\r\n".encode() + stdout)
    for output in outputs:
        disposition = f"attachment; filename*=UTF-8''{quote(output.name, safe='')}"
        head = f"\r\n--{boundary}\r\nContent-Disposition: {disposition}\r\nContent-Length: {output.size}\r\n\r\n"
        await response.write(head.encode())
        end = output.offset + output.size
        for offset in range(output.offset, end, _CHUNK_BYTES):
            await response.write(
                os.pread(output.file.fileno(), min(_CHUNK_BYTES, end - offset), offset)
            )
    await response.write_eof(f"\r\n--{boundary}--\r\n".encode())
    return response
